"""An application for the runbooks to work on: keys with TTLs, Redis collections and a lock."""

import asyncio
from typing import Any

from kvstore import AsyncClient
from kvstore.gateways.redis.server.gateway import GatewaySettings, RedisGateway
from kvstore.security.tls import Tls
from tests.docs.console import Operator
from tests.redis.server.conftest import Peer


class Application:
    """Uses the keys with `prefix` in one cluster of a page, as `ada` if it has `certs`."""

    def __init__(self, operator: Operator, address: str, certs: str = "", prefix: str = "") -> None:
        self._endpoints, self._prefix = operator.type(f"echo {address}").strip(), prefix
        folder = operator.folder
        self._login: dict[str, Any] = (
            {"tls": Tls(folder / certs / "ca.pem"), "token": folder / "ada.token"} if certs else {}
        )

    def work(self, name: str) -> None:
        """Adds, replaces and deletes keys and pages of collections, and dies with a lock."""

        async def run() -> None:
            kv, logins = self._client(), f"{self._prefix}login/"
            await kv.delete_range(prefix=f"{logins}by/")
            await kv.put_many({f"{logins}by/{name}": name, f"{logins}last": name}, ttl=3600)
            lock = f"{self._prefix}lock/{name}"
            async with kv.lock(lock, ttl=3600):
                held = {key: value async for key, value in kv.scan(prefix=lock)}
            await kv.put_many(held, ttl=3600)
            jobs = " ".join(f"{name}{number:0200}" for number in range(200))
            await self._redis(kv, f"RPUSH jobs {jobs}", "LPOP jobs 50", f"HSET seen {name} 1")

        asyncio.run(run())

    def state(self) -> list[Any]:
        """Returns the collections, and the other keys with their values and whether they expire."""

        async def run() -> list[Any]:
            kv = self._client()
            rows = kv.scan_records(prefix=f"{self._prefix}lo")
            keys = {key: (each.value, bool(each.expiry_ms)) async for key, each in rows}
            return [keys, *await self._redis(kv, "LRANGE jobs 0 -1", "HGETALL seen")]

        return asyncio.run(run())

    def _client(self) -> AsyncClient:
        return AsyncClient(self._endpoints, timeout_s=60, **self._login)

    async def _redis(self, kv: AsyncClient, *requests: str) -> list[Any]:
        """Runs `requests` on a new gateway, which closes `kv` afterwards."""
        settings = GatewaySettings(prefix=f"{self._prefix}redis/".encode(), timeout_s=60)
        async with RedisGateway(lambda _token: kv, settings) as gateway:
            peer = Peer(gateway)
            replies = await peer.pipeline(*requests)
            peer.close()
        assert not [each for each in replies if isinstance(each, str) and each.startswith("-")]
        return replies
