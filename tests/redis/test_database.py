"""Listing, counting and deleting the keys of a database."""

from itertools import product

import pytest

from kvstore import PermissionDenied, ReadOnly
from kvstore.gateways.redis.core.glob import compile_glob
from tests.redis.conftest import Commands

PIECES = (b"a", b"\0", b"\xff")
NAMES = [b"", *(b"key:%03d" % number for number in range(250)), b"\xff", b"\xff\x01", b"\xff\xff"]


@pytest.fixture
async def filled(redis: Commands) -> Commands:
    await redis("MSET", *(word for name in NAMES for word in (name, 1)))
    return redis


@pytest.mark.parametrize(
    ("pattern", "matching", "others"),
    [
        (b"h?l*o", [b"helo", b"h\nllo"], [b"hlo", b"helox"]),
        (b"[a-c]x[^0-9]", [b"bxy"], [b"dxy", b"ax1"]),
        (b"[c-a\\]]", [b"b", b"]"], [b"\\"]),
        (b"a\\*.", [b"a*."], [b"ab.", b"a*b"]),
        (b"*ab*ab", [b"abab", b"aabxabab"], [b"ab", b"ababx"]),
        pytest.param(b"a*" * 100 + b"b", [], [b"a" * 4000], id="no backtracking"),
    ],
)
def test_glob_patterns_match_the_right_keys(
    pattern: bytes, matching: list[bytes], others: list[bytes]
) -> None:
    assert list(filter(compile_glob(pattern), matching + others)) == matching


async def test_a_scan_continues_on_any_gateway(filled: Commands) -> None:
    cursor, found, pages = b"0", [], 0
    while not pages or cursor != b"0":
        cursor, names = await Commands(client=filled.client)("SCAN", cursor)
        found, pages = found + names, pages + 1
        assert int(cursor) < 1 << 53
    assert (found, pages) == (NAMES, 3)
    assert await filled("DBSIZE") == len(NAMES)
    assert (await filled("SCAN 12345")).startswith("-ERR invalid cursor")


@pytest.mark.parametrize(("minutes_per_page", "is_valid"), [(59, True), (60, False)])
async def test_each_cursor_lasts_for_an_hour_on_any_gateway(
    filled: Commands, minutes_per_page: int, is_valid: bool
) -> None:
    reply = await filled("SCAN 0")
    for _ in range(2 if is_valid else 1):
        filled.client.advance(60 * minutes_per_page)
        reply = await Commands(client=filled.client)("SCAN", reply[0])
    expired = "-ERR invalid cursor: it is unknown, or more than an hour old"
    assert reply == ([b"0", NAMES[200:]] if is_valid else expired)


async def test_a_user_who_may_not_write_can_scan_on_one_gateway(filled: Commands) -> None:
    filled.client.failures = [PermissionDenied("read only")] * 2
    cursor, _ = await filled("SCAN 0")
    assert (await filled("SCAN", cursor))[1] == NAMES[100:200]


async def test_a_scan_filters_by_pattern_and_type(filled: Commands) -> None:
    await filled("RPUSH key:10list a")
    assert await filled("SCAN 0 MATCH key:10? COUNT 5") == [b"0", NAMES[101:111]]
    assert await filled("SCAN 0 TYPE list COUNT 1000") == [b"0", [b"key:10list"]]


async def test_the_nodes_filter_hides_no_name_that_begins_with_the_reserved_byte(redis):
    names = sorted(b"".join(each) for size in (1, 2) for each in product(PIECES, repeat=size))
    await redis("MSET", *(word for name in names for word in (name, 1)))
    for size in (1, 2, 3):
        for pattern in map(b"".join, product((*PIECES, b"*", b"?", b"[^a]"), repeat=size)):
            assert await redis("KEYS", pattern) == list(filter(compile_glob(pattern), names))


async def test_a_transaction_lists_its_own_writes(redis: Commands) -> None:
    await redis("MSET a 1 b 1")
    responses = await redis.multi("DEL a", "SET c 1", "KEYS *", "DBSIZE", "FLUSHDB", "RANDOMKEY")
    assert responses[2:] == [[b"b", b"c"], 2, "OK", None]


async def test_random_keys_come_from_all_over_the_database(redis: Commands) -> None:
    await redis("MSET", *(word for byte in range(250) for word in (bytes([byte]), 1)))
    assert max([await redis("RANDOMKEY") for _ in range(50)]) > bytes([100])


async def test_flushing_spares_other_databases_and_other_programs(filled: Commands) -> None:
    await filled.client.put_many({b"redis/10/a": b"1", b"redis/mine": b"1", b"other": b"1"})
    await filled("FLUSHDB")
    assert sorted(filled.client.records) == [b"other", b"redis/10/a", b"redis/mine"]
    await filled("FLUSHALL ASYNC")
    assert sorted(filled.client.records) == [b"other", b"redis/mine"]


async def test_a_flush_that_is_refused_after_it_has_deleted_keys_says_so(
    filled: Commands, monkeypatch: pytest.MonkeyPatch
) -> None:
    delete_range = filled.client.delete_range

    async def refuse_database_2(start: bytes, end: bytes) -> int:
        if start == b"redis/2/":
            raise ReadOnly("the prefix is read-only")
        return await delete_range(start=start, end=end)

    monkeypatch.setattr(filled.client, "delete_range", refuse_database_2)
    assert "UNKNOWN some keys may have been deleted" in await filled("FLUSHALL")
    with pytest.raises(ReadOnly):
        await filled("FLUSHALL")
