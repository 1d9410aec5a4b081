"""Two tenants with a database each learn nothing of each other, and cannot disturb each other."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

import pytest

from kvstore import AsyncClient, LocalCluster, PermissionDenied, Tls
from kvstore.client.admin.access import UserManager
from kvstore.redis.core.layout import KeyLayout
from kvstore.redis.notifications import setting
from kvstore.redis.notifications.channels import EVENTS, SETTING, KeyspaceEvent
from kvstore.redis.server.gateway import GatewaySettings, RedisGateway
from kvstore.security.access import Role
from tests.redis.collections.test_on_a_cluster import TIMEOUT_S, pytestmark, secure  # noqa: F401
from tests.redis.server.conftest import Peer

LAYOUT = KeyLayout()
SHARED = (b"redis/{channels}/", b"redis/scripts/")
ARGUMENTS = ([], ["*"], ["0"], ["k", "0"], ["k", "0", "1", "1", "1", "1", "1", "1"])
SILENCING = {"CLIENT REPLY", "QUIT"}


async def until_end(listener: Peer, publisher: Peer) -> list[Any]:
    """Returns the channels and messages that a subscriber of `*` has received so far."""
    await publisher("PUBLISH end 1")
    messages = []
    while (message := tuple((await listener.reply())[2:]))[0] != b"end":
        messages.append(message)
    return messages


@pytest.mark.slow
async def test_tenants_are_isolated(
    secure: LocalCluster,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(setting, "PROBE_S", 1.0)

    def connect(token: str | None) -> AsyncClient:
        tls = Tls(secure.tls.ca)
        return AsyncClient(secure.endpoints, tls=tls, token=token, timeout_s=TIMEOUT_S)

    async def set_role(name: str, *databases: int) -> None:
        prefixes = (*SHARED, *(LAYOUT.key(each, b"") for each in databases))
        await users.set_role(Role(name, read=prefixes, write=prefixes))

    async def log_in(name: str, database: int, *requests: str) -> Peer:
        peer = Peer(gateway)
        await peer.pipeline(f"AUTH {tokens[name]}", f"SELECT {database}", *requests)
        return peer

    async with (
        AsyncClient(secure.endpoints, tls=secure.tls, timeout_s=TIMEOUT_S) as admin,
        RedisGateway(connect, GatewaySettings(timeout_s=TIMEOUT_S)) as gateway,
    ):
        users, tokens = UserManager(admin), {}
        for name, database in (("shop", 1), ("chat", 10)):
            await set_role(name, database)
            await users.add(name)
            await users.grant(name, name)
            tokens[name] = await users.new_token(name)
        shop = await log_in("shop", 1, "CONFIG SET notify-keyspace-events EA")
        chat = await log_in("chat", 10, "CONFIG SET notify-keyspace-events KEA")
        shop_listener = await log_in("shop", 1, "PSUBSCRIBE *")
        chat_listener = await log_in("chat", 10, "PSUBSCRIBE *")
        await shop.pipeline(
            "MULTI", "SET secret secret", "PUBLISH news 1", "SADD secrets 1", "EXEC"
        )
        await shop("EVAL", "return redis.error_reply(ARGV[1])", 0, "secret")
        await admin.put(LAYOUT.key(1, b"secret-brief"), b"", ttl=0.5)
        assert [tuple((await shop_listener.reply())[2:]) for _ in range(4)] == [
            (b"__keyevent@1__:set", b"secret"),
            (b"news", b"1"),
            (b"__keyevent@1__:sadd", b"secrets"),
            (b"__keyevent@1__:expired", b"secret-brief"),
        ]
        settings = await shop("CONFIG GET *")

        learned = [await chat("INFO all"), await chat("CLIENT LIST"), await chat("SLOWLOG GET")]
        for command in gateway.shared.table:
            if command.name not in SILENCING:
                for database in (1, 10):
                    for arguments in ARGUMENTS:
                        peer = await log_in("chat", database)
                        peer.send(command.name, *arguments)
                        with suppress(TimeoutError):  # a blocking command
                            learned.append(await asyncio.wait_for(peer.reply(), 0.2))
                        peer.close()
        for channel in (b"__keyevent@1__:del", b"__keyspace@1__:k", SETTING, EVENTS):
            assert (await chat("PUBLISH", channel, "k")).startswith("-")
        await chat("CONFIG SET lua-time-limit 1 notify-keyspace-events", "")
        forged = KeyspaceEvent(b"KE", 1, b"del", [b"k"]).encode()
        async with connect(tokens["chat"]) as nodes:
            await shop("SET secret secret")
            for key in [key async for key in admin.scan_keys()]:
                with suppress(PermissionDenied):
                    learned.append((key, await nodes.get(key)))
                with suppress(PermissionDenied):
                    await nodes.delete(key)
            for name in (EVENTS, SETTING, b"__keyevent@1__:del"):
                await nodes.put(LAYOUT.channel(name), forged)
            await nodes.put(LAYOUT.private_channel(10, EVENTS), forged)
        learned.append(await until_end(chat_listener, chat))
        assert "secret" not in repr(learned)
        heard = [each for each in await until_end(shop_listener, shop) if b"__key" in each[0]]
        assert heard == [(b"__keyevent@1__:set", b"secret")]
        assert await shop.pipeline("CONFIG GET *", "GET secret") == [settings, b"secret"]

        await set_role("chat", 1, 10)
        while b"secret-shared" not in repr(await until_end(chat_listener, chat)).encode():
            await shop("SET secret-shared 1")
        await set_role("chat", 10)
        while not chat_listener.is_closed:
            await asyncio.sleep(0.05)
        assert not shop_listener.is_closed
