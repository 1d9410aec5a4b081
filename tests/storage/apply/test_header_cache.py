"""The cache of record headers."""

from hypothesis import example, given
from hypothesis import strategies as st

from kvstore.server.storage.apply.header_cache import (
    ABSENT,
    HeaderCache,
    PackedHeader,
    header_after_put,
    pack_header,
    unpack_header,
)

u64s = st.integers(0, 2**64 - 1)
sizes = st.integers(2, 2**31 - 1)


def remember(cache: HeaderCache, headers: dict[bytes, PackedHeader]) -> None:
    cache.load(list(headers))
    cache.young.update(headers)
    cache.trim()


def missing(cache: HeaderCache, *keys: bytes) -> list[bytes]:
    unknown = cache.load(list(keys))
    cache.trim()
    return unknown


@given(u64s, u64s, u64s, sizes)
@example(2**19 - 1, 5, 0, 2**31 - 1)
@example(2**19, 5, 0, 32)
def test_a_packed_header_round_trips(version: int, created: int, expiry: int, size: int) -> None:
    *exact, estimate = unpack_header(pack_header(version, created, expiry, size))
    assert exact == [version, created, expiry]
    assert 0.75 * size <= estimate <= 1.5 * size


@given(st.integers(0, 2**20), u64s, st.just(0) | u64s, u64s, sizes)
@example(2**19 - 2, 5, 0, 7, 100)
@example(2**19 - 1, 5, 0, 7, 100)
@example(0, 0, 0, 7, 100)
def test_a_put_increments_the_version_clears_the_ttl_and_replaces_the_size(
    version: int, created: int, expiry: int, revision: int, size: int
) -> None:
    created, expiry = (created, expiry) if version else (0, 0)
    expected = version + 1, created if version else revision
    old = pack_header(version, created, expiry, 5000) if version else ABSENT
    head = header_after_put(old, revision, size)
    assert head == (*expected, expiry, pack_header(*expected, 0, size))


def test_a_typical_header_fits_a_machine_word_and_absent_unpacks_to_zeros() -> None:
    assert pack_header(2**19 - 1, 2**37 - 1, 0, 2**30) < 2**62
    assert unpack_header(ABSENT) == (0, 0, 0, 0)


def test_load_finds_cached_headers_and_returns_the_misses() -> None:
    cache = HeaderCache()
    remember(cache, {b"a": pack_header(3, 1, 0, 50), b"gone": ABSENT})
    assert cache.load([b"x", b"a", b"x", b"gone", b"y"]) == [b"x", b"y"]
    assert cache.young == {
        b"a": pack_header(3, 1, 0, 50),
        b"gone": ABSENT,
        b"x": ABSENT,
        b"y": ABSENT,
    }


def test_load_keeps_a_header_that_was_updated_in_this_batch() -> None:
    cache = HeaderCache(bytes_max=0)
    remember(cache, {b"a": pack_header(3, 1, 0, 50)})
    cache.load([b"a"])
    cache.young[b"a"] = pack_header(4, 1, 0, 50)
    assert cache.load([b"a"]) == []
    assert cache.young == {b"a": pack_header(4, 1, 0, 50)}


def test_later_headers_replace_earlier_ones() -> None:
    cache = HeaderCache()
    remember(cache, {b"a": pack_header(1, 1, 0, 50)})
    remember(cache, {b"a": pack_header(2, 1, 0, 50)})
    cache.load([b"a"])
    assert cache.young == {b"a": pack_header(2, 1, 0, 50)}


def test_a_key_that_was_just_created_is_kept() -> None:
    cache = HeaderCache()
    assert cache.load([b"new"]) == [b"new"]
    cache.young[b"new"] = pack_header(1, 1, 0, 50)
    cache.trim()
    assert missing(cache, b"new") == []


def test_the_cache_is_bounded_in_bytes_and_evicts_the_oldest_first() -> None:
    cache = HeaderCache(bytes_max=20_000)
    for number in range(1000):
        headers = {
            b"%04d" % number: pack_header(1, number, 0, 50),
            b"every time": pack_header(number + 1, 1, 0, 50),
        }
        remember(cache, headers)
        assert len(cache) < 20_000 // 144
        assert missing(cache, b"%04d" % max(0, number - 15)) == []
    assert missing(cache, b"every time", b"0000", b"0500") == [b"0000", b"0500"]


def test_long_keys_count_by_their_bytes() -> None:
    cache = HeaderCache(bytes_max=100_000)
    for number in range(200):
        remember(cache, {b"%04d" % number * 1000: pack_header(1, 1, 0, 50)})
        assert len(cache) <= 100_000 // 4000 + 1


def test_rewriting_the_same_key_does_not_evict_others() -> None:
    cache = HeaderCache(bytes_max=4000)
    remember(cache, {b"rare": pack_header(1, 1, 0, 50)})
    for number in range(1000):
        remember(cache, {b"often": pack_header(number + 1, 1, 0, 50)})
    assert missing(cache, b"rare") == []


def test_clear_empties_the_cache() -> None:
    cache = HeaderCache()
    remember(cache, {b"a": pack_header(1, 1, 0, 50)})
    cache.clear()
    assert len(cache) == 0
    assert missing(cache, b"a") == [b"a"]
