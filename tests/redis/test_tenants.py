"""Two tenants with a database each learn nothing of each other, and cannot disturb each other."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha1
from random import Random
from typing import Any

import pytest

from kvstore import AsyncClient, LocalCluster, PermissionDenied, Tls
from kvstore.client.admin.access import UserManager
from kvstore.gateways.redis.core.command import CommandFlag
from kvstore.gateways.redis.core.layout import KeyLayout
from kvstore.gateways.redis.notifications.channels import EVENTS, SETTING, KeyspaceEvent
from kvstore.gateways.redis.server.gateway import GatewaySettings, RedisGateway
from kvstore.security.access import Role
from tests.redis.collections.test_on_a_cluster import TIMEOUT_S, secure  # noqa: F401
from tests.redis.comparison.grammar import draw_command
from tests.redis.server.conftest import Peer

pytestmark = pytest.mark.process

LAYOUT = KeyLayout()
SHARED = (b"redis/{channels}/", b"redis/scripts/")
KEYS = (
    "MSET k1 {v} k2 {v} k3 {v}; HSET h1 a {v}; RPUSH l1 {v} a; SADD s1 {v}; ZADD z1 1 {v}; "
    "XADD x1 1-1 a {v}; XGROUP CREATE x1 g1 0; GEOADD geo1 15 37 a 15 37 {v}; PFADD p1 {v}"
)
"""The keys on which the commands of the grammar work. Both tenants have keys of these names."""
REQUESTS = """
SUBSTR k1 0 -1; BITFIELD_RO k1 GET u8 0; OBJECT REFCOUNT k1; MEMORY USAGE k1; WATCH k1; DEL k1
MOVE k1 2; MOVE k1 1; MOVE k1 10; COPY k1 k1 DB 1 REPLACE; COPY k1 k1 DB 10 REPLACE; SELECT 1
KEYS *; SCAN 0; SORT l1 BY nosort GET ../1/k1; SRANDMEMBER s1; SPOP s1; HRANDFIELD h1
ZRANDMEMBER z1; COMMAND GETKEYS GET k1; COMMAND INFO GET; COMMAND DOCS GET; CONFIG GET *
CONFIG SET slowlog-log-slower-than 0; INFO all; SLOWLOG GET -1; WAIT 0 0; PUBSUB NUMSUB news
SUBSCRIBE __keyevent@1__:set; PSUBSCRIBE *; SSUBSCRIBE __keyevent@1__:set; AUTH {token}; HELLO 2
CLIENT KILL ID {shop}; CLIENT UNBLOCK {shop}; CLIENT TRACKING ON REDIRECT {shop}; CLIENT CACHING yes
CLIENT TRACKING ON BCAST
CLIENT LIST ID {shop}; CLIENT LIST; CLIENT NO-EVICT on; CLIENT REPLY ON; CLIENT SETNAME chat
EVAL {script} 0; EVAL_RO {script} 0; EVAL {script} 0 1; SCRIPT LOAD {script}; SCRIPT EXISTS {sha}
EVALSHA {sha} 0; EVALSHA_RO {sha} 0; EVALSHA {sha} 0 1
"""
"""Commands that the grammar lacks, and arguments that point at the other tenant."""
SCRIPT = "redis.call('SELECT',ARGV[1]or(10))return(redis.call('KEYS','*'))"
NEVER_SUCCEEDING = {"FLUSHALL": "-NOPERM", "SCRIPT KILL": "-NOTBUSY"}


def given_requests(name: str, **fields: object) -> list[list[str]]:
    """Returns the requests of REQUESTS for the command `name`."""
    sha = sha1(SCRIPT.encode()).hexdigest()
    text = REQUESTS.format(script=SCRIPT, sha=sha, **fields).replace("\n", ";")
    return [each.split() for each in text.split(";") if f"{each.strip()} ".startswith(f"{name} ")]


def drawn_requests(name: str) -> Iterator[list[Any]]:
    """Yields requests from the grammar, or the bare command if the grammar lacks it."""
    random = Random(name)
    try:
        for _ in range(100):
            yield draw_command(random, f"!?{name}( |$)")
    except IndexError:
        yield name.split()


def is_error(reply: Any) -> bool:
    return isinstance(reply, str) and reply.startswith("-")


async def until_end(listener: Peer, publisher: Peer) -> list[Any]:
    """Returns the channels and messages that a subscriber of `*` has received so far."""
    await publisher("PUBLISH end 1")
    messages = []
    while (message := tuple((await listener.reply())[2:]))[0] != b"end":
        messages.append(message)
    return messages


async def test_tenants_are_isolated(
    secure: LocalCluster,  # noqa: F811
) -> None:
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

    async def succeeds(name: str, request: list[Any]) -> bool:
        """Sends `request` in both databases. Returns whether it has worked in the own one."""
        for database in (1, 10):
            before = ["MULTI", "GET k1"] if name in ("EXEC", "DISCARD") else []
            before += ["CLIENT TRACKING ON OPTIN"] * (name == "CLIENT CACHING")
            peer = await log_in("chat", database, *before)
            learned.append(await peer("", *request))
            peer.close()
        return not is_error(learned[-1])

    async def keys_of_shop() -> list[Any]:
        start, end = LAYOUT.key_range(1)
        return [each async for each in admin.scan(start=start, end=end)]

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
        shop = await log_in("shop", 1, *KEYS.format(v="secret").split("; "))
        await shop.pipeline("CLIENT SETNAME secret", "CONFIG SET notify-keyspace-events EA")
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
        stored, shop_id, failed = await keys_of_shop(), await shop("CLIENT ID"), {}
        refill = ("MULTI", "FLUSHDB", *KEYS.format(v=1).split("; "), "EXEC")
        await chat.pipeline(*refill)
        for command in gateway.shared.table:
            name = command.name
            given = given_requests(name, token=tokens["chat"], shop=shop_id)
            has_worked = any([await succeeds(name, each) for each in given])
            drawn = drawn_requests(name)
            while not has_worked and (request := next(drawn, None)):
                has_worked = await succeeds(name, request)
            if not has_worked:
                failed[name] = learned[-1].split()[0]
            if CommandFlag.WRITE in command.flags:
                await chat.pipeline(*refill)
        assert failed == NEVER_SUCCEEDING
        assert await keys_of_shop() == stored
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
