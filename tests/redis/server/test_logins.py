"""Authentication with tokens. tests/redis/test_process.py checks permissions on real nodes."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from kvstore import Seen, Unauthenticated, Unavailable
from kvstore.gateways.redis.core.layout import KeyLayout
from kvstore.gateways.redis.server import users
from kvstore.gateways.redis.server.gateway import GatewaySettings, RedisGateway
from tests.redis.memory import MemoryClient
from tests.redis.server.conftest import Peer


class Login(MemoryClient):
    """A client of a cluster that accepts the tokens that end in "good"."""

    def __init__(self, token: str | None) -> None:
        super().__init__()
        self.is_valid = (token or "").endswith("good")
        self.is_closed = False

    async def round_trip(self, *, writes: bool = False) -> None:
        await asyncio.sleep(0.001)
        if not self.is_valid:
            raise Unauthenticated("no valid token")

    async def aclose(self) -> None:
        self.is_closed = True


@pytest.fixture
def logins() -> list[Login]:
    return []


@pytest.fixture
async def gateway(logins: list[Login]) -> AsyncIterator[RedisGateway]:
    def connect(token: str | None) -> Any:
        logins.append(Login(token))
        return logins[-1]

    async with RedisGateway(connect, GatewaySettings(allows_anonymous=False)) as running:
        yield running
    assert all(each.is_closed for each in logins)


async def test_nothing_is_served_before_the_login(peer: Peer) -> None:
    for request in ("GET a", "PING", "INFO", "MULTI", "SUBSCRIBE a", "HELLO 3"):
        assert (await peer(request)).startswith("-NOAUTH")
    for request in ("AUTH secret", "AUTH kvstore_bad", "HELLO 3 AUTH default kvstore_bad"):
        assert (await peer(request)).startswith("-WRONGPASS")
    assert await peer.pipeline("AUTH anyone kvstore_good", "INCR a") == ["OK", 1]
    await peer("RESET")
    assert (await peer("GET a")).startswith("-NOAUTH")


async def test_a_login_needs_no_leader_in_the_partition_of_the_prefix(
    gateway: RedisGateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def get(client: Login, key: bytes, consistency: object = None, **_options: Any) -> None:
        await client.round_trip()
        if key == KeyLayout().prefix and consistency != Seen():
            raise Unavailable("the partition has no leader")

    monkeypatch.setattr(Login, "get", get)
    for _ in range(2):  # the second login finds the token's client
        assert await Peer(gateway)("AUTH kvstore_good") == "OK"
    assert (await Peer(gateway)("AUTH kvstore_bad")).startswith("-WRONGPASS")


async def test_large_requests_need_a_login(gateway: RedisGateway, peer: Peer) -> None:
    assert (await Peer(gateway)("ECHO", bytes(100_000))).startswith("-ERR Protocol error")
    peer.send("AUTH kvstore_good")
    peer.send("SET a", bytes(100_000))
    assert await peer.received() == ["OK", "OK"]
    assert not peer.is_paused


async def test_connections_share_the_client_of_their_token_until_it_is_idle(
    gateway: RedisGateway, logins: list[Login]
) -> None:
    peers = [Peer(gateway) for _ in range(3)]
    await asyncio.gather(*(each("AUTH kvstore_good") for each in peers))
    await asyncio.sleep(2 * users.IDLE_S)
    (shared,) = [each for each in logins[1:] if not each.is_closed]
    for each in peers:
        each.close()
    await asyncio.sleep(2 * users.IDLE_S)
    assert shared.is_closed


async def test_a_revoked_token_stops_working(
    gateway: RedisGateway, peer: Peer, logins: list[Login]
) -> None:
    await peer("AUTH kvstore_good")
    logins[-1].is_valid = False
    assert await peer("GET a") == "-NOAUTH no valid token"
    assert (await Peer(gateway)("AUTH kvstore_good")).startswith("-WRONGPASS")


async def test_a_user_cannot_see_or_kill_the_connections_of_another(
    gateway: RedisGateway, peer: Peer
) -> None:
    other = Peer(gateway)
    await peer("AUTH kvstore_good")
    _, number, _ = await other.pipeline("AUTH kvstore_also_good", "CLIENT ID", "SUBSCRIBE secret")
    assert (await peer("CLIENT LIST")).count(b"id=") == 1
    assert await peer.pipeline(f"CLIENT KILL ID {number}", "PUBSUB CHANNELS") == [0, []]


async def test_the_number_of_tokens_in_use_is_limited(
    gateway: RedisGateway, peer: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(users, "TOKENS_MAX", 1)
    await peer("AUTH kvstore_good")
    assert (await Peer(gateway)("AUTH kvstore_also_good")).endswith("1 different tokens")
    await peer("QUIT")
    assert await Peer(gateway)("AUTH kvstore_also_good") == "OK"


async def test_a_gateway_denies_access_if_the_cluster_stops_requiring_authentication(
    peer: Peer, logins: list[Login]
) -> None:
    logins[0].is_valid = True
    assert (await peer("GET a")).startswith("-DENIED")
    assert (await peer("AUTH kvstore_good")).startswith("-DENIED")
