"""Keyspace notifications across gateways. tests/redis/comparison checks each command's events."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from kvstore import HistoryGone, PermissionDenied
from kvstore.redis.notifications import channels
from kvstore.redis.server.gateway import GatewaySettings, RedisGateway
from tests.redis.memory import MemoryClient
from tests.redis.server.conftest import Peer

CONFIGURE = "CONFIG SET notify-keyspace-events"


async def listening(gateway: RedisGateway, pattern: str = "__keyevent@*") -> Peer:
    listener = Peer(gateway)
    await listener("PSUBSCRIBE", pattern)
    return listener


async def events(listener: Peer) -> list[bytes]:
    """Returns what has arrived on keyevent channels, such as "0 set a"."""
    return [
        b"%b %b" % (channel.removeprefix(b"__keyevent@").replace(b"__:", b" "), key)
        for _, _, channel, key in await listener.received()
    ]


async def test_notifications_are_off_and_free_by_default(
    gateway: RedisGateway, peer: Peer, kv: MemoryClient
) -> None:
    listener = await listening(gateway, "*")
    assert await peer("CONFIG GET notify-keyspace-events") == [b"notify-keyspace-events", b""]
    await peer("SET a 1 PX 10")
    assert gateway.shared.statistics.transactions == 0
    await peer("LPUSH b 1")
    kv.advance(1)
    assert await listener.received() == []
    assert list(kv.records) == [b"redis/0/b"]
    assert len(kv.watches) == 1


async def test_the_setting_holds_for_all_gateways_once_config_set_replies(
    peer: Peer, other_gateway: RedisGateway, kv: Any
) -> None:
    writer, listener = Peer(other_gateway), await listening(other_gateway)
    assert await peer(CONFIGURE, "EA") == "OK"
    await writer("SET a 1")
    async with RedisGateway(lambda _token: kv, GatewaySettings()) as started_later:
        assert await Peer(started_later).pipeline("SET b 1", "CONFIG GET notify*") == [
            "OK",
            [b"notify-keyspace-events", b"AE"],
        ]
    assert await peer(CONFIGURE, "") == "OK"
    await writer("SET c 1")
    assert await events(listener) == [b"0 set a", b"0 set b"]


async def test_a_wrong_flag_changes_no_setting(peer: Peer) -> None:
    reply = await peer("CONFIG SET slowlog-max-len 1 notify-keyspace-events KEq")
    assert "Invalid event class character" in reply
    assert await peer("CONFIG GET slowlog-max-len notify*") == [
        *(b"notify-keyspace-events", b"", b"slowlog-max-len", b"128")
    ]


async def test_each_subscriber_hears_of_an_expiry_once(
    gateway: RedisGateway, other_gateway: RedisGateway, peer: Peer, kv: MemoryClient
) -> None:
    early = await listening(other_gateway)
    await peer(CONFIGURE, "Ex")
    late = await listening(gateway)
    await peer("SET deleted 1 EX 5")
    assert gateway.shared.statistics.transactions == 0
    await peer.pipeline("DEL deleted", "PUBLISH news 1", "SELECT 12")
    await peer("SET", b"\xffkey", 1, "EX", 5)
    kv.write(b"redis/12/\xff\xffl-lease", b"", ttl=5)
    kv.advance(60)
    assert await events(early) == await events(late) == [b"12 expired \xffkey"]


async def test_expiries_are_watched_only_while_somebody_may_listen(
    gateway: RedisGateway, peer: Peer, kv: MemoryClient
) -> None:
    await peer(CONFIGURE, "Ex")
    listener = await listening(gateway, "news*")
    assert len(kv.watches) == 1
    await listener("PSUBSCRIBE _*")
    assert len(kv.watches) == 2
    await listener("PUNSUBSCRIBE _*")
    await asyncio.sleep(0.1)
    assert len(kv.watches) == 1


async def test_a_subscriber_that_may_have_missed_an_expiry_is_disconnected(
    gateway: RedisGateway, peer: Peer, kv: MemoryClient
) -> None:
    await peer(CONFIGURE, "Ex")
    listener, bystander = await listening(gateway), await listening(gateway, "news*")
    (watch,) = [each for each in kv.watches if each.covers(b"redis/0/a")]
    watch.changes.put_nowait(HistoryGone("the changes are gone"))
    await asyncio.sleep(0.1)
    assert (listener.is_closed, bystander.is_closed) == (True, False)


async def test_only_committed_writes_cause_events(
    gateway: RedisGateway, peer: Peer, kv: MemoryClient
) -> None:
    await peer("SET text a")
    await peer("RPUSH list a")
    await peer(CONFIGURE, "EA")
    listener = await listening(gateway)
    assert (await peer("LMOVE list text LEFT LEFT")).startswith("-WRONGTYPE")
    kv.failures.append(PermissionDenied("no"))
    assert (await peer("DEL text")).startswith("-NOPERM")
    assert await events(listener) == []


async def test_new_keys_and_misses_have_events(gateway: RedisGateway, peer: Peer) -> None:
    await peer(CONFIGURE, "Enml")
    listener = await listening(gateway)
    for request in ("GET a", "RPUSH a 1", "SET a 2", "MGET a b", "MOVE a 1", "SADD s 1"):
        await peer(request)
    await peer("SORT s STORE sorted")
    assert await events(listener) == [
        *(b"0 keymiss a", b"0 new a", b"0 rpush a", b"0 keymiss b", b"1 new a", b"0 new s"),
        *(b"0 new sorted", b"0 sortstore sorted"),
    ]


async def test_the_events_of_many_keys_take_few_writes(
    gateway: RedisGateway, peer: Peer, kv: MemoryClient
) -> None:
    await peer(CONFIGURE, "E$")
    listener, keys = await listening(gateway), [b"%0200d" % number for number in range(500)]
    await peer("MSET", *(word for key in keys for word in (key, 1)))
    assert await events(listener) == [b"0 set " + key for key in keys]
    assert sum(channels.EVENTS in key for key in kv.records) == 2


@pytest.mark.parametrize("garbage", [b"", b"\0\0\0\0\1", b"\0\0\0\0\0", b"\1\xff\xff\xff\xff"])
async def test_a_malformed_event_is_ignored(
    gateway: RedisGateway, peer: Peer, garbage: bytes
) -> None:
    listener = await listening(gateway, "*")
    await peer("PUBLISH", channels.EVENTS, garbage)
    await peer("PUBLISH news 1")
    assert await listener.received() == [[b"pmessage", b"*", b"news", b"1"]]
