"""Commands that keep their collections open give the same results as single commands."""

from __future__ import annotations

import random

import pytest

from kvstore.gateways.redis.server.gateway import RedisGateway
from tests.redis.memory import MemoryClient
from tests.redis.server.conftest import Peer

ADDING = [
    "HSET hash {member} {n}",
    "HSETNX hash {member} x",
    "HINCRBY hash {member} 1",
    "SADD set {member}",
    "ZADD sorted {n} {member}",
    "ZINCRBY sorted inf {member}",
    "ZINCRBY sorted -inf {member}",
    "RPUSH list {member}",
    "LPUSH {key} {member}",
    "XADD log MAXLEN 60 {n} f {member}",
    "XADD log 1 f v",
]
OTHERS = [
    "LPOP list 9",
    "HLEN hash",
    "ZPOPMIN sorted",
    "COPY list copy REPLACE",
    "EXPIRE {key} 999",
]
READS = [
    "HGETALL hash",
    "SMEMBERS set",
    "ZRANGE sorted 0 -1 WITHSCORES",
    "LRANGE list 0 -1",
    "LRANGE copy 0 -1",
    "XRANGE log - +",
]


def random_commands(seed: int) -> list[str]:
    rng = random.Random(seed)
    return [
        rng.choice(OTHERS if rng.random() < 0.03 else ADDING).format(
            n=n, member=f"{rng.randrange(100):0200}", key=rng.choice(["list", "list", "hash"])
        )
        for n in range(1, 1000)
    ]


@pytest.mark.parametrize("seed", range(3))
async def test_a_multi_and_a_pipeline_equal_their_single_commands(
    peer: Peer, other_gateway: RedisGateway, seed: int
) -> None:
    commands = ["HSET hash f v", *random_commands(seed)]
    commands.insert(300, "DEL list set")
    expected = [await peer(each) for each in commands]
    assert (await peer.pipeline("SELECT 1", "MULTI", *commands, "EXEC"))[-1] == expected
    assert (await peer.pipeline("SELECT 2", *commands))[1:] == expected
    stored = [await Peer(other_gateway).pipeline(f"SELECT {n}", *READS) for n in range(3)]
    assert stored[0] == stored[1] == stored[2]


async def test_a_blocked_move_sees_the_earlier_pushes_of_a_pipeline(
    gateway: RedisGateway, peer: Peer
) -> None:
    mover = Peer(gateway)
    mover.send("BLMOVE source list LEFT RIGHT 0")
    assert await mover.received() == []
    await peer.pipeline("RPUSH list a", "RPUSH list b", "RPUSH source c", "RPUSH list d")
    assert await peer("LRANGE list 0 -1") == [b"a", b"b", b"c", b"d"]


async def test_a_multi_of_many_commands_on_one_key_may_outlast_the_timeout(
    peer: Peer, kv: MemoryClient
) -> None:
    await peer("PING")
    kv.latency_s = 6
    replies = await peer.pipeline("MULTI", *["RPUSH list a"] * 3000, "EXEC")
    assert replies[-1] == list(range(1, 3001))
