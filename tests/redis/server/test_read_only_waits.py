"""Blocking commands that arrive while their keys are read-only, as during a restore."""

from __future__ import annotations

import asyncio

import pytest

from kvstore import ReadOnly
from kvstore.gateways.redis.server.gateway import RedisGateway
from tests.redis.memory import MemoryClient
from tests.redis.server.conftest import Peer

REFUSALS = 10_000
POPS = [
    ("BLPOP empty list {s}", [b"list", b"a"]),
    ("BRPOP list {s}", [b"list", b"b"]),
    ("BLMOVE list other LEFT LEFT {s}", b"a"),
    ("BRPOPLPUSH list other {s}", b"b"),
    ("BLMPOP {s} 1 list LEFT", [b"list", [b"a"]]),
    ("BZPOPMIN sorted {s}", [b"sorted", b"a", b"1"]),
    ("BZMPOP {s} 1 sorted MAX", [b"sorted", [[b"a", b"1"]]]),
    ("XREADGROUP GROUP g c BLOCK {s}000 STREAMS log >", [[b"log", [[b"1-0", [b"f", b"v"]]]]]),
]


@pytest.fixture(autouse=True)
async def read_only(peer: Peer, kv: MemoryClient) -> None:
    await peer.pipeline("RPUSH list a b", "ZADD sorted 1 a", "XADD log 1 f v")
    await peer("XGROUP CREATE log g 0")
    kv.failures += [ReadOnly("restoring") for _ in range(REFUSALS)]


@pytest.mark.parametrize(("pop", "reply"), POPS)
async def test_a_pop_waits_until_it_may_write_instead_of_calling_its_keys_empty(
    peer: Peer, kv: MemoryClient, pop: str, reply: object
) -> None:
    assert await peer("BLPOP empty 2") is None
    peer.send(pop.format(s=2))
    await asyncio.sleep(9)
    assert await peer.received() == []
    kv.failures.clear()
    assert await peer.received() == [reply]


async def test_a_pop_is_retried_although_its_key_was_watched_already(
    gateway: RedisGateway, peer: Peer, kv: MemoryClient
) -> None:
    leaver = Peer(gateway)
    leaver.send("BLPOP list 0")
    await asyncio.sleep(0.1)
    leaver.close()
    await asyncio.sleep(0.3)
    peer.send("BLPOP list 0")
    assert await peer.received() == []
    kv.failures.clear()
    assert await peer.received() == [[b"list", b"a"]]


async def test_waiting_pops_keep_their_order_and_share_their_retries(
    gateway: RedisGateway, kv: MemoryClient
) -> None:
    waiting = [Peer(gateway) for _ in range(10)]
    for each in waiting:
        each.send("BLPOP list 0")
        await asyncio.sleep(0.13)
    refusals = len(kv.failures)
    await asyncio.sleep(10)
    assert refusals - len(kv.failures) <= 110
    kv.failures.clear()
    replies = [await each.received() for each in waiting]
    assert replies == [[[b"list", b"a"]], [[b"list", b"b"]]] + [[]] * 8


@pytest.mark.parametrize(
    "commands",
    [
        ["LPOP list"],
        ["MULTI", "BLPOP list 0", "EXEC"],
        ["XREADGROUP GROUP g c STREAMS log >"],
        ["XREADGROUP GROUP g c BLOCK 0 STREAMS log 0"],
    ],
)
async def test_a_command_that_cannot_block_is_refused(peer: Peer, commands: list[str]) -> None:
    assert (await peer.pipeline(*commands))[-1] == "-READONLY restoring"
