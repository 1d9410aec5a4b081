"""Strings, counters and TTLs."""

import pytest

from kvstore.gateways.redis.core.layout import MARKER
from tests.redis.conftest import Commands
from tests.redis.memory import VALUE_BYTES_MAX


async def test_a_string_is_stored_as_it_is(redis: Commands) -> None:
    assert await redis("SET greeting hello") == "OK"
    assert await redis.client.get(b"redis/0/greeting") == b"hello"


async def test_a_string_that_looks_like_a_collection_stays_a_string(redis: Commands) -> None:
    await redis("SET key", MARKER + b"h")
    assert await redis("TYPE key") == "string"
    assert await redis("GET key") == MARKER + b"h"


async def test_set_obeys_its_conditions(redis: Commands) -> None:
    assert await redis("SET key 1 XX") is None
    assert await redis("SET key 2 NX") == "OK"
    assert await redis("SET key 3 NX GET") == b"2"
    assert await redis("SET key 4 XX GET") == b"2"
    assert await redis("SET key 5 NX XX") == "-ERR syntax error"
    assert await redis("GET key") == b"4"


@pytest.mark.parametrize("change", ["INCR key", "APPEND key 1", "SET key 2 KEEPTTL"])
async def test_changing_a_string_keeps_its_ttl(redis: Commands, change: str) -> None:
    await redis("SET key 1 EX 100")
    redis.client.advance(40)
    await redis(change)
    assert await redis("TTL key") == 60


async def test_a_key_that_is_deleted_and_created_in_one_transaction_has_no_ttl(
    redis: Commands,
) -> None:
    await redis("SET key 1 EX 100")
    assert await redis.multi("DEL key", "INCR key", "TTL key") == [1, 1, -1]
    assert await redis("TTL key") == -1


async def test_expire_obeys_its_conditions(redis: Commands) -> None:
    await redis("SET key 1")
    arguments = ["100 XX", "100 GT", "100 NX", "200 LT", "200 GT", "50 XX LT"]
    assert [await redis(f"EXPIRE key {each}") for each in arguments] == [0, 0, 1, 0, 1, 1]
    assert await redis("PTTL key") == 50_000
    assert await redis("EXPIRE key -1") == 1
    assert await redis("TTL key") == -2


@pytest.mark.parametrize("value", ["007", "+1", " 1", "1.0", "", str(1 << 63)])
async def test_only_canonical_integers_are_counters(redis: Commands, value: str) -> None:
    await redis("SET key", value)
    assert await redis("INCR key") == "-ERR value is not an integer or out of range"


async def test_floats_add_up_as_long_doubles(redis: Commands) -> None:
    assert await redis("INCRBYFLOAT key 0.1") == b"0.1"
    assert await redis("INCRBYFLOAT key 0.2") == b"0.3"
    assert await redis("INCRBYFLOAT key 5e3") == b"5000.29999999999999982"
    assert await redis("INCRBYFLOAT key inf") == "-ERR increment would produce NaN or Infinity"


async def test_a_command_that_fails_halfway_writes_nothing(redis: Commands) -> None:
    reply = await redis("MSET small 1 large", bytes(VALUE_BYTES_MAX + 1))
    assert reply.startswith("-ERR string exceeds maximum allowed size (1048576 bytes")
    assert await redis("EXISTS small large") == 0
