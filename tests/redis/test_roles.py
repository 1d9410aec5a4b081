"""Notifications and monitoring on a real node, for users who may not use the whole prefix."""

import pytest

from kvstore import AsyncClient, LocalCluster, Tls
from kvstore.client.admin.access import UserManager
from kvstore.gateways.redis.server.gateway import GatewaySettings, RedisGateway
from kvstore.security.access import Role
from tests.redis.collections.test_on_a_cluster import TIMEOUT_S, secure  # noqa: F401
from tests.redis.server.conftest import Peer
from tests.redis.server.test_monitoring import info

pytestmark = pytest.mark.process

CHANNELS = b"redis/{channels}/"
ROLES = (
    Role("everything", read=(b"redis/",), write=(b"redis/",)),
    Role("database", read=(b"redis/3/",), write=(b"redis/3/",)),
    Role("subscriber", read=(b"redis/3/", CHANNELS), write=(b"redis/3/",)),
    Role("parts", read=(b"redis/3/a", b"redis/3/z"), write=(b"redis/3/a", b"redis/3/z")),
)


async def test_users_cause_and_see_only_what_their_roles_allow(
    secure: LocalCluster,  # noqa: F811
) -> None:
    def connect(token: str | None) -> AsyncClient:
        tls = Tls(secure.tls.ca)
        return AsyncClient(secure.endpoints, tls=tls, token=token, timeout_s=TIMEOUT_S)

    async def log_in(role: Role) -> Peer:
        await users.set_role(role)
        await users.add(role.name)
        await users.grant(role.name, role.name)
        peer = Peer(gateway)
        assert await peer("AUTH", await users.new_token(role.name)) == "OK"
        assert await peer("SELECT 3") == "OK"
        return peer

    async with (
        AsyncClient(secure.endpoints, tls=secure.tls, timeout_s=TIMEOUT_S) as admin,
        RedisGateway(connect, GatewaySettings(timeout_s=TIMEOUT_S)) as gateway,
    ):
        users = UserManager(admin)
        everything = await log_in(ROLES[0])
        await everything("CONFIG SET notify-keyspace-events E$x slowlog-log-slower-than 0")
        database, subscriber = await log_in(ROLES[1]), await log_in(ROLES[2])
        assert (await database("CONFIG SET notify-keyspace-events KA")).startswith("-NOPERM")
        assert await database("SET early 1") == await subscriber("SET early 2") == "OK"
        assert (await info(database, "stats"))["expired_keys"] == "0"

        await subscriber("PSUBSCRIBE __keyevent@*")
        await everything.pipeline("SELECT 4", "SET kept 1", "PEXPIRE kept 99999999")
        await admin.put(b"redis/4/hidden", b"", ttl=0.001)
        await everything.pipeline("SELECT 3", "SET brief 1 PX 500")
        assert {tuple((await subscriber.reply())[2:]) for _ in range(2)} == {
            (b"__keyevent@3__:set", b"brief"),
            (b"__keyevent@3__:expired", b"brief"),
        }

        while "db4" not in (counts := await info(everything, "keyspace")):
            pass  # a busy machine may count for longer than INFO waits
        assert counts["db4"].startswith("keys=1,expires=1,avg_ttl=99")
        while not (counts := await info(database, "keyspace")):
            pass
        assert counts == {"db3": "keys=1,expires=0,avg_ttl=0"}
        assert b"kept" not in repr(await database("SLOWLOG GET -1")).encode()

        parts = await log_in(ROLES[3])
        assert await parts("WATCH", *(f"{part}{n}" for part in "az" for n in range(9))) == "OK"
        assert [await database("SET z8 1"), await database("DEL z8")] == ["OK", 1]
        assert await parts.pipeline("MULTI", "INCR a", "EXEC") == ["OK", "QUEUED", None]
