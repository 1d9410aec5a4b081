"""A stopping gateway hands out no more jobs, and lets workers record those that they have."""

import asyncio
from typing import Any

import pytest

from kvstore.gateways.redis.server.gateway import RedisGateway
from kvstore.gateways.redis.server.pops import GRACE_S
from tests.redis.server.conftest import Peer, encoded

FILL = "RPUSH list a b", "ZADD sorted 1 a 2 b", "SADD set a b"
SIZES = "LLEN list", "ZCARD sorted", "SCARD set"
POPS = [
    ["BRPOP list 1"],
    ["BLMOVE list taken LEFT RIGHT 0"],
    ["BZPOPMIN sorted 0"],
    ["RPOP list"],
    ["SPOP set"],
    ["GET other", "LPOP list"],
    ["MULTI", "ZPOPMIN sorted", "EXEC"],
]


async def begin_stop(gateway: RedisGateway) -> asyncio.Task[None]:
    stop = asyncio.create_task(gateway.__aexit__())
    await asyncio.sleep(0)
    return stop


@pytest.mark.parametrize("pop", POPS, ids=", ".join)
async def test_a_worker_can_record_its_job_but_gets_no_other(
    gateway: RedisGateway, other_gateway: RedisGateway, peer: Peer, pop: list[str]
) -> None:
    await peer.pipeline(*FILL)
    await peer.pipeline(*pop)
    stop = await begin_stop(gateway)
    peer.protocol.data_received(b"".join(map(encoded, pop)))
    await asyncio.sleep(GRACE_S * 0.9)
    assert not peer.is_closed
    assert (await Peer(gateway).pipeline("MULTI", "HSET unacked a 1", "EXEC"))[-1] == [1]
    await stop
    assert peer.is_closed
    assert len(await peer.received()) == len(pop) - 1
    assert sum(await Peer(other_gateway).pipeline(*SIZES)) == 5


async def test_the_time_to_record_a_job_begins_when_a_slow_pop_ends(
    gateway: RedisGateway, peer: Peer, kv: Any
) -> None:
    await peer("RPUSH list a")
    kv.latency_s = 1.1 * GRACE_S
    peer.send("BRPOP list 0")
    await asyncio.sleep(0.1)
    stop = await begin_stop(gateway)
    assert await peer.reply() == [b"list", b"a"]
    kv.latency_s = 0.001
    await asyncio.sleep(GRACE_S * 0.9)
    assert await peer("HSET unacked a 1") == 1
    await stop


@pytest.mark.parametrize("blocked_s", [0.0001, 5])
async def test_idle_workers_do_not_delay_the_stop(
    gateway: RedisGateway, peer: Peer, blocked_s: float
) -> None:
    assert await peer("RPOP list") is None
    peer.send("BRPOP list 0")
    await asyncio.sleep(blocked_s)
    await asyncio.wait_for(await begin_stop(gateway), 0.1)
    assert await peer.received() == [None]
