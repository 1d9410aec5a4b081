"""What clients see while the cluster has no majority."""

import asyncio

import pytest
from structlog.testing import capture_logs

from kvstore import OutcomeUnknown, TransactionConflict, Unavailable
from kvstore.client import gateway_hooks
from kvstore.gateways.redis.core.doubts import WritesInDoubt
from kvstore.gateways.redis.server.gateway import RedisGateway
from kvstore.gateways.redis.server.orphans import Orphans
from tests.redis.conftest import COMMAND_TABLE
from tests.redis.memory import MemoryClient, MemoryTransaction
from tests.redis.server.conftest import Peer
from tests.redis.server.test_read_only_waits import POPS

READ = ("XREAD BLOCK {s}000 STREAMS log 0", [[b"log", [[b"1-0", [b"f", b"v"]]]]])


@pytest.fixture(autouse=True)
async def outage(peer: Peer, kv: MemoryClient) -> None:
    await peer.pipeline("RPUSH list a b", "ZADD sorted 1 a", "XADD log 1 f v")
    await peer("XGROUP CREATE log g 0")
    await asyncio.sleep(2)
    kv.is_down = True


@pytest.mark.parametrize(
    ("commands", "replies"),
    [
        *(([command.format(s=2)], [reply]) for command, reply in (*POPS, READ)),
        (["BLPOP empty 2"], [None]),
        (["XREAD BLOCK 1 STREAMS log $"], [None]),
        (["GET a"], [None]),
        (["SET a 1"], ["OK"]),
        (["LPOP list"], [b"a"]),
        (["INCR a", "SELECT 1", "INCR a", "INCR a"], [1, "OK", 1, 2]),
        (["WATCH a", "MULTI", "INCR a", "EXEC"], ["OK", "OK", "QUEUED", [1]]),
        (["DBSIZE", "FLUSHALL", "KEYS *"], [3, "OK", []]),
        (["SUBSCRIBE news"], [[b"subscribe", b"news", 1]]),
        (["PUBLISH news hello"], [0]),
    ],
    ids=lambda each: str(each[0]),
)
async def test_a_command_waits_for_the_end_of_the_outage(
    gateway: RedisGateway, peer: Peer, kv: MemoryClient, commands: list[str], replies: list
) -> None:
    for command in commands:
        peer.send(command)
    await asyncio.sleep(600)
    assert await peer.received() == []
    kv.is_down = False
    async with asyncio.timeout(10):
        assert [await peer.reply() for _ in commands] == replies
    assert (peer.is_closed, gateway.stalled_connections) == (False, 0)


async def test_an_operator_learns_that_commands_wait_and_why(
    gateway: RedisGateway, peer: Peer
) -> None:
    with capture_logs() as logs:
        peer.send("GET a")
        Peer(gateway).send("INCR a")
        await asyncio.sleep(600)
    assert gateway.stalled_connections == 2
    assert [x["reason"] for x in logs if x["event"] == "commands are waiting"] == ["no majority"]


async def test_a_flush_that_has_begun_goes_on_after_the_outage(
    peer: Peer, kv: MemoryClient
) -> None:
    kv.is_down, kv.failures = False, [OutcomeUnknown("late"), Unavailable("no majority")]
    assert await peer("FLUSHALL") == "OK"
    assert await peer("DBSIZE") == 0


async def test_clients_that_time_out_and_return_leave_nothing_behind(
    gateway: RedisGateway, kv: MemoryClient
) -> None:
    async def time_out_and_return(command: str) -> None:
        while kv.is_down:
            (client := Peer(gateway)).send(command)
            await asyncio.sleep(1)
            client.close()

    commands = ["GET a", "SET a 1", "INCR n", "BLPOP list 0", "SUBSCRIBE news", "FLUSHDB"] * 3
    clients = asyncio.gather(*map(time_out_and_return, commands))
    sizes = []
    for _ in range(3):
        await asyncio.sleep(60)
        sizes.append(max(len(gateway.shared.sessions), len(asyncio.all_tasks()) / 2))
    kv.is_down = False
    await clients
    await asyncio.sleep(10)
    assert max(sizes) < 12 * len(commands)
    assert (len(gateway.shared.sessions), gateway.shared.orphans.by_name) == (1, {})


async def test_a_client_that_leaves_during_the_outage_pops_nothing(
    peer: Peer, kv: MemoryClient
) -> None:
    stored = kv.records[b"redis/0/list"]
    peer.send("BLPOP list 0")
    await asyncio.sleep(1)
    peer.close()
    await asyncio.sleep(10)
    kv.is_down = False
    await asyncio.sleep(10)
    assert kv.records[b"redis/0/list"] == stored


@pytest.mark.parametrize("command", ["BLMOVE list other LEFT LEFT 0", "LPOP list"])
async def test_a_conflict_at_the_end_of_an_outage_is_retried(
    peer: Peer, kv: MemoryClient, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    async def conflict_late(_txn: MemoryTransaction, **_options: object) -> None:
        monkeypatch.undo()
        await asyncio.sleep(9)
        raise TransactionConflict("the key has changed")

    kv.is_down = False
    assert await peer("LPOP list") == b"a"
    await asyncio.sleep(2)
    monkeypatch.setattr(MemoryTransaction, "commit", conflict_late)
    assert await peer(command) == b"b"


async def test_a_client_that_has_ended_its_input_gets_an_error_and_nothing_overtakes_that(
    peer: Peer, kv: MemoryClient
) -> None:
    for command in ("INCR a", "SELECT 1", "INCR a"):
        peer.send(command)
    peer.protocol.eof_received()
    await asyncio.sleep(4)
    kv.is_down = False
    assert await peer.reply() == "-TRYAGAIN no majority"
    assert (await peer.received(), peer.is_closed) == ([], True)
    assert not [key for key in kv.records if key.endswith(b"/a")]


@pytest.mark.parametrize("command", ["GET a", "INCR a", "BLPOP list 1", "SUBSCRIBE a", "KEYS *"])
async def test_a_command_stops_waiting_once_the_cluster_has_been_replaced(
    peer: Peer, kv: MemoryClient, command: str
) -> None:
    peer.send(command)
    await asyncio.sleep(60)
    kv.is_replaced = True
    assert (await peer.reply()).startswith(("-TRYAGAIN", "-ERR"))


@pytest.mark.parametrize("command", ["GET a", "KEYS *"])
@pytest.mark.parametrize("orphan", ["FLUSHDB", "DEL a"])
async def test_a_command_waits_for_the_write_of_a_client_that_has_left(
    orphan: str, command: str
) -> None:
    table, orphans, end = COMMAND_TABLE, Orphans(), asyncio.Future()
    orphans.add([table.parse(orphan.encode().split())], end)
    waiting = asyncio.create_task(orphans.wait([table.parse(command.encode().split())]))
    await asyncio.sleep(60)
    assert not waiting.done()
    end.set_result(None)
    await waiting


async def test_a_client_that_connects_again_does_not_overtake_its_own_write(
    gateway: RedisGateway, peer: Peer, kv: MemoryClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    apply_put = gateway_hooks.apply_put

    async def apply_late(*arguments):
        await asyncio.sleep(3)
        return await apply_put(*arguments)

    kv.is_down = False
    monkeypatch.setattr(gateway_hooks, "apply_put", apply_late)
    leaver = Peer(gateway)
    leaver.send("SET a late")
    await asyncio.sleep(2)
    leaver.close()
    assert await peer("DEL a") == 1
    await asyncio.sleep(2)
    assert await peer("GET a") is None


async def test_a_write_that_is_given_up_while_an_earlier_one_is_settled_stays_in_doubt(
    kv: MemoryClient,
) -> None:
    kv.is_down, doubts = False, WritesInDoubt()
    doubts.add(kv, [b"a"])
    settling = asyncio.create_task(doubts.settle([b"a"]))
    await asyncio.sleep(0)
    doubts.add(kv, [b"a"])
    await settling
    assert doubts.by_partition
    await doubts.settle([b"a"])
    assert not doubts.by_partition
