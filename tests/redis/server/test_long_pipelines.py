"""Long pipelines take few commits, and give the same results as single commands."""

import pytest

from kvstore.gateways.redis.server.gateway import RedisGateway
from tests.redis.additions import READS, random_commands
from tests.redis.memory import MemoryClient
from tests.redis.server.conftest import Peer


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


def pipeline_of(command: str, length: int) -> list[str]:
    return [
        command.format(n=n, keys=" ".join(f"{n}:{i} v" for i in range(10))) for n in range(length)
    ]


@pytest.mark.parametrize(
    ("commands", "transactions"),
    [
        (pipeline_of("SET {n} v", 1024), 1),
        (pipeline_of("SET {n} v EX 100", 1026), 2),
        (pipeline_of("INCR {n}", 4096), 4),
        (pipeline_of("GET {n}", 1024), 4),
        (pipeline_of("APPEND {n} v", 1024), 4),
        (pipeline_of("MSET {keys}", 306), 3),
        ([*pipeline_of("SET {n} v", 1000), "MSET " + " ".join(pipeline_of("m{n} v", 1500))], 2),
        (pipeline_of("SET {n} " + "v" * 4096, 1000), 4),
    ],
    ids=lambda each: each if isinstance(each, int) else f"{len(each)} {each[-1][:15]}",
)
async def test_only_small_writes_share_a_transaction_by_the_thousand(
    gateway: RedisGateway, peer: Peer, commands: list[str], transactions: int
) -> None:
    replies = await peer.pipeline(*commands)
    assert set(replies) <= {"OK", 1, None}
    assert gateway.shared.statistics.transactions == transactions


async def test_keyspace_events_do_not_make_a_pipeline_too_large_to_share(
    gateway: RedisGateway, peer: Peer
) -> None:
    assert await peer("CONFIG SET notify-keyspace-events EA") == "OK"
    before = gateway.shared.statistics.transactions
    assert await peer.pipeline(*pipeline_of("SET {n} v EX 100", 1024)) == ["OK"] * 1024
    assert gateway.shared.statistics.transactions - before == 4


async def test_a_pipeline_keeps_its_order_from_one_transaction_to_the_next(peer: Peer) -> None:
    commands = ["GET n" if n % 7 == 0 else "INCR n" for n in range(1, 3000)]
    counts = [n - n // 7 for n in range(1, 3000)]
    assert list(map(int, await peer.pipeline(*commands))) == counts
