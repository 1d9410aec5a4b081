"""A simulated cluster for scripted tests: programs whose calls a test can hold back."""

import asyncio
import gc
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from typing import Any

from kvstore import AsyncClient
from kvstore.client.dispatch.core import ENDPOINTS_MAX
from kvstore.cluster.ids import PartitionId, group_of
from kvstore.cluster.levels import BASE_LEVEL
from kvstore.cluster.partition.ranges import partition_of_hash
from kvstore.codec.command import OperationKind, kinds_of
from kvstore.codec.routing import key_hash
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed
from kvstore.proof.simulation.cluster import SimulatedCluster
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.runtime.channel import SimulatedChannel
from kvstore.proof.simulation.runtime.kernel import NS_PER_S, Kernel
from kvstore.proof.simulation.runtime.machine import SimulatedMachine
from kvstore.proof.simulation.runtime.process_loop import unraisable_errors_ignored
from kvstore.proof.simulation.runtime.trace import RunTrace
from kvstore.security.login import NO_LOGIN, Login
from kvstore.server.replica.replica import Replica
from tests.simulation.clusters import PARTITIONS, a_cluster

WITHIN_S = 60.0
Holds = Callable[[str, Any], bool]
"""Decides whether to hold back a request to the named node."""


def has_step(kind: OperationKind) -> Holds:
    """Holds back the requests with an operation of `kind`."""
    return lambda _node, request: (
        isinstance(request, kv_pb2.BatchRequest)
        and any(
            section == kv_pb2.SECTION_KIND_WRITE and kind in kinds_of(body)
            for section, body in zip(request.kinds, request.bodies, strict=True)
        )
    )


def key_in(partition: int, prefix: str = "key/") -> str:
    keys = (f"{prefix}{number}" for number in count())
    return next(
        key for key in keys if partition_of_hash(key_hash(key.encode()), PARTITIONS) == partition
    )


class Stage:
    """Three healthy nodes with default settings. Time passes only while a test waits, and a node
    that has exited stays down until the test starts it."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.cluster = cluster
        cluster.on_exit = lambda _node: None
        self._numbers = count(1)

    def program(self, token: str | None = None, **options: Any) -> Program:
        return Program(self, f"program{next(self._numbers)}", token, **options)

    def wait(self, seconds: float) -> None:
        kernel = self.cluster.kernel
        kernel.run_until(kernel.now_ns + int(seconds * NS_PER_S))

    def until(self, condition: Callable[[], object]) -> None:
        kernel = self.cluster.kernel
        assert kernel.run_until(kernel.now_ns + int(WITHIN_S * NS_PER_S), lambda: bool(condition()))

    def result[T](self, task: asyncio.Task[T]) -> T:
        self.until(task.done)
        return task.result()

    def leader(self, partition: int) -> SimulatedNode:
        def leaders() -> list[SimulatedNode]:
            replicas = [(node, replica_of(node, partition)) for node in self.cluster.nodes]
            return [node for node, replica in replicas if replica and replica.is_leader]

        self.until(lambda: len(leaders()) == 1)
        return leaders()[0]

    def others(self, node: SimulatedNode) -> list[SimulatedNode]:
        return [each for each in self.cluster.nodes if each is not node]

    def transfer(self, partition: int, to: SimulatedNode) -> None:
        self.leader(partition).host.transfer_leadership(
            group_of(PartitionId(partition)), to.replica_id
        )
        self.until(lambda: (replica := replica_of(to, partition)) and replica.is_leader)


def replica_of(node: SimulatedNode, partition: int) -> Replica | None:
    return node.host.replicas.get(group_of(PartitionId(partition)))


class Program(SimulatedMachine):
    """A process with one client, `kv`."""

    def __init__(self, stage: Stage, name: str, token: str | None, /, **options: Any) -> None:
        super().__init__(stage.cluster.kernel, name)
        self._driver = stage
        self._loop = self.new_process()
        self.sent: list[tuple[str, Any]] = []
        """Each request that was let through, with the name of its node."""
        self.held: list[asyncio.Future[None]] = []
        self.late: list[Callable[[], Coroutine[Any, Any, None]]] = []
        """Sends each held request whose call has ended. A network may still deliver it."""
        self.holds: Holds = lambda _node, _request: False
        self.kv = AsyncClient(
            stage.cluster.endpoints[:ENDPOINTS_MAX],
            random=self.kernel.random(name),
            open_channel=self._open,
            boot_time=self._loop.time,
            token=token,
            **options,
        )

    def start[T](self, job: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        return self._loop.create_task(job)

    def run[T](self, job: Coroutine[Any, Any, T]) -> T:
        return self._driver.result(self.start(job))

    def start_until[T](self, job: Coroutine[Any, Any, T], holds: Holds) -> asyncio.Task[T]:
        """Runs `job` up to the first request that `holds` says to hold back."""
        self.holds = holds
        task = self.start(job)
        self._driver.until(lambda: self.held)
        return task

    def release(self) -> None:
        """Sends the requests that were held back, and holds no more."""
        self.holds = lambda _node, _request: False
        while self.held:
            if not (gate := self.held.pop(0)).done():
                gate.set_result(None)
        while self.late:
            self.start(self.late.pop(0)())

    def _open(self, address: str, login: Login = NO_LOGIN) -> _Gate:
        cluster = self._driver.cluster
        return _Gate(self, cluster.machine_at(address), self.open_channel(cluster, address, login))


class _Gate:
    """A Channel that lets its program hold requests back."""

    def __init__(self, program: Program, node: str, channel: SimulatedChannel) -> None:
        self._program, self._node, self._channel = program, node, channel
        self.is_ready, self.is_down = channel.is_ready, channel.is_down
        self.connected, self.close = channel.connected, channel.close
        self.shorten_backoff = channel.shorten_backoff

    async def call(self, method: Method[Any, Any], request: Any, timeout_s: float) -> Any:
        if self._program.holds(self._node, request):
            gate = asyncio.get_running_loop().create_future()
            self._program.held.append(gate)
            try:
                await gate
            except asyncio.CancelledError:
                self._program.late.append(partial(self._arrive_late, method, request, timeout_s))
                raise
        self._program.sent.append((self._node, request))
        return await self._channel.call(method, request, timeout_s)

    async def _arrive_late(self, method: Method[Any, Any], request: Any, timeout_s: float) -> None:
        with suppress(CallFailed):
            await self._channel.call(method, request, timeout_s)


@contextmanager
def a_stage(*, seed: int = 1, old_nodes: Sequence[str] = (), **settings: object) -> Iterator[Stage]:
    """Yields a running stage. The `old_nodes` announce the level of the previous release, which has
    then also founded the cluster."""
    stage = Stage(a_cluster(Kernel(seed, RunTrace()), None, **settings))
    try:
        for name in old_nodes:
            stage.cluster.machines[name].level = BASE_LEVEL
        for node in stage.cluster.machines.values():
            node.founding_level = BASE_LEVEL if old_nodes else node.level
            node.start()
        stage.wait(6.0)
        yield stage
    finally:
        with unraisable_errors_ignored():
            stage.cluster.kernel.shut_down()
            gc.collect()
