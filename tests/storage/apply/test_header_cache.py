"""The cache of record headers."""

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


def remember(cache: HeaderCache, headers: dict[bytes, PackedHeader]) -> None:
    cache.load(list(headers))
    cache.young.update(headers)
    cache.trim()


def missing(cache: HeaderCache, *keys: bytes) -> list[bytes]:
    unknown = cache.load(list(keys))
    cache.trim()
    return unknown


@given(u64s, u64s, u64s)
@example(2**24 - 1, 5, 0)
@example(2**24, 5, 0)
def test_a_packed_header_round_trips(version: int, created: int, expiry: int) -> None:
    assert unpack_header(pack_header(version, created, expiry)) == (version, created, expiry)


@given(st.integers(0, 2**25), u64s, u64s, u64s)
@example(2**24 - 2, 5, 0, 7)
@example(2**24 - 1, 5, 0, 7)
@example(0, 0, 0, 7)
def test_a_put_increments_the_version_and_clears_the_ttl(
    version: int, created: int, expiry: int, revision: int
) -> None:
    created, expiry = (created, expiry) if version else (0, 0)
    expected = version + 1, created if version else revision
    head = header_after_put(pack_header(version, created, expiry), revision)
    assert head == (*expected, expiry, pack_header(*expected, 0))


def test_a_typical_header_fits_a_machine_word_and_absent_unpacks_to_zeros() -> None:
    assert pack_header(2**24 - 1, 2**37 - 1, 0) < 2**62
    assert unpack_header(ABSENT) == (0, 0, 0)


def test_load_finds_cached_headers_and_returns_the_misses() -> None:
    cache = HeaderCache()
    remember(cache, {b"a": pack_header(3, 1, 0), b"gone": ABSENT})
    assert cache.load([b"x", b"a", b"x", b"gone", b"y"]) == [b"x", b"y"]
    assert cache.young == {b"a": pack_header(3, 1, 0), b"gone": ABSENT, b"x": ABSENT, b"y": ABSENT}


def test_load_keeps_a_header_that_was_updated_in_this_round() -> None:
    cache = HeaderCache(bytes_max=0)
    remember(cache, {b"a": pack_header(3, 1, 0)})
    cache.load([b"a"])
    cache.young[b"a"] = pack_header(4, 1, 0)
    assert cache.load([b"a"]) == []
    assert cache.young == {b"a": pack_header(4, 1, 0)}


def test_later_headers_replace_earlier_ones() -> None:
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


def test_the_cache_is_bounded_in_bytes_and_evicts_the_oldest_first() -> None:
    cache = HeaderCache(bytes_max=20_000)
    for number in range(1000):
        headers = {
            b"%04d" % number: pack_header(1, number, 0),
            b"every time": pack_header(number + 1, 1, 0),
        }
        remember(cache, headers)
        assert len(cache) < 20_000 // 144
        assert missing(cache, b"%04d" % max(0, number - 15)) == []
    assert missing(cache, b"every time", b"0000", b"0500") == [b"0000", b"0500"]


def test_long_keys_count_by_their_bytes() -> None:
    cache = HeaderCache(bytes_max=100_000)
    for number in range(200):
        remember(cache, {b"%04d" % number * 1000: pack_header(1, 1, 0)})
        assert len(cache) <= 100_000 // 4000 + 1


def test_rewriting_the_same_key_does_not_evict_others() -> None:
    cache = HeaderCache(bytes_max=4000)
    remember(cache, {b"rare": pack_header(1, 1, 0)})
    for number in range(1000):
        remember(cache, {b"often": pack_header(number + 1, 1, 0)})
    assert missing(cache, b"rare") == []


def test_clear_empties_the_cache() -> None:
    cache = HeaderCache()
    remember(cache, {b"a": pack_header(1, 1, 0)})
    cache.clear()
    assert len(cache) == 0
    assert missing(cache, b"a") == [b"a"]
