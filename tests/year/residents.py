"""The clients that live all year, and the ledger of the keys that they keep."""

import asyncio
import random
import ssl
from contextlib import AsyncExitStack

from redis.asyncio import Redis
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff

from kvstore import Client, Stale
from kvstore.local.plan import HOST
from tests.year.deployment import TIMEOUT_S, Deployment, wait_until

LEDGER = "ledger/"
_LEDGER_KEYS = 40
_BALLAST = bytes(512 << 10)


class Residents:
    """Clients, watches, a registration and a subscription that are opened once."""

    def __init__(self, deployment: Deployment) -> None:
        self.deployment = deployment
        self.kv = deployment.client()
        self.cached = deployment.client(near_cache_bytes=1 << 13)
        self.sleeper = deployment.client()
        """Writes on the first day, and then not until the year is over."""
        tls = deployment.tls_of("app")
        self.blocking = Client(deployment.cluster.endpoints, tls=tls, timeout_s=TIMEOUT_S)
        self.https = ssl.create_default_context(cafile=tls.ca)
        self.redis = self.new_redis()
        self.ledger: dict[bytes, bytes] = {}
        """What the keys with the prefix LEDGER must hold."""
        self._steps = 0
        self._random = random.Random(0)

    def new_redis(self, **options: object) -> Redis:
        """Returns a client of the Redis gateway that hides no failure by retrying."""
        usual = {"password": self.deployment.token, "retry": Retry(NoBackoff(), 0)}
        tls = {"ssl": True, "ssl_ca_certs": str(self.deployment.certs / "ca.pem")}
        address = {"host": HOST, "port": self.deployment.redis_port}
        return Redis(**address, **tls, socket_timeout=None, **usual | options)

    async def move_in(self, stack: AsyncExitStack) -> None:
        """Opens what lasts all year, and lets `stack` close it."""
        for client in (self.kv, self.cached, self.sleeper, self.redis):
            stack.push_async_callback(client.aclose)
        stack.callback(self.blocking.close)
        await self.sleeper.increment("sleeper")
        await self.redis.config_set("notify-keyspace-events", "KEA")
        await self._write({b"%d" % number: b"0" for number in range(_LEDGER_KEYS)})
        self._subscriber = await stack.enter_async_context(self.redis.pubsub())
        await self._subscriber.subscribe("news")
        assert await self._subscriber.get_message(timeout=TIMEOUT_S)
        self._watch = await stack.enter_async_context(self.kv.watch("step"))
        self._live = await stack.enter_async_context(self.kv.live(prefix=LEDGER))
        await stack.enter_async_context(self.kv.register("service/resident", "up", ttl=3600))

    async def _write(self, values: dict[bytes, bytes]) -> None:
        values = {LEDGER.encode() + key: value for key, value in values.items()}
        await self.kv.put_many(values)
        self.ledger |= values

    async def work(self, ballast_bytes: int) -> None:
        """Overwrites some keys, and checks that everybody who follows them has kept up."""
        self._steps += 1
        step = b"%d" % self._steps
        numbers = self._random.sample(range(_LEDGER_KEYS), 5)
        await self._write({b"%d" % number: step for number in numbers})
        for _ in range(ballast_bytes // len(_BALLAST)):
            await self.kv.put("ballast", _BALLAST)
        assert await self.kv.increment("step") == self._steps
        assert (await anext(self._watch)).value == step
        await self.redis.publish("news", step)
        assert (await self._subscriber.get_message(timeout=TIMEOUT_S))["data"] == step
        assert await asyncio.to_thread(self.blocking.get, "step") == step
        await wait_until(lambda: self._cache_has(step), "the near cache has the new step")
        await wait_until(lambda: dict(self._live) == self.ledger, "`live` equals the ledger")
        await self.kv.wait_for("service/resident", timeout_s=TIMEOUT_S)

    async def _cache_has(self, step: bytes) -> bool:
        return await self.cached.get("step", consistency=Stale(1.0)) == step
