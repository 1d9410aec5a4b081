"""The memory of record heads."""

from __future__ import annotations

from hypothesis import example, given
from hypothesis import strategies as st

from kvstore.storage.apply.header_cache import (
    ABSENT,
    HeaderCache,
    PackedHeader,
    header_after_put,
    pack_header,
    unpack_header,
)

u64s = st.integers(0, 2**64 - 1)


def remember(cache: HeaderCache, heads: dict[bytes, PackedHeader]) -> None:
    cache.load(list(heads))
    cache.young.update(heads)
    cache.trim()


def missing(cache: HeaderCache, *keys: bytes) -> list[bytes]:
    unknown = cache.load(list(keys))
    cache.trim()
    return unknown


@given(u64s, u64s, u64s)
@example(2**24 - 1, 5, 0)
@example(2**24, 5, 0)
def test_a_head_has_the_parts_that_it_was_made_of(version: int, created: int, expiry: int) -> None:
    assert unpack_header(pack_header(version, created, expiry)) == (version, created, expiry)


@given(st.integers(0, 2**25), u64s, u64s, u64s)
@example(2**24 - 2, 5, 0, 7)
@example(2**24 - 1, 5, 0, 7)
@example(0, 0, 0, 7)
def test_a_put_counts_versions_on_and_ends_a_ttl(
    version: int, created: int, expiry: int, revision: int
) -> None:
    created, expiry = (created, expiry) if version else (0, 0)
    expected = version + 1, created if version else revision
    head = header_after_put(pack_header(version, created, expiry), revision)
    assert head == (*expected, expiry, pack_header(*expected, 0))


def test_the_head_of_most_records_is_a_machine_word_and_what_is_absent_has_none_of_them() -> None:
    assert pack_header(2**24 - 1, 2**37 - 1, 0) < 2**62
    assert unpack_header(ABSENT) == (0, 0, 0)


def test_what_is_remembered_is_found_and_the_rest_is_returned() -> None:
    cache = HeaderCache()
    remember(cache, {b"a": pack_header(3, 1, 0), b"gone": ABSENT})
    assert cache.load([b"x", b"a", b"x", b"gone", b"y"]) == [b"x", b"y"]
    assert cache.young == {b"a": pack_header(3, 1, 0), b"gone": ABSENT, b"x": ABSENT, b"y": ABSENT}


def test_what_is_already_known_in_the_round_is_left_alone() -> None:
    cache = HeaderCache(bytes_max=0)
    remember(cache, {b"a": pack_header(3, 1, 0)})
    cache.load([b"a"])
    cache.young[b"a"] = pack_header(4, 1, 0)
    assert cache.load([b"a"]) == []
    assert cache.young == {b"a": pack_header(4, 1, 0)}


def test_later_heads_replace_earlier_ones() -> None:
    cache = HeaderCache()
    remember(cache, {b"a": pack_header(1, 1, 0)})
    remember(cache, {b"a": pack_header(2, 1, 0)})
    cache.load([b"a"])
    assert cache.young == {b"a": pack_header(2, 1, 0)}


def test_a_key_that_was_just_created_is_kept() -> None:
    cache = HeaderCache()
    assert cache.load([b"new"]) == [b"new"]
    cache.young[b"new"] = pack_header(1, 1, 0)
    cache.trim()
    assert missing(cache, b"new") == []


def test_it_is_bounded_in_bytes_and_forgets_the_oldest_first() -> None:
    cache = HeaderCache(bytes_max=20_000)
    for number in range(1000):
        heads = {
            b"%04d" % number: pack_header(1, number, 0),
            b"every time": pack_header(number + 1, 1, 0),
        }
        remember(cache, heads)
        assert len(cache) < 20_000 // 144
        assert missing(cache, b"%04d" % max(0, number - 15)) == []
    assert missing(cache, b"every time", b"0000", b"0500") == [b"0000", b"0500"]


def test_long_keys_count_by_their_bytes() -> None:
    cache = HeaderCache(bytes_max=100_000)
    for number in range(200):
        remember(cache, {b"%04d" % number * 1000: pack_header(1, 1, 0)})
        assert len(cache) <= 100_000 // 4000 + 1


def test_writing_the_same_keys_again_and_again_does_not_push_others_out() -> None:
    cache = HeaderCache(bytes_max=4000)
    remember(cache, {b"rare": pack_header(1, 1, 0)})
    for number in range(1000):
        remember(cache, {b"often": pack_header(number + 1, 1, 0)})
    assert missing(cache, b"rare") == []


def test_after_clear_nothing_is_known() -> None:
    cache = HeaderCache()
    remember(cache, {b"a": pack_header(1, 1, 0)})
    cache.clear()
    assert len(cache) == 0
    assert missing(cache, b"a") == [b"a"]
