"""Sharing a transaction, or a gateway, changes no command's result, order or deadline."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any
from unittest.mock import AsyncMock

import pytest

from kvstore import (
    OutcomeUnknown,
    PermissionDenied,
    ResourceExhausted,
    SnapshotExpired,
    Unavailable,
)
from kvstore.gateways.redis.core import buffer, recent
from kvstore.gateways.redis.server.gateway import RedisGateway
from kvstore.gateways.redis.streams import delivery
from kvstore.gateways.redis.tree import budget, pages
from kvstore.gateways.redis.tree.layout import RESERVED
from tests.redis.memory import MemoryTransaction
from tests.redis.server.conftest import Peer
from tests.redis.server.test_waiting import blocked


def now_s() -> float:
    return asyncio.get_running_loop().time()


@asynccontextmanager
async def repeating(action: Callable[[], Awaitable[Any]], pause_s: float) -> AsyncIterator[None]:
    async def repeat() -> None:
        while True:
            await action()
            await asyncio.sleep(pause_s)

    task = asyncio.create_task(repeat())
    try:
        yield
    finally:
        task.cancel()


def change_before_each_commit(kv: Any, monkeypatch: pytest.MonkeyPatch, key: bytes) -> None:
    commit = MemoryTransaction.commit

    async def change_and_commit(txn: MemoryTransaction, **options: Any) -> None:
        kv.write(key, b"%d" % kv.revision)
        await commit(txn, **options)

    monkeypatch.setattr(MemoryTransaction, "commit", change_and_commit)


# --- deadlines and conflicts


async def test_the_commands_of_clients_that_have_left_end_within_two_timeouts(
    gateway: RedisGateway, peer: Peer, kv: Any
) -> None:
    async def unavailable(*_keys: Any, **_options: Any) -> None:
        await asyncio.sleep(5)
        raise Unavailable("no leader")

    await peer("PING")
    kv.get_many_records = unavailable
    for leaver in [Peer(gateway) for _ in range(6)]:
        for request in ("MULTI", *["RPUSH jobs a"] * 200, "EXEC"):
            leaver.send(request)
        leaver.close()
    await asyncio.sleep(2 * 5.5)
    assert len(gateway.shared.sessions) == 1


async def test_a_command_that_keeps_conflicting_holds_up_no_command_on_its_other_keys(
    gateway: RedisGateway, peer: Peer, kv: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    await peer("PING")
    change_before_each_commit(kv, monkeypatch, b"redis/0/hot")
    began_s = now_s()
    unlucky = asyncio.create_task(Peer(gateway).pipeline("MULTI", "GET hot", "INCR a", "EXEC"))
    await asyncio.sleep(0)
    assert [await peer("INCR a") for _ in range(3)] == [1, 2, 3]
    assert now_s() - began_s < 0.1
    await asyncio.sleep(20)
    assert not unlucky.done()
    monkeypatch.undo()
    assert (await unlucky)[-1][1] == 4


async def test_a_partition_without_a_leader_delays_only_the_commands_that_need_it(
    gateway: RedisGateway, peer: Peer, kv: Any
) -> None:
    read = kv.get_many_records

    async def read_or_time_out(keys: Any, **options: Any) -> Any:
        if b"redis/0/away" in keys:
            await asyncio.sleep(options.get("timeout_s", 5))
            raise Unavailable("no leader")
        return await read(keys)

    await peer("PING")
    kv.get_many_records = read_or_time_out
    peer.send("RENAME a away")
    assert [await Peer(gateway)("INCR a") for _ in range(3)] == [1, 2, 3]
    assert await peer.received() == []
    kv.get_many_records = read
    assert await peer.reply() == "OK"


@pytest.mark.parametrize("keys", [2, 5000])
async def test_a_read_ends_beside_a_busy_writer(
    peer: Peer, kv: Any, monkeypatch: pytest.MonkeyPatch, keys: int
) -> None:
    change_before_each_commit(kv, monkeypatch, b"redis/0/1")
    assert len(await peer("MGET", *range(keys))) == keys
    assert kv.snapshots == 1


@pytest.mark.parametrize("problem", [SnapshotExpired("restarted"), Unavailable("no answer")])
async def test_a_read_begins_again_when_its_snapshot_is_lost(
    peer: Peer, kv: Any, problem: Exception
) -> None:
    def lost_snapshot(**_options: Any) -> Any:
        del kv.snapshot
        snapshot = kv.snapshot()
        snapshot.get_many = AsyncMock(side_effect=problem)
        return snapshot

    kv.snapshot = lost_snapshot
    assert (await peer("MGET", *range(5000)), kv.snapshots) == ([None] * 5000, 2)


async def test_a_read_of_pages_ends_beside_a_busy_writer(
    peer: Peer, other_gateway: RedisGateway, kv: Any
) -> None:
    writer = Peer(other_gateway)
    await writer("RPUSH list", *[b"%04d" % number * 500 for number in range(500)])
    async with repeating(lambda: writer("LSET list -1", kv.revision), 0):
        assert len(await peer("LRANGE list 0 -1")) == 500


async def test_transactions_that_publish_on_one_channel_share_a_commit(
    gateway: RedisGateway, kv: Any
) -> None:
    requests = [("MULTI", f"SET {n} 1", "PUBLISH news text", "EXEC") for n in range(20)]
    await asyncio.gather(*(Peer(gateway).pipeline(*each) for each in requests))
    assert kv.commits <= 2


# --- blocked clients


async def test_a_blocked_client_is_served_in_the_transaction_of_the_push(
    gateway: RedisGateway, peer: Peer, kv: Any
) -> None:
    early = await blocked(gateway, "BLPOP jobs 0")
    replies = await asyncio.gather(peer("RPUSH jobs a"), Peer(gateway)("BLPOP jobs 0.1"))
    assert (replies, await early.reply(), kv.commits) == ([1, None], [b"jobs", b"a"], 1)


async def test_a_later_command_does_not_take_what_another_gateway_has_pushed(
    gateway: RedisGateway, other_gateway: RedisGateway, peer: Peer, kv: Any
) -> None:
    early = await blocked(gateway, "BLPOP jobs 0")
    delayed = kv.watches.pop()
    await Peer(other_gateway)("RPUSH jobs a")
    assert (await peer("LPOP jobs"), await early.reply()) == (None, [b"jobs", b"a"])
    kv.watches.append(delayed)


@pytest.mark.parametrize(
    ("request_", "push"),
    [
        ("BLPOP a b 0", "RPUSH b x"),
        ("BZPOPMIN a b 0", "ZADD b 1 x"),
        ("XREAD BLOCK 0 STREAMS a b $ $", "XADD b 1 x x"),
    ],
)
async def test_a_key_of_another_type_does_not_hide_the_next_key(
    gateway: RedisGateway, peer: Peer, request_: str, push: str
) -> None:
    waiter = await blocked(gateway, request_)
    await peer("SET a text")
    await peer(push)
    assert "b'x'" in str(await waiter.reply())


async def test_a_blocked_client_that_is_refused_fails_neither_the_push_nor_the_next_client(
    gateway: RedisGateway, peer: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    put = MemoryTransaction.put

    def put_unless_forbidden(txn: Any, key: bytes, *rest: Any, **options: Any) -> None:
        if b"forbidden" in key:
            raise PermissionDenied("not covered")
        put(txn, key, *rest, **options)

    monkeypatch.setattr(MemoryTransaction, "put", put_unless_forbidden)
    refused = await blocked(gateway, "BRPOPLPUSH jobs forbidden 0")
    following = await blocked(gateway, "BLPOP jobs 0")
    assert await peer("RPUSH jobs a b") == 2
    assert await refused.reply() == "-NOPERM not covered"
    assert await following.reply() == [b"jobs", b"a"]


async def test_a_blocked_client_learns_that_its_pop_may_have_happened(
    gateway: RedisGateway, peer: Peer, kv: Any
) -> None:
    waiter = await blocked(gateway, "BLPOP jobs 0")
    kv.failures = [OutcomeUnknown("late")]
    assert [(await peer("RPUSH jobs a"))[:8], (await waiter.reply())[:8]] == ["-UNKNOWN"] * 2


async def test_a_client_that_blocks_and_pops_in_one_transaction_learns_that_too(
    gateway: RedisGateway, peer: Peer, kv: Any
) -> None:
    await peer("PING")
    kv.failures = [OutcomeUnknown("late")]
    replies = await asyncio.gather(Peer(gateway)("BLPOP jobs 0"), Peer(gateway)("RPUSH jobs a"))
    assert [each[:8] for each in replies] == ["-UNKNOWN"] * 2


async def test_a_write_to_a_stream_does_not_run_every_idle_consumer(
    gateway: RedisGateway, peer: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    await peer.pipeline("XGROUP CREATE s big $ MKSTREAM", "XGROUP CREATE s small $")
    consumers = [
        await blocked(gateway, f"XREADGROUP GROUP {group} {number} BLOCK 0 STREAMS s >")
        for number, group in enumerate(["big"] * 50 + ["small"])
    ]
    runs = AsyncMock(side_effect=delivery.load_group)
    monkeypatch.setattr(delivery, "load_group", runs)
    await peer.pipeline("XADD s 1 n 1", "XACK s big 1", "XADD s 2 n 2")
    assert [number for number, each in enumerate(consumers) if await each.received()] == [0, 1, 50]
    assert runs.call_count < 15


@pytest.mark.parametrize(
    ("is_pipelined", "is_same_gateway"), [(True, True), (True, False), (False, True)]
)
async def test_repeated_xread_misses_no_entry(
    gateway: RedisGateway,
    other_gateway: RedisGateway,
    peer: Peer,
    kv: Any,
    is_pipelined: bool,
    is_same_gateway: bool,
) -> None:
    writer, request = (
        Peer(gateway if is_same_gateway else other_gateway),
        "XREAD BLOCK 20 STREAMS s $",
    )

    async def read() -> list[Any]:
        if is_pipelined:
            return await peer.pipeline(*[request] * 400)
        return [await peer(request) for _ in range(400)]

    reading, added = asyncio.create_task(read()), []
    for steps in range(100):
        await asyncio.sleep(0.03 + steps * kv.latency_s / 4)
        added.append(await writer("XADD s * n 1"))
    replies = filter(None, await reading)
    assert [entry for reply in replies for _, entries in reply for entry, _ in entries] == added


async def test_xread_gets_no_entry_that_was_acknowledged_before_it(
    gateway: RedisGateway, peer: Peer
) -> None:
    writer = Peer(gateway)
    assert await peer("XREAD BLOCK 20 STREAMS s $") is None
    await writer("XADD s 1 n 1")
    writer.send("XLEN s")
    assert await peer("XREAD BLOCK 20 STREAMS s $") is None


# --- remembered values


async def test_a_write_does_not_read_what_the_gateway_remembers(peer: Peer, kv: Any) -> None:
    await peer.pipeline("INCR a", "RPUSH jobs a")
    kv.get_many_records = None
    assert await peer.pipeline("INCR a", "RPUSH jobs b", "EXPIRE a 10") == [2, 2, 1]


@pytest.mark.parametrize(
    ("request_", "reply"),
    [
        ("APPEND a x", 6),
        ("SETNX gone 1", 1),
        ("SETNX new 1", 0),
        ("DEL new", 1),
        ("LPUSH gone x", 1),
        ("MSETNX gone 1 empty 1", 1),
        ("EXPIRE empty 10", 0),
        ("PERSIST same", 1),
        ("BLPOP new 1", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
    ],
)
async def test_no_reply_comes_from_an_outdated_remembered_value(
    peer: Peer, kv: Any, request_: str, reply: Any
) -> None:
    await peer("MSET a 1 gone 1 same 1 empty", b"")
    await peer("DEL new")
    for name, value in [(b"a", b"other"), (b"gone", None), (b"empty", None), (b"new", b"1")]:
        kv.write(b"redis/0/" + name, value)
    kv.write(b"redis/0/same", b"1", 100)
    assert await peer(request_) == reply


async def test_a_page_that_changes_and_changes_back_is_not_reported_as_damaged(
    peer: Peer, other_gateway: RedisGateway, kv: Any
) -> None:
    writer, read = Peer(other_gateway), kv.get_many

    async def read_during_a_change(keys: Any, **_options: Any) -> Any:
        kv.get_many = read
        await writer("LSET list 7 changed")
        found = await read(keys)
        await writer("LSET list 7", b"x" * 100)
        return found

    await writer("RPUSH list", *[b"x" * 100] * 500)
    await peer("LLEN list")
    kv.get_many = read_during_a_change
    assert await peer("LSET list 8 mine") == "OK"


async def test_in_an_outage_only_the_first_write_skips_its_read(
    gateway: RedisGateway, peer: Peer, kv: Any
) -> None:
    await peer("MSET a 1 b 1")
    kv.failures = [OutcomeUnknown("late")] * 2
    kv.get_many_records = AsyncMock(side_effect=Unavailable("no leader"))
    assert (await peer("INCR a")).startswith("-UNKNOWN")
    (other := Peer(gateway)).send("INCR b")
    assert (await other.received(), len(kv.failures)) == ([], 1)


async def test_gateways_that_alternate_on_keys_stop_predicting(
    gateway: RedisGateway, other_gateway: RedisGateway
) -> None:
    peers = [Peer(gateway), Peer(other_gateway)]
    assert [await peers[n % 2]("INCR a") for n in range(200)] == list(range(1, 201))
    assert gateway.shared.statistics.conflicts < 10


async def test_a_flush_leaves_no_outdated_predictions(gateway: RedisGateway, peer: Peer) -> None:
    await peer("MSET a 1 b 1")
    await peer("FLUSHDB")
    assert [await peer("INCR", key) for key in "ab"] == [1, 1]
    assert gateway.shared.statistics.conflicts == 0


# --- limits and space


async def test_overwritten_pages_and_values_do_not_count_against_the_limit(
    peer: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(budget, "PAGE_BYTES_MAX", 8 << 20)
    elements = [f"{number:0100}" for number in range(6000)]
    await peer.pipeline("MULTI", *(f"RPUSH list {each}" for each in elements), "EXEC")
    assert await peer("LRANGE list 0 -1") == [each.encode() for each in elements]


async def test_too_many_keys_are_refused_with_the_limit(
    peer: Peer, kv: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(buffer, "WRITTEN_KEYS_MAX", 10)
    reply = await peer("MSET", *range(22))
    assert (reply[:4], "the limit of 10;" in reply, kv.records) == ("-ERR", True, {})


@pytest.mark.parametrize("command", ["MGET", "DEL"])
async def test_too_large_values_are_refused_before_all_are_in_memory(
    peer: Peer, kv: Any, command: str
) -> None:
    value = b"x" * (1 << 20)
    for number in range(5000):
        kv.write(b"redis/0/%d" % number, value)
    reply = await peer(command, *range(5000))
    assert (reply[:4], "more than 1024 MiB;" in reply, len(kv.records)) == ("-ERR", True, 5000)


async def test_scan_works_although_a_full_disk_cannot_store_its_cursor(peer: Peer, kv: Any) -> None:
    await peer("MSET", *range(300))
    kv.failures = [ResourceExhausted("short of space")]
    cursor, first = await peer("SCAN 0")
    assert len(first + (await peer("SCAN", cursor))[1]) == 150


def page_count(kv: Any) -> int:
    return sum(RESERVED in key for key in kv.records)


async def test_a_copy_succeeds_beside_a_writer_and_leaves_no_garbage(
    peer: Peer, other_gateway: RedisGateway, kv: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pages, "COMMIT_PAGES_MAX", 16)
    writer = Peer(other_gateway)
    await writer("RPUSH list", *[b"x" * 2000] * 400)
    before = page_count(kv)
    async with repeating(lambda: writer("LSET list 7", b"%02000d" % kv.revision), 0.02):
        assert await peer("COPY list copy") == 1
    await asyncio.sleep(10)
    assert page_count(kv) == 2 * before
    monkeypatch.setattr(peer.protocol._session.user.store.page_cache, "get", lambda *_: None)
    assert (await peer("LRANGE copy 0 -1"))[8:] == [b"x" * 2000] * 392


async def test_a_failed_copy_leaves_no_pages(
    peer: Peer, kv: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(_txn: Any, **_options: Any) -> None:
        raise PermissionDenied("not covered")

    monkeypatch.setattr(pages, "COMMIT_PAGES_MAX", 16)
    await peer("RPUSH list", *[b"x" * 2000] * 400)
    before = page_count(kv)
    with monkeypatch.context() as patch:
        patch.setattr(MemoryTransaction, "commit", refuse)
        assert await peer("COPY list copy") == "-NOPERM not covered"
    await asyncio.sleep(10)
    assert page_count(kv) == before


async def test_a_retry_does_not_rely_on_a_lease_that_was_refused(
    gateway: RedisGateway, peer: Peer, kv: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pages, "COMMIT_PAGES_MAX", 16)
    monkeypatch.setattr(recent.RecentValues, "is_trusted", False)
    await peer("RPUSH list", *[b"x" * 2000] * 400)
    kv.failures = [ResourceExhausted("the queue is full")]
    replies = await asyncio.gather(Peer(gateway)("COPY list copy"), Peer(gateway)("LLEN list"))
    assert replies == [1, 400]


async def test_a_slow_pipeline_commits_in_parts_without_running_twice(
    gateway: RedisGateway, peer: Peer, kv: Any
) -> None:
    await peer.pipeline(*(f"SET {number} 1 EX 1000" for number in range(100)))
    kv.latency_s, before = 0.02, gateway.shared.statistics.transactions
    assert await peer.pipeline(*(f"PERSIST {number}" for number in range(100))) == [1] * 100
    assert 2 <= gateway.shared.statistics.transactions - before <= 8
