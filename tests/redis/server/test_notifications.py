"""Keyspace notifications across gateways. tests/redis/comparison checks each command's events."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from typing import Any

import pytest
from structlog.testing import capture_logs

from kvstore import HistoryGone, PermissionDenied, ReadOnly
from kvstore.client.rights import OwnRights
from kvstore.codec.key_ranges import KeyRangeSet
from kvstore.gateways.redis.core.layout import KeyLayout
from kvstore.gateways.redis.notifications import channels, setting
from kvstore.gateways.redis.notifications.channels import GATEWAY_STATE
from kvstore.gateways.redis.server.gateway import GatewaySettings, RedisGateway
from tests.redis.memory import MemoryClient
from tests.redis.server.conftest import Peer

CONFIGURE = "CONFIG SET notify-keyspace-events"


class RestrictedClient:
    """A user's client of `kv`. Checks gets, puts and deletes."""

    def __init__(self, kv: MemoryClient, read: tuple[bytes, ...], write: tuple[bytes, ...]) -> None:
        self.kv, self.readable, self.writable = kv, read, write
        self.refusals, self.are_rights_known = 0, True

    def __getattr__(self, name: str) -> Any:
        return getattr(self.kv, name)

    def _check(self, keys: Iterable[bytes], prefixes: tuple[bytes, ...]) -> None:
        if not all(key.startswith(prefixes) for key in keys):
            self.refusals += 1
            raise PermissionDenied("not covered")

    async def get(self, key: bytes, **_options: Any) -> bytes | None:
        return (await self.get_many([key])).get(key)

    async def get_many(self, keys: list[bytes], **_options: Any) -> dict[bytes, bytes]:
        self._check(keys, self.readable)
        return await self.kv.get_many(keys)

    async def put(self, key: bytes, value: bytes, **options: Any) -> int:
        self._check([key], self.writable)
        return await self.kv.put(key, value, **options)

    async def delete(self, key: bytes) -> bool:
        self._check([key], self.writable)
        return await self.kv.delete(key)

    async def _own_rights(self, _timeout_s: float | None = None) -> OwnRights:
        reads, writes = map(KeyRangeSet.of_prefixes, (self.readable, self.writable))
        return OwnRights(reads, writes, is_admin=False, is_known=self.are_rights_known)


@asynccontextmanager
async def logged_in(client: Any) -> AsyncIterator[Peer]:
    """Yields a connection to a new gateway, whose token has the rights of `client`."""
    async with RedisGateway(lambda token: client if token else client.kv, GatewaySettings()) as new:
        peer = Peer(new)
        assert await peer("AUTH kvstore_token") == "OK"
        yield peer


async def listening(gateway: RedisGateway, pattern: str = "__keyevent@*") -> Peer:
    listener = Peer(gateway)
    await listener("PSUBSCRIBE", pattern)
    return listener


def watches_expiries(kv: MemoryClient) -> bool:
    return any(watch.covers(b"redis/0/a") for watch in kv.watches)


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
    assert [key for key in kv.records if GATEWAY_STATE not in key] == [b"redis/0/b"]
    assert not watches_expiries(kv)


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
    assert watches_expiries(kv)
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


@pytest.mark.parametrize("has_login", [False, True])
async def test_a_miss_is_served_without_its_event_while_all_keys_are_read_only(
    peer: Peer, kv: MemoryClient, has_login: bool
) -> None:
    await peer(CONFIGURE, "Em$")
    kv.failures = [ReadOnly("a standby")] * 10_000
    await asyncio.sleep(60)  # the gateway checks again whether it may publish
    async with logged_in(RestrictedClient(kv, (b"redis/",), (b"redis/",))) as user:
        assert await (user if has_login else peer)("GET a") is None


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
    gateway: RedisGateway, peer: Peer, kv: MemoryClient, garbage: bytes
) -> None:
    listener = await listening(gateway, "*")
    kv.write(b"redis/{channels}/" + channels.EVENTS, garbage)
    await peer("PUBLISH news 1")
    assert await listener.received() == [[b"pmessage", b"*", b"news", b"1"]]


async def test_users_get_the_shared_events_until_the_setting_changes(kv: Any) -> None:
    def publish_without_login(key: bytes) -> None:
        event = channels.KeyspaceEvent(b"E$", 0, b"set", [key])
        kv.write(b"redis/{channels}/" + channels.EVENTS + key, event.encode())

    kv.write(b"redis/{channels}/" + channels.SETTING, b"$E")
    clients = {None: MemoryClient(), "kvstore_token": kv}
    async with RedisGateway(clients.__getitem__, GatewaySettings()) as gateway:
        writer, listener = Peer(gateway), Peer(gateway)
        await listener.pipeline("AUTH kvstore_token", "PSUBSCRIBE __keyevent@*")
        await writer.pipeline("AUTH kvstore_token", "SET new 1")
        publish_without_login(b"old")
        assert await writer(CONFIGURE, "E$") == "OK"
        publish_without_login(b"confirmed")
        assert await writer(CONFIGURE, "EA") == "OK"
        publish_without_login(b"forged")
        assert await events(listener) == [b"0 set new", b"0 set old", b"0 set confirmed"]


@pytest.mark.parametrize("channel", [b"__keyevent@99__:del", b"__keyspace@01__:k", b"__keyevent@"])
async def test_users_cannot_forge_events_of_a_database_that_does_not_exist(
    gateway: RedisGateway, peer: Peer, kv: MemoryClient, channel: bytes
) -> None:
    client = RestrictedClient(kv, read=(b"redis/",), write=(b"redis/",))
    async with logged_in(client) as user, logged_in(client) as listener:
        await listener("PSUBSCRIBE __key*")
        anonymous_listener = await listening(gateway, "__key*")
        assert "must name a database" in await user("PUBLISH", channel, "k")
        assert await peer("PUBLISH", channel, "k") == 1
        assert len(await anonymous_listener.received()) == 1
        assert await listener.received() == []


async def test_an_event_that_is_stored_in_one_database_cannot_name_another(
    kv: MemoryClient,
) -> None:
    async with logged_in(RestrictedClient(kv, read=(b"redis/",), write=(b"redis/",))) as listener:
        await listener.pipeline(f"{CONFIGURE} E$", "PSUBSCRIBE __keyevent@*")
        for database, key in ((1, b"forged"), (0, b"genuine")):
            event = channels.KeyspaceEvent(b"E$", 0, b"set", [key])
            kv.write(KeyLayout().private_channel(database, channels.EVENTS), event.encode())
        assert await events(listener) == [b"0 set genuine"]


async def test_events_and_messages_arrive_in_the_order_of_their_commits(kv: MemoryClient) -> None:
    async with logged_in(RestrictedClient(kv, read=(b"redis/",), write=(b"redis/",))) as listener:
        await listener.pipeline(f"{CONFIGURE} E$", "PSUBSCRIBE *")
        layout = KeyLayout()
        for name in (b"a", b"b"):
            event = channels.KeyspaceEvent(b"E$", 0, b"set", [name])
            kv.write(layout.private_channel(0, channels.EVENTS), event.encode())
            kv.write(layout.channel(b"news"), b"after " + name)
        heard = [message for *_, message in await listener.received()]
        assert heard == [b"a", b"after a", b"b", b"after b"]


async def test_the_gateway_tries_nothing_forbidden_and_grants_reach_subscribers(
    peer: Peer, kv: MemoryClient
) -> None:
    await peer.pipeline(f"{CONFIGURE} E$", "SELECT 2")
    client = RestrictedClient(kv, read=(b"redis/1/", b"redis/{channels}/"), write=())
    async with logged_in(client) as listener:
        await listener("PSUBSCRIBE __keyevent@*")
        for client.are_rights_known in (False, True):  # at first, no node says what they are
            await asyncio.sleep(5 * setting.POLL_S)
        assert client.refusals == 0

        client.readable += (b"redis/2/",)
        await asyncio.sleep(2 * setting.POLL_S)
        await peer("SET a 1")
        assert await events(listener) == [b"2 set a"]

        client.readable += (b"redis/3/",)
        await listener("PSUBSCRIBE __keyspace@*")
        await peer.pipeline("SELECT 3", "SET b 1")
        assert await events(listener) == [b"3 set b"]


@pytest.mark.parametrize("write", ["SET app:a 1", "INCR app:a"])
@pytest.mark.parametrize("readable", [b"redis/0/app:", b"redis/"])
async def test_a_writer_of_part_of_a_database_is_logged_once_with_the_missing_grant(
    peer: Peer, kv: MemoryClient, readable: bytes, write: str
) -> None:
    await peer(CONFIGURE, "E$")
    with capture_logs() as logs:
        async with logged_in(RestrictedClient(kv, (readable,), (b"redis/0/app:",))) as writer:
            for _ in range(3):
                await writer(write)
                await asyncio.sleep(2)
    (warning,) = [each for each in logs if "cause no notifications" in each["event"]]
    assert "--read redis/0/ --write redis/0/ " in warning["advice"]


async def test_the_first_write_after_a_grant_turns_the_writers_events_on(
    gateway: RedisGateway, peer: Peer, kv: MemoryClient
) -> None:
    await peer(CONFIGURE, "E$")
    client = RestrictedClient(kv, read=(), write=())
    async with logged_in(client) as writer:
        client.readable = client.writable = (b"redis/",)
        await writer("SET a 1")
        await asyncio.sleep(2)
        listener = await listening(gateway)
        await writer("SET b 1")
        assert await events(listener) == [b"0 set b"]
