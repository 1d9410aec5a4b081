"""Header blocks, checked against the third-party `hpack` encoder and decoder."""

import pytest
from hpack import Decoder, Encoder
from hypothesis import given
from hypothesis import strategies as st

from kvstore.cluster.levels import RELEASE
from kvstore.net.http2 import headers as blocks
from kvstore.net.http2.frames import ErrorCode, ProtocolViolation


def read(block: bytes) -> list[tuple[str, str]]:
    return [(str(name), str(value)) for name, value in Decoder().decode(block)]


@pytest.mark.parametrize("length", [0, 1, 126, 127, 128, 254, 255, 256, 16_510, 16_511, 40_000])
def test_hpack_decodes_our_strings_of_any_length(length: int) -> None:
    value = "v" * length
    assert read(blocks.encode([("name", value), ("after", "x")])) == [
        ("name", value),
        ("after", "x"),
    ]


def test_huffman_coded_headers_from_hpack_are_decoded() -> None:
    encoder = Encoder()
    encoder.header_table_size = 0
    written = [
        (":status", "200"),
        ("content-type", "application/grpc"),
        ("grpc-message", "a" * 300),
    ]
    assert blocks.decode(encoder.encode(written, huffman=True)) == dict(written)


def outcome(decode, block):
    try:
        return decode(block)
    except ProtocolViolation as problem:
        return problem.code


_NAMES = st.sampled_from([":path", ":method", "content-type", "user-agent", "te", "grpc-timeout"])
_FIELDS = st.tuples(
    _NAMES, st.sampled_from(["POST", "x" * 200]) | st.text(max_size=9), st.booleans()
)


@given(st.lists(_FIELDS, max_size=5), st.booleans(), st.binary(max_size=4), st.integers(0, 40))
def test_a_block_means_the_same_whether_it_is_decoded_whole_or_by_field(fields, huffman, junk, at):
    encoder = Encoder()
    encoder.header_table_size = 0
    block = encoder.encode(fields, huffman=huffman)
    for each in (block, block[:at], block[:at] + junk + block[at:], block + blocks.NO_TABLE):
        assert outcome(blocks.decode, each) == outcome(blocks._decode_without_table, each)


def test_a_block_with_a_new_timeout_has_only_that_field_decoded():
    encoder = Encoder()
    encoder.header_table_size = 0
    usual = [(":method", "POST"), (":path", "/a.B/C"), ("content-type", "application/grpc")]
    blocks.decode(encoder.encode([*usual, ("grpc-timeout", "4242421u")]))
    before = blocks._decode_field.cache_info().misses
    said = [*usual, ("grpc-timeout", "4242422u")]
    assert blocks.decode(encoder.encode(said)) == dict(said)
    assert blocks._decode_field.cache_info().misses == before + 1


def test_the_last_of_two_headers_of_one_name_counts() -> None:
    assert blocks.decode(blocks.encode([("a", "1"), ("a", "2")])) == {"a": "2"}


@pytest.mark.parametrize(
    "block",
    [
        b"\xff",
        b"\x80",
        b"\xbf",
        b"\x00\x7f",
        b"\x00\x05ab",
        b"\x3f\xe1\x1f",
        b"\x40\x01a\x01b\xbe",
        b"\xff" * 2000,
    ],
    ids=["half", "index 0", "no entry", "length", "string", "table", "added", "number"],
)
def test_malformed_blocks_are_refused(block: bytes) -> None:
    with pytest.raises(ProtocolViolation, match="headers cannot be read") as caught:
        blocks.decode(block)
    assert caught.value.code is ErrorCode.COMPRESSION_ERROR


def test_a_small_block_that_expands_beyond_the_limit_is_refused() -> None:
    with pytest.raises(blocks.HeadersTooLarge):
        blocks.decode(b"\x90" * 8000)  # "accept-encoding: gzip, deflate", by its index


def test_a_request_has_the_headers_that_grpc_requires() -> None:
    block = blocks.request_block("/a.B/C", "host:1", 250)
    assert read(block) == [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", "/a.B/C"),
        (":authority", "host:1"),
        ("te", "trailers"),
        ("content-type", "application/grpc"),
        ("user-agent", f"kvstore/{RELEASE}"),
        ("grpc-timeout", "250m"),
    ]
    assert "grpc-timeout" not in dict(read(blocks.request_block("/a.B/C", "host:1", None)))


@pytest.mark.parametrize(
    ("timeout_ms", "said"),
    [
        (1, "1m"),
        (99_999_999, "99999999m"),
        (100_000_000, "100000S"),
        (10**15, "99999999S"),
    ],
)
def test_a_timeout_has_eight_digits_at_most(timeout_ms: int, said: str) -> None:
    assert dict(read(blocks.request_block("/a.B/C", "h", timeout_ms)))["grpc-timeout"] == said


@pytest.mark.parametrize(
    ("said", "seconds"),
    [
        ("2H", 7200.0),
        ("3M", 180.0),
        ("00000001S", 1.0),
        ("250m", 0.25),
        ("5u", 5e-6),
        ("7n", 7e-9),
        ("99999999H", 99_999_999 * 3600.0),
    ],
)
def test_timeouts_have_units(said: str, seconds: float) -> None:
    assert blocks.timeout_s({"grpc-timeout": said}) == pytest.approx(seconds)
    assert blocks.timeout_s({}) is None


@pytest.mark.parametrize("said", ["", "S", "1", "1s", "-1S", "+1S", "1.5S", "123456789S", "١S"])
def test_an_invalid_grpc_timeout_is_refused(said: str) -> None:
    with pytest.raises(ValueError, match="grpc-timeout"):
        blocks.timeout_s({"grpc-timeout": said})


@pytest.mark.parametrize(
    "details",
    ["", "plain words, with: marks!", "100% of it", "a\nb\r\0", "größer als ≤ 7 🙂", "%41"],
)
def test_error_details_round_trip(details: str) -> None:
    block = blocks.error_response(9, details)
    said = dict(read(block))
    assert said["grpc-status"] == "9"
    assert said["grpc-message"].isascii()
    assert said["grpc-message"].isprintable()
    assert blocks.details_of(blocks.decode(block)) == details


def test_long_error_details_are_truncated_to_fit_the_header_limit() -> None:
    for details in ("x" * 100_000, "🙂" * 100_000, "\n" * 100_000):
        block = blocks.error_response(2, details, [("outcome", "unknown")])
        assert len(block) < blocks.BLOCK_BYTES_MAX // 2
        assert details.startswith(blocks.details_of(blocks.decode(block))[:500])


def test_malformed_error_details_are_decoded_leniently() -> None:
    assert blocks.details_of({"grpc-message": "50% off %zz %ff"}) == (
        "50% off %zz \N{REPLACEMENT CHARACTER}"
    )
    assert blocks.details_of({}) == ""


def test_a_trailers_only_response_has_all_headers_in_one_block() -> None:
    assert read(blocks.error_response(5, "no", [("a", "b")])) == [
        (":status", "200"),
        ("content-type", "application/grpc"),
        ("grpc-status", "5"),
        ("grpc-message", "no"),
        ("a", "b"),
    ]


@pytest.mark.parametrize("table_bytes", [0, 2048, 4096, 8192])
@pytest.mark.parametrize(
    "block",
    [
        blocks.request_block("/kvstore.v1.KV/Batch", "n1:7001", 1000),
        blocks.RESPONSE_BLOCK,
        blocks.error_response(14, "not now"),
    ],
    ids=["request", "response", "error"],
)
def test_blocks_decode_whatever_the_peers_header_table_size(block: bytes, table_bytes: int) -> None:
    decoder = Decoder()
    decoder.max_allowed_table_size = table_bytes  # advertised, so it must be acknowledged
    found = {str(name): str(value) for name, value in decoder.decode(block)}
    assert found == blocks.decode(block)
    assert [str(value) for _name, value in decoder.decode(blocks.OK_TRAILERS)] == ["0"]
