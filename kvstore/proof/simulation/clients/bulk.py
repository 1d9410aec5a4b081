"""A simulated client that writes and reads large values, which fill thin links."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Final

from kvstore import AsyncClient
from kvstore.client.txn.transaction import AsyncTransaction
from kvstore.errors import KVStoreError
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.runtime.machine import SimulatedMachine

if TYPE_CHECKING:
    from kvstore.proof.simulation.cluster import SimulatedCluster

TIMEOUT_S: Final = 30.0
"""Enough for the largest call on the thinnest link, several times over."""
_PREFIX: Final = b"bulk/"
_KEYS: Final = [_PREFIX + b"%d" % number for number in range(4)]
_VALUE_BYTES: Final = (20_000, 200_000, 1 << 20)
_PAUSE_S_MEAN: Final = 3.0


class BulkClient(SimulatedMachine):
    """The only writer of a few large values. It checks every value that it reads back."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        super().__init__(cluster.kernel, "bulk")
        self._cluster = cluster
        self._random = cluster.kernel.random("bulk")
        self._acknowledged: dict[bytes, bytes] = {}
        self._unacknowledged: set[bytes] = set()
        """The values of failed writes, which may still take effect at any time."""
        self.written_bytes = 0
        """The size of all values that the client has tried to write."""
        self.began_s: float | None = None
        """When the call in progress began."""
        self.failures: Final[list[tuple[float, str]]] = []
        """When each failed call began, and its error."""

    def start(self) -> None:
        """Starts the client in a new process."""
        self.new_process().spawn(self._run())

    async def _run(self) -> None:
        random = self._random
        client = self.open_client(self._cluster, random, all_endpoints=True)
        calls: list[Callable[[AsyncClient], Awaitable[None]]] = [
            *(self._put, self._put, self._transact),
            *(self._get, self._scan),
        ]
        while True:
            call = random.choice(calls) if self._acknowledged else self._put
            began_s = self.began_s = self._cluster.now_s
            self.record("bulk", call.__name__)
            try:
                await call(client)
            except KVStoreError as problem:
                self.log("bulk failed", str(problem))
                self.failures.append((began_s, f"{call.__name__.lstrip('_')}: {problem}"))
            self.began_s = None
            await asyncio.sleep(random.expovariate(1 / _PAUSE_S_MEAN))

    async def _put(self, client: AsyncClient) -> None:
        values = self._draw_values()
        await client.put_many(values, timeout_s=TIMEOUT_S)
        self._acknowledge(values)

    async def _transact(self, client: AsyncClient) -> None:
        values = self._draw_values()

        async def write(txn: AsyncTransaction[bytes]) -> None:
            for key, value in values.items():
                txn.put(key, value)

        await client.run(write, timeout_s=TIMEOUT_S)
        self._acknowledge(values)

    async def _get(self, client: AsyncClient) -> None:
        key = self._random.choice(_KEYS)
        self._check([(key, await client.get(key, timeout_s=TIMEOUT_S))])

    async def _scan(self, client: AsyncClient) -> None:
        found = dict([row async for row in client.scan(prefix=_PREFIX, timeout_s=TIMEOUT_S)])
        self._check((key, found.get(key)) for key in _KEYS)

    def _draw_values(self) -> dict[bytes, bytes]:
        random = self._random
        keys = random.sample(_KEYS, random.randint(1, len(_KEYS)))
        values = {key: random.randbytes(random.choice(_VALUE_BYTES)) for key in keys}
        self._unacknowledged.update(values.values())
        self.written_bytes += sum(map(len, values.values()))
        return values

    def _acknowledge(self, values: dict[bytes, bytes]) -> None:
        self._acknowledged.update(values)
        self._unacknowledged.difference_update(values.values())

    def _check(self, reads: Iterable[tuple[bytes, bytes | None]]) -> None:
        for key, value in reads:
            if value != self._acknowledged.get(key) and value not in self._unacknowledged:
                raise Violation("what clients saw", f"{key!r} lacks the value last written to it")
