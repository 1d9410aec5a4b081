"""Blocking commands and pub/sub."""

import asyncio
from typing import Any

import pytest

from kvstore import HistoryGone, PermissionDenied, Unavailable
from kvstore.gateways.redis.server import execution
from kvstore.gateways.redis.server.gateway import RedisGateway
from kvstore.gateways.redis.server.limits import SUBSCRIBER_BYTES_MAX
from tests.redis.server.conftest import Peer


async def blocked(gateway: RedisGateway, request: str) -> Peer:
    peer = Peer(gateway)
    peer.send(request)
    assert await peer.received() == []
    return peer


async def test_a_push_at_another_gateway_wakes_a_waiter(
    peer: Peer, other_gateway: RedisGateway, kv: Any
) -> None:
    waiter = await blocked(other_gateway, "BLPOP other jobs 0")
    await peer("RPUSH jobs a")
    assert await waiter.received() == [[b"jobs", b"a"]]
    assert not kv.watches


async def test_a_push_while_the_watch_begins_is_not_missed(peer: Peer, kv: Any) -> None:
    await peer("RPUSH model a")
    for steps in range(8):
        peer.send("BLPOP jobs 0")
        await asyncio.sleep(steps * kv.latency_s / 2)
        kv.write(b"redis/0/jobs", kv.records[b"redis/0/model"].value)
        assert await peer.received() == [[b"jobs", b"a"]]


async def test_waiters_are_served_in_order_and_before_later_commands(
    gateway: RedisGateway, peer: Peer
) -> None:
    waiters = [await blocked(gateway, "BLPOP jobs 0") for _ in range(3)]
    assert b"blocked_clients:3" in await peer("INFO clients")
    assert await peer("RPUSH jobs a b") == 2
    assert await peer("LPOP jobs") is None
    served = [await each.received() for each in waiters]
    assert served == [[[b"jobs", b"a"]], [[b"jobs", b"b"]], []]


async def test_a_waiter_that_has_just_arrived_overtakes_nobody(
    gateway: RedisGateway, peer: Peer, kv: Any
) -> None:
    for steps in range(16):
        first, second = await blocked(gateway, "BLPOP jobs 0"), Peer(gateway)
        second.send("BLPOP jobs 0")
        await asyncio.sleep(steps * kv.latency_s / 4)
        await peer("RPUSH jobs a")
        assert (await first.received(), await second.received()) == ([[b"jobs", b"a"]], []), steps
        second.close()


async def test_a_waiter_that_must_let_an_earlier_command_go_first_is_served_afterwards(
    gateway: RedisGateway, peer: Peer, kv: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(execution, "_ARRIVALS", iter((1, 3, 2)))  # as after an outage
    await peer("RPUSH model a")
    await blocked(gateway, "BLMOVE jobs taken LEFT RIGHT 0")
    last = await blocked(gateway, "BLPOP taken 0")
    monkeypatch.setattr(kv, "_report", lambda *_change: None)  # the watches lag behind
    kv.write(b"redis/0/jobs", kv.records[b"redis/0/model"].value)
    await blocked(gateway, "BLPOP jobs 0")
    assert await last.received() == [[b"taken", b"a"]]


async def test_a_blocking_command_times_out_and_the_pipeline_continues(peer: Peer) -> None:
    assert await peer.pipeline("BLPOP jobs 5", "PING") == [None, "PONG"]
    assert 5 <= asyncio.get_running_loop().time() < 6


async def test_a_timeout_does_not_lose_the_element_that_is_being_popped(
    gateway: RedisGateway, peer: Peer, kv: Any
) -> None:
    for steps in range(16):
        waiter = await blocked(gateway, "BLPOP jobs 2")
        await asyncio.sleep(1 - steps * kv.latency_s / 2)
        await peer("RPUSH jobs a")
        assert [await waiter.reply(), await peer("LPOP jobs")].count(None) == 1


async def test_a_disconnected_waiter_pops_nothing(gateway: RedisGateway, peer: Peer) -> None:
    (await blocked(gateway, "BLPOP jobs 0")).close()
    await peer("RPUSH jobs a")
    assert await peer("LLEN jobs") == 1


@pytest.mark.parametrize("is_same_gateway", [True, False])
async def test_a_client_that_disconnects_before_it_has_blocked_pops_nothing(
    gateway: RedisGateway, peer: Peer, kv: Any, is_same_gateway: bool
) -> None:
    await peer("RPUSH model a")
    kv.latency_s, impatient = 0.5, Peer(gateway)
    impatient.send("BLPOP jobs 0")
    await asyncio.sleep(0.2)
    impatient.close()
    if is_same_gateway:
        await peer("RPUSH jobs a")
    else:
        kv.write(b"redis/0/jobs", kv.records[b"redis/0/model"].value)
    assert await peer("LLEN jobs") == 1


async def test_a_client_that_ends_its_input_at_once_still_gets_an_element(peer: Peer) -> None:
    await peer("RPUSH jobs a")
    peer.send("BLPOP jobs 0")
    await asyncio.sleep(0)
    peer.protocol.eof_received()
    assert await peer.reply() == [b"jobs", b"a"]


async def test_a_waiter_stays_blocked_through_a_key_of_another_type_and_an_outage(
    gateway: RedisGateway, peer: Peer, kv: Any
) -> None:
    waiter = await blocked(gateway, "BLPOP jobs 0")
    await peer("SET jobs text")
    assert await waiter.received() == []
    await peer.pipeline("DEL jobs", "RPUSH jobs a")
    kv.failures = [Unavailable("no leader")] * 2
    assert await waiter.received() == [[b"jobs", b"a"]]


async def test_a_wait_ends_when_its_watch_is_refused(gateway: RedisGateway, kv: Any) -> None:
    waiter = await blocked(gateway, "BLPOP jobs 0")
    kv.watches[0].changes.put_nowait(HistoryGone("behind"))
    assert await waiter.received() == []
    kv.watches[0].changes.put_nowait(PermissionDenied("revoked"))
    assert await waiter.received() == ["-NOPERM revoked"]


async def test_a_client_can_be_unblocked(gateway: RedisGateway, peer: Peer) -> None:
    waiter = Peer(gateway)
    number = await waiter("CLIENT ID")
    waiter.send("BLPOP jobs 0")
    assert await waiter.received() == []
    assert await peer(f"CLIENT UNBLOCK {number} ERROR") == 1
    assert (await waiter.reply()).startswith("-UNBLOCKED")


async def test_messages_reach_all_gateways_in_order(
    gateway: RedisGateway, other_gateway: RedisGateway, peer: Peer
) -> None:
    near, far = Peer(gateway), Peer(other_gateway)
    assert await near("SUBSCRIBE news") == [b"subscribe", b"news", 1]
    await far("PSUBSCRIBE n*")
    assert await peer.pipeline("PUBLISH news 1", "PUBLISH nb 2", "PUBLISH news 3") == [2, 1, 2]
    assert await near.received() == [[b"message", b"news", b"1"], [b"message", b"news", b"3"]]
    assert [each[3] for each in await far.received()] == [b"1", b"2", b"3"]


async def test_a_message_is_published_only_if_its_transaction_commits(
    gateway: RedisGateway, peer: Peer
) -> None:
    subscriber = Peer(gateway)
    await subscriber("SUBSCRIBE news")
    await peer.pipeline("WATCH a", "SET a 1", "MULTI", "PUBLISH news aborted", "EXEC")
    await peer.pipeline("MULTI", "PUBLISH news committed", "EXEC")
    assert await subscriber.received() == [[b"message", b"news", b"committed"]]


async def test_a_subscriber_gets_no_message_from_before_it_subscribed(
    gateway: RedisGateway, peer: Peer, kv: Any
) -> None:
    await Peer(gateway)("SUBSCRIBE other")
    watch = kv.watches.pop()
    async with kv.watch(prefix=b"") as delayed:
        await peer("PUBLISH news early")
        await peer("SUBSCRIBE news")
        watch.changes.put_nowait(delayed.changes.get_nowait())
    kv.watches.append(watch)
    assert await peer.received() == []


async def test_only_resp3_may_send_commands_while_subscribed(peer: Peer, kv: Any) -> None:
    await peer("SUBSCRIBE news")
    assert (await peer("GET a")).startswith("-ERR Can't execute 'get': only (P|S)SUBSCRIBE")
    assert await peer("PING") == [b"pong", b""]
    assert await peer("UNSUBSCRIBE") == [b"unsubscribe", b"news", 0]
    await peer.pipeline("HELLO 3", "SUBSCRIBE news")
    assert await peer.pipeline("GET a", "PING", "QUIT") == [None, "PONG", "OK"]
    await peer.received()
    assert not kv.watches


async def test_a_subscriber_that_could_miss_messages_is_disconnected(
    gateway: RedisGateway, peer: Peer, kv: Any
) -> None:
    slow, healthy = Peer(gateway), Peer(gateway)
    for each in (slow, healthy):
        await each("SUBSCRIBE news")
    slow.unread_bytes = SUBSCRIBER_BYTES_MAX + 1
    await peer("PUBLISH news 1")
    assert (len(await healthy.received()), slow.is_closed) == (1, True)
    kv.watches[0].changes.put_nowait(HistoryGone("behind"))
    await healthy.received()
    assert healthy.is_closed
    assert await peer("SUBSCRIBE news") == [b"subscribe", b"news", 1]
