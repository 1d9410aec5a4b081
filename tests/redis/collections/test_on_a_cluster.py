"""Large collections on a real node that requires users, with its limits on transactions."""

import asyncio
from collections.abc import Iterator

import pytest

from kvstore import AsyncClient, LocalCluster, Tls
from kvstore.client.admin.access import UserManager
from kvstore.gateways.redis.collections import sweeper
from kvstore.gateways.redis.server.gateway import GatewaySettings, RedisGateway
from kvstore.gateways.redis.tree.layout import RESERVED
from kvstore.security.access import Role
from tests.redis.server.conftest import Peer

pytestmark = pytest.mark.process

TIMEOUT_S = 90.0
DATABASE = b"redis/3/"


@pytest.fixture
def secure() -> Iterator[LocalCluster]:
    with LocalCluster(nodes=1, partitions=3, secure=True, ready_timeout_s=TIMEOUT_S) as cluster:
        yield cluster


async def token_for_one_database(admin: AsyncClient) -> str:
    users = UserManager(admin)
    await users.set_role(Role("app", read=(DATABASE,), write=(DATABASE,)))
    await users.add("app")
    await users.grant("app", "app")
    return await users.new_token("app")


async def test_a_user_of_one_database_copies_deletes_and_sweeps_more_than_one_commit_holds(
    secure: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sweeper, "PAUSE_S", 0.2)
    elements = [b"%05d" % number * 600 for number in range(1500)]

    def connect(token: str | None) -> AsyncClient:
        tls = Tls(secure.tls.ca)
        return AsyncClient(secure.endpoints, tls=tls, token=token, timeout_s=TIMEOUT_S)

    async with (
        AsyncClient(secure.endpoints, tls=secure.tls, timeout_s=TIMEOUT_S) as admin,
        RedisGateway(connect, GatewaySettings(timeout_s=TIMEOUT_S)) as gateway,
    ):
        redis = Peer(gateway)
        assert await redis("AUTH", await token_for_one_database(admin)) == "OK"
        assert await redis("SELECT 3") == "OK"
        assert await redis("RPUSH list", *elements) == len(elements)
        assert await redis("COPY list copy") == 1
        assert await redis("RENAME copy renamed") == "OK"
        assert (await redis("MOVE renamed 4")).startswith("-NOPERM")
        assert await redis("DEL list") == 1
        assert await redis("LTRIM renamed 1400 -1") == "OK"
        while await admin.count(prefix=DATABASE + RESERVED) > 110:
            await asyncio.sleep(0.1)
        stored = [page async for _, page in admin.scan(prefix=DATABASE + RESERVED)]
        assert all(any(element in page for page in stored) for element in elements[1400:])
        assert await redis("LRANGE renamed 0 -1") == elements[1400:]
        assert await redis("FLUSHDB") == "OK"
        while await admin.count(prefix=b"redis/"):
            await asyncio.sleep(0.1)
