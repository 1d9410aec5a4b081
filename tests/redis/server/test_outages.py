"""What clients see while the cluster has no majority."""

from __future__ import annotations

import asyncio

import pytest

from kvstore import TransactionConflict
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


@pytest.mark.parametrize(("command", "reply"), [*POPS, READ])
async def test_a_blocking_command_waits_until_its_timeout_or_the_end_of_the_outage(
    peer: Peer, kv: MemoryClient, command: str, reply: object
) -> None:
    clock = asyncio.get_running_loop().time
    began_s = clock()
    assert await peer(command.format(s=20)) is None
    assert clock() - began_s == pytest.approx(20, abs=0.1)
    peer.send(command.format(s=90))
    await asyncio.sleep(60)
    kv.is_down = False
    assert await peer.reply() == reply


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


@pytest.mark.parametrize(
    "commands",
    [
        ["GET a"],
        ["LPOP list"],
        ["MULTI", "BLPOP list 0", "INCR a", "EXEC"],
        ["XREAD BLOCK 0 STREAMS log $"],
        ["XREAD STREAMS log 0"],
        ["XREADGROUP GROUP g c BLOCK 0 STREAMS log 0"],
    ],
)
async def test_other_commands_get_the_reply_of_a_restarting_redis(
    peer: Peer, commands: list[str]
) -> None:
    assert (await peer.pipeline(*commands))[-1] == "-LOADING TRYAGAIN no majority"


async def test_a_pipeline_gets_no_reply_that_makes_libraries_resend_it(peer: Peer) -> None:
    replies = await peer.pipeline("INCR a", "SELECT 1", "INCR a")
    assert replies == ["-TRYAGAIN no majority", "OK", "-TRYAGAIN no majority"]


@pytest.mark.parametrize(
    ("command", "start"), [("BLMOVE list other LEFT LEFT 0", "b'b'"), ("LPOP list", "-LOADING")]
)
async def test_a_single_conflict_at_the_end_of_an_outage_counts_as_part_of_the_outage(
    peer: Peer, kv: MemoryClient, monkeypatch: pytest.MonkeyPatch, command: str, start: str
) -> None:
    async def conflict_late(_txn: MemoryTransaction, **_options: object) -> None:
        monkeypatch.undo()
        await asyncio.sleep(9)
        raise TransactionConflict("the key has changed")

    kv.is_down = False
    assert await peer("LPOP list") == b"a"
    await asyncio.sleep(2)
    monkeypatch.setattr(MemoryTransaction, "commit", conflict_late)
    assert str(await peer(command)).startswith(start)


async def test_the_delayed_end_of_a_pipeline_does_not_make_libraries_resend_it(
    peer: Peer, kv: MemoryClient
) -> None:
    kv.is_down = False
    assert await peer.pipeline("INCR a", "INCR a") == [1, 2]
    kv.is_down = True
    assert await peer("GET a") == "-TRYAGAIN no majority"
    assert await peer("GET a") == "-LOADING TRYAGAIN no majority"


async def test_a_command_right_after_a_write_may_be_the_rest_of_a_pipeline(
    peer: Peer, kv: MemoryClient
) -> None:
    kv.is_down = False
    assert await peer("INCR a") == 1
    kv.is_down = True
    assert await peer("GET a") == "-TRYAGAIN no majority"
    await asyncio.sleep(2)
    assert await peer("GET a") == "-LOADING TRYAGAIN no majority"
