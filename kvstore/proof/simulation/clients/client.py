"""The basic simulated load: concurrent reads and writes of a few keys."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Coroutine
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, Final

from kvstore.client.transport.retry import RetryVerdict, classify_error
from kvstore.errors import KVStoreError, OutcomeUnknown, Unavailable
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed
from kvstore.proof.judge.operation import OpKind
from kvstore.proof.simulation.clients.journal import RunJournal
from kvstore.proof.simulation.runtime.machine import SimulatedMachine
from kvstore.proof.workloads.session import RecordedResult, WorkloadSession

if TYPE_CHECKING:
    from kvstore.proof.simulation.cluster import SimulatedCluster
    from kvstore.proof.simulation.runtime.channel import SimulatedChannel

_PREFIX: Final = b"key/"
_PUT_UNTIL: Final = 0.45
"""A uniform draw below this selects a put, then up to `_DELETE_UNTIL` a delete, else a get."""
_DELETE_UNTIL: Final = 0.55
_READ_BACK_SHARE: Final = 0.5
"""Share of writes that another client reads as soon as they are acknowledged."""
_BURST_INSTANTS_MAX: Final = 4
_IN_FLIGHT_MAX: Final = 200
"""The most operations that one client has in flight.

Beyond that, each worker waits for its own operation to finish.
"""
_CANCEL_SHARE: Final = 0.05
"""Share of operations that the caller cancels midway."""
_SHORT_TIMEOUT_SHARE: Final = 0.1
"""Share of operations with a short timeout, which are batched with others that have more time."""
_SHORT_TIMEOUT_RANGE: Final = (0.01, 0.3)
"""The range of short timeouts, as fractions of the normal timeout."""

_PUT: Final = Method(kv_pb2.PutRequest, kv_pb2.PutResponse)
_DELETE: Final = Method(kv_pb2.DeleteRequest, kv_pb2.DeleteResponse)
_GET: Final = Method(kv_pb2.GetRequest, kv_pb2.GetResponse)


class SimulatedClient(SimulatedMachine):
    """A client machine whose workers concurrently read and write a few keys."""

    def __init__(self, cluster: SimulatedCluster, number: int, journal: RunJournal) -> None:
        super().__init__(cluster.kernel, f"c{number}")
        self.number: Final = number
        self._cluster = cluster
        self._journal = journal
        self._load = cluster.config.load
        self._random: Random = cluster.kernel.random(f"client {number}")
        self.keys: Final = [_PREFIX + b"%d" % key for key in range(self._load.keys)]
        """The keys that the load uses."""
        self._written = 0
        self._scans = 0
        self._in_flight = 0
        self._session: WorkloadSession | None = None
        self.is_stopping = False
        """When set, the workers start no more operations."""
        self.other_clients: list[SimulatedClient] = []
        """The clients that read back what this client has just written."""

    def start(self) -> None:
        """Starts the workers in a new process."""
        loop = self.new_process()
        self._in_flight = 0
        self._session = self._new_session()
        for _ in range(self._load.workers):
            loop.spawn(self._run_worker())

    def _new_session(self, *, all_endpoints: bool = False) -> WorkloadSession:
        """Returns a session with a new AsyncClient, which knows some or all nodes as endpoints."""
        open_client = partial(
            self.open_client, self._cluster, self._random, all_endpoints=all_endpoints
        )
        return WorkloadSession(self.number, open_client(), self._journal, open_client)

    def kill(self) -> None:
        """Kills the client's process in the middle of its operations."""
        self.record("vanish")
        self.end_process()
        self._journal.abandon({self.number})

    @property
    def session(self) -> WorkloadSession:
        """The current process's client, wrapped so that its operations are recorded."""
        if self._session is None:
            raise ValueError(f"{self.name} was not started")
        return self._session

    def start_burst(self, within_s: float) -> None:
        """Starts a burst of extra operations within `within_s`.

        Several start at the same moment, so that they are batched.
        """
        random = self._random
        moments_s = [
            random.uniform(0, within_s) for _ in range(random.randint(1, _BURST_INSTANTS_MAX))
        ]
        if self.loop is not None:
            for _ in range(random.randint(0, self._load.burst_max)):
                self.loop.call_later(random.choice(moments_s), self._spawn_operation)

    def _spawn_operation(self) -> None:
        if self.loop is not None and not self.is_stopping:
            self.loop.spawn(self._run_or_cancel(self._run_random_operation()))

    # The workers

    async def _run_worker(self) -> None:
        """Starts operations at random intervals, until the client is stopping."""
        random, load = self._random, self._load
        while True:
            await asyncio.sleep(random.expovariate(1 / load.think_s_mean))
            if self.is_stopping:
                return
            operation = self._run_or_cancel(
                self._scan() if random.random() < load.scan_share else self._run_random_operation()
            )
            if load.is_open_loop and self.loop is not None and self._in_flight < _IN_FLIGHT_MAX:
                self.loop.spawn(operation)
            else:
                await operation

    async def _run_or_cancel(self, operation: Coroutine[Any, Any, object]) -> None:
        """Runs an operation, and occasionally cancels it midway."""
        timeout_s = None
        if self._random.random() < _CANCEL_SHARE:
            timeout_s = self._random.expovariate(1 / 0.005)
        self._in_flight += 1
        with contextlib.suppress(KVStoreError, TimeoutError):
            async with asyncio.timeout(timeout_s):
                await operation
        self._in_flight -= 1

    async def _run_random_operation(self) -> None:
        """Runs a get, put or delete of a random key."""
        random, load = self._random, self._load
        key = random.choice(self.keys)
        choice = random.random() * (_DELETE_UNTIL if load.only_writes else 1.0)
        op = OpKind.PUT if choice < _PUT_UNTIL else OpKind.GET
        if _PUT_UNTIL <= choice < _DELETE_UNTIL:
            op = OpKind.DELETE
        if load.plain_call_share and random.random() < load.plain_call_share:
            await self._run_plain_call(op, key, random.choice(self._cluster.endpoints))
            return
        timeout_s = load.timeout_s
        if random.random() < _SHORT_TIMEOUT_SHARE:
            timeout_s *= random.uniform(*_SHORT_TIMEOUT_RANGE)
        await self.run_operation(op, key, timeout_s)

    async def run_operation(self, op: OpKind, key: bytes, timeout_s: float | None = None) -> None:
        """Runs one operation through the client library. Raises KVStoreError if it fails."""
        library, value = self.session.client, self._value_for(op)
        with self.session.recording(op, key, value) as result:
            if value is not None:
                await library.put(key, value, timeout_s=timeout_s)
            elif op is OpKind.DELETE:
                result.applied = await library.delete(key, timeout_s=timeout_s)
            else:
                result.output = await library.get(key, timeout_s=timeout_s)
        if value is not None:
            self._request_read_back(key)

    def _request_read_back(self, key: bytes) -> None:
        """Has another client read `key` at once.

        That client may know a different leader, and only an immediate read can catch a stale
        response.
        """
        if (
            self.other_clients
            and not self._load.only_writes
            and self._random.random() < _READ_BACK_SHARE
        ):
            self._random.choice(self.other_clients).start_read(key)

    def start_read(self, key: bytes) -> None:
        """Reads `key` now, in addition to the workers' operations."""
        if self.loop is not None and not self.is_stopping:
            self.loop.spawn(self._run_or_cancel(self.run_operation(OpKind.GET, key)))

    async def _run_plain_call(self, op: OpKind, key: bytes, address: str) -> None:
        """Runs one operation as a Get, Put or Delete RPC to `address`, bypassing AsyncClient."""
        value, channel = self._value_for(op), self.open_channel(self._cluster, address)
        try:
            with self.session.recording(op, key, value) as result:
                try:
                    await self._call(channel, op, key, value, result)
                except CallFailed as problem:
                    if classify_error(problem, address).verdict is RetryVerdict.UNKNOWN:
                        raise OutcomeUnknown(str(problem)) from problem
                    raise Unavailable(str(problem)) from problem
        finally:
            self.close_channel(channel)

    async def _call(
        self,
        channel: SimulatedChannel,
        op: OpKind,
        key: bytes,
        value: bytes | None,
        result: RecordedResult,
    ) -> None:
        timeout_s = self._load.timeout_s
        if value is not None:
            await channel.call(_PUT, kv_pb2.PutRequest(key=key, value=value), timeout_s)
        elif op is OpKind.DELETE:
            deleted = await channel.call(_DELETE, kv_pb2.DeleteRequest(key=key), timeout_s)
            result.applied = deleted.deleted
        else:
            found = await channel.call(_GET, kv_pb2.GetRequest(key=key), timeout_s)
            result.output = found.record.value if found.HasField("record") else None

    async def _scan(self) -> None:
        """Scans all keys. Every second scan is reversed, and every third is a consistent scan."""
        self._scans += 1
        scan = self.session.client.scan(
            prefix=_PREFIX, reverse=self._scans % 2 == 0, consistent=self._scans % 3 == 0
        )
        with self.session.recording(OpKind.SCAN, _PREFIX) as result:
            async with contextlib.aclosing(scan) as entries:
                result.outputs = tuple([key + b"=" + value async for key, value in entries])

    def _value_for(self, op: OpKind) -> bytes | None:
        """Returns a unique value for a put, or None for other operations."""
        if op is not OpKind.PUT:
            return None
        self._written += 1
        padding = b"." * self._random.randint(0, self._load.value_bytes_max)
        return b"%d.%d" % (self.number, self._written) + padding
