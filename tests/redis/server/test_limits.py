"""A limit that Redis does not have never tears a MULTI."""

import asyncio

import pytest

from kvstore.gateways.redis.core import replies
from kvstore.gateways.redis.server.gateway import RedisGateway
from tests.redis.memory import VALUE_BYTES_MAX, MemoryClient
from tests.redis.server.conftest import Peer

WORDS = {"large": "x" * (VALUE_BYTES_MAX + 1), "long": "x" * 5000, "limit": VALUE_BYTES_MAX}
LARGE_VALUES = [
    "SET a {large}",
    "MSET b 1 a {large}",
    "APPEND full x",
    "SETRANGE a {limit} x",
    "SETBIT a {limit}0 1",
    "HSET new body {large}",
    "RPUSH list {large}",
    "XADD log * body {large}",
    "PUBLISH news {large}",
]
OTHER_EXCESSES = [
    "GET {long}",
    "PUBLISH {long} a",
    "KEYS {long}",
    "LCS full full",
    "SRANDMEMBER set -2000000000",
]


@pytest.fixture(autouse=True)
async def data(peer: Peer) -> None:
    await peer.pipeline("HSET record body old", "RPUSH list a", "SADD set a")
    await peer("SET full", bytes(VALUE_BYTES_MAX))


@pytest.mark.parametrize("command", LARGE_VALUES + OTHER_EXCESSES)
async def test_a_multi_that_exceeds_a_limit_applies_nothing(
    peer: Peer, kv: MemoryClient, command: str
) -> None:
    before = dict(kv.records)
    block = "MULTI", "DEL record", command.format(**WORDS), "RPUSH list b", "EXEC"
    assert (await peer.pipeline(*block))[-1].startswith("-ERR")
    assert kv.records == before


async def test_a_multi_whose_reply_is_too_large_applies_nothing(
    peer: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replies, "REPLY_BYTES_MAX", VALUE_BYTES_MAX)
    assert "nothing was applied" in (await peer.pipeline("MULTI", "GETDEL full", "EXEC"))[-1]
    assert await peer("EXISTS full") == 1


async def test_a_refused_multi_does_not_affect_those_that_share_its_transaction(
    gateway: RedisGateway, peer: Peer
) -> None:
    blocks = [("MULTI", "INCR n", last, "EXEC") for last in ["PING", "APPEND full x"] * 5]
    await asyncio.gather(*(Peer(gateway).pipeline(*block) for block in blocks))
    assert await peer("GET n") == b"5"


@pytest.mark.parametrize("command", LARGE_VALUES + OTHER_EXCESSES)
async def test_in_a_pipeline_only_the_command_itself_fails(peer: Peer, command: str) -> None:
    first, refusal, last = await peer.pipeline(
        "RPUSH list b", command.format(**WORDS), "RPUSH list c"
    )
    assert (first, refusal[:4], last) == (2, "-ERR", 3)


@pytest.mark.parametrize("command", LARGE_VALUES)
async def test_a_large_value_is_accepted_as_soon_as_the_limit_has_risen(
    peer: Peer, kv: MemoryClient, command: str
) -> None:
    assert "kvstore configure --value-bytes-max" in await peer(command.format(**WORDS))
    kv.value_bytes_max *= 2
    assert not str(await peer(command.format(**WORDS))).startswith("-")


async def test_config_get_reports_the_current_limit(peer: Peer, kv: MemoryClient) -> None:
    kv.value_bytes_max = 4_000_000
    assert await peer("CONFIG GET proto-max-bulk-len") == [b"proto-max-bulk-len", b"4000000"]
