"""Cursors and session tokens round-trip, and any other text is refused."""

import base64
import contextlib

import google_crc32c
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.codec.byteslist import CodecError
from kvstore.codec.tokens import (
    CURSOR_CHARACTERS_MAX,
    TOKEN_CHARS_MAX,
    Cursor,
    WatchCursor,
    decode_cursor,
    decode_session_token,
    decode_watch_cursor,
    encode_cursor,
    encode_session_token,
    encode_watch_cursor,
)
from tests.codec.robustness import byte_strings

names = st.text(st.characters(codec="utf-8"), min_size=1, max_size=8)
nothing: tuple[int, dict[int, int]] = (0, {})
pins = st.just(nothing) | st.tuples(
    st.integers(1, (1 << 64) - 1),
    st.dictionaries(st.integers(0, (1 << 32) - 1), st.integers(0, (1 << 64) - 1), max_size=4),
)
cursors = st.builds(
    lambda pin, *fields: Cursor(*fields, *pin),
    pins,
    names,
    byte_strings,
    st.none() | byte_strings,
    st.booleans(),
    st.none() | byte_strings,
)


def test_the_text_of_a_cursor_is_as_documented() -> None:
    cursor = Cursor("c1", b"a", None, reverse=True, last=b"k\xff")
    body = bytes.fromhex("01 01 04000000 02000000 01000000 ffffffff 02000000 6331 61 6bff")
    text = base64.urlsafe_b64encode(body + bytes.fromhex("95d59e46")).rstrip(b"=").decode()
    assert encode_cursor(cursor) == text


def test_the_text_of_a_pinned_cursor_is_as_documented() -> None:
    cursor = Cursor("c1", b"a", None, reverse=False, last=b"k", view=3, revisions={2: 9, 0: 5})
    body = bytes.fromhex(
        "02 00 04000000 02000000 01000000 ffffffff 01000000 6331 61 6b"
        "0300000000000000 02000000 00000000 0500000000000000 02000000 0900000000000000"
    )
    checksum = int(google_crc32c.value(body)).to_bytes(4, "little")
    text = base64.urlsafe_b64encode(body + checksum).rstrip(b"=").decode()
    assert encode_cursor(cursor) == text


def test_the_text_of_a_watch_cursor_is_as_documented() -> None:
    cursor = WatchCursor("c1", b"a", None, b"k", {2: 9, 0: 5})
    body = bytes.fromhex(
        "03 00 04000000 02000000 01000000 ffffffff 01000000 6331 61 6b"
        "02000000 00000000 0500000000000000 02000000 0900000000000000"
    )
    checksum = int(google_crc32c.value(body)).to_bytes(4, "little")
    text = base64.urlsafe_b64encode(body + checksum).rstrip(b"=").decode()
    assert encode_watch_cursor(cursor) == text
    assert decode_watch_cursor(text) == cursor


def test_scan_cursors_and_watch_cursors_are_not_interchangeable() -> None:
    with pytest.raises(CodecError, match="it is a watch cursor"):
        decode_cursor(encode_watch_cursor(WatchCursor("c1", b"", None, None, {0: 5})))
    with pytest.raises(CodecError, match="it is a scan cursor"):
        decode_watch_cursor(encode_cursor(Cursor("c1", b"", None, reverse=False, last=None)))


@pytest.mark.parametrize("revisions", [{}, {1: 2}])
@pytest.mark.parametrize("cluster_id", ["", "c1"])
def test_a_watch_cursor_needs_a_cluster_id_and_revisions(
    cluster_id: str, revisions: dict[int, int]
) -> None:
    text = encode_watch_cursor(WatchCursor(cluster_id, b"", None, None, revisions))
    if not cluster_id or not revisions:
        with pytest.raises(CodecError, match="does not follow its format"):
            decode_watch_cursor(text)


@pytest.mark.parametrize(
    "pin", ["", "0000000000000000 00000000", "0300000000000000 01000000", "03"]
)
def test_a_pinned_cursor_needs_a_view_and_the_declared_number_of_revisions(pin: str) -> None:
    body = bytes.fromhex("02 00 04000000 02000000 01000000 ffffffff 01000000 6331 61 6b" + pin)
    checksum = int(google_crc32c.value(body)).to_bytes(4, "little")
    text = base64.urlsafe_b64encode(body + checksum).rstrip(b"=").decode()
    with pytest.raises(CodecError, match="does not follow its format"):
        decode_cursor(text)


@given(cursors)
def test_a_cursor_round_trips(cursor: Cursor) -> None:
    assert decode_cursor(encode_cursor(cursor)) == cursor


def test_a_scan_that_has_not_begun_has_a_cursor_without_a_cluster() -> None:
    cursor = Cursor("", b"a", b"b", reverse=False, last=None)
    assert decode_cursor(encode_cursor(cursor)) == cursor
    with pytest.raises(CodecError):
        decode_cursor(encode_cursor(Cursor("", b"a", b"b", reverse=False, last=b"a")))


@given(cursors, st.data())
def test_a_truncated_extended_or_changed_cursor_is_refused(
    cursor: Cursor, data: st.DataObject
) -> None:
    text = encode_cursor(cursor)
    place = data.draw(st.integers(0, len(text) - 1))
    other = data.draw(st.characters(codec="utf-8").filter(lambda c: c != text[place]))
    for wrong in (text[:place], text + other, text[:place] + other + text[place + 1 :]):
        with pytest.raises(CodecError):
            decode_cursor(wrong)


@given(st.text(max_size=60))
def test_arbitrary_text_round_trips_as_a_cursor_or_is_refused(text: str) -> None:
    try:
        cursor = decode_cursor(text)
    except CodecError:
        return
    assert encode_cursor(cursor) == text


def test_a_cursor_of_a_newer_format_is_refused_with_its_format_number() -> None:
    body = b"\x63\0more"
    checksum = int(google_crc32c.value(body)).to_bytes(4, "little")
    text = base64.urlsafe_b64encode(body + checksum).rstrip(b"=").decode()
    with pytest.raises(CodecError, match="format 99, which this version does not know"):
        decode_cursor(text)


def test_a_cursor_that_is_too_long_is_refused_before_it_is_decoded() -> None:
    with pytest.raises(CodecError, match="the limit is"):
        decode_cursor("A" * (CURSOR_CHARACTERS_MAX + 1))


U32 = st.integers(0, (1 << 32) - 1)
U64 = st.integers(0, (1 << 64) - 1)
TOKENS = st.tuples(st.text(max_size=60), st.dictionaries(U32, U64, max_size=20))


@given(TOKENS)
def test_a_session_token_round_trips(token: tuple[str, dict[int, int]]) -> None:
    assert decode_session_token(encode_session_token(*token)) == token


def test_the_characters_of_a_token_are_as_documented() -> None:
    token = encode_session_token("c", {1: 2})
    assert token == "AQFjAQAAAAEAAAACAAAAAAAAAIz5UNE"
    assert decode_session_token(token) == ("c", {1: 2})


@given(TOKENS, st.data())
def test_a_truncated_or_changed_session_token_is_refused(
    token: tuple[str, dict[int, int]], data: st.DataObject
) -> None:
    whole = encode_session_token(*token)
    position = data.draw(st.integers(0, len(whole) - 1))
    changed = data.draw(st.characters(codec="utf-8"))
    with pytest.raises(CodecError):
        decode_session_token(whole[:position])
    damaged = whole[:position] + changed + whole[position + 1 :]
    with contextlib.suppress(CodecError):
        assert decode_session_token(damaged) == token, "only the padding bits may change"


def test_a_token_that_is_too_long_is_refused() -> None:
    with pytest.raises(CodecError, match=f"limit is {TOKEN_CHARS_MAX}"):
        decode_session_token("A" * (TOKEN_CHARS_MAX + 1))
