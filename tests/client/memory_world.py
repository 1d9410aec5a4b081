"""A client and a fake cluster in virtual time, with a scripted fault for each Batch call.

A write may be applied before, after or long after its call has failed, and even twice. The same
happens to entries that a deposed leader has left in the logs of other replicas.
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from enum import Enum, auto, unique
from random import Random
from typing import Any

from kvstore import AsyncClient
from kvstore.client.transport.channel import BATCH, GET_MAP, STATUS
from kvstore.codec.results import CommandOutcome, encode_refusal
from kvstore.generated.kvstore.v1 import admin_pb2, kv_pb2
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed, Code
from kvstore.proof.simulation.runtime.kernel import NS_PER_S, Kernel
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop
from kvstore.proof.simulation.runtime.trace import RunTrace
from tests.client.fake_cluster import FakeCluster, FakeNode

WRITE = kv_pb2.SECTION_KIND_WRITE
SILENT_S = 2.0
"""How long the connection to a silent node lasts."""
LATE_S = 3.0
"""The longest delay with which a write may be applied after its call."""


@unique
class CallFault(Enum):
    """What happens to one Batch call that carries writes."""

    ANSWERED = auto()
    REFUSED = auto()
    """A transient, definite rejection; nothing is applied."""
    INVALID = auto()
    """A permanent, definite rejection."""
    UNKNOWN = auto()
    """Applied, but the node reports an unknown outcome."""
    NOT_RECEIVED = auto()
    """The connection is lost before the request arrives."""
    LOST = auto()
    """Applied, and then the connection is lost."""
    LATE = auto()
    """The connection is lost, and then it is applied."""
    TWICE = auto()
    """Succeeds, and the accepted sections are applied once more later."""
    SLOW = auto()
    """Succeeds after a delay."""
    HANGS = auto()
    """Applied, but the node is silent until the keep-alive drops the connection."""
    MOVED = auto()
    """The partitions have another leader now."""
    FORGOTTEN = auto()
    """The partitions expire all sessions before they handle the call."""
    FULL = auto()
    """The partitions report that the client's window of stored results is full."""
    GIVEN_UP = auto()
    """The partitions report that the client has already abandoned the write."""
    LOST_AND_FORGOTTEN = auto()
    """Applied, then the connection is lost and all sessions expire."""


class MemoryChannel:
    """An in-memory `Channel` that is always connected."""

    def __init__(self, world: World, node: FakeNode) -> None:
        self._world = world
        self._node = node

    def is_ready(self) -> bool:
        return True

    def is_down(self) -> bool:
        return False

    async def connected(self, timeout_s: float) -> bool:
        return True

    async def close(self) -> None:
        pass

    async def call(self, method: Method[Any, Any], request: Any, timeout_s: float) -> Any:
        if method.path == BATCH.path:
            return await self._world.batch(self._node, request, timeout_s)
        if method.path == STATUS.path:
            return self._world.status(self._node)
        assert method is GET_MAP
        return admin_pb2.GetMapResponse(map=self._world.cluster.map_message())


class World:
    """A client and a cluster in memory. After the last scripted fault, all calls succeed."""

    def __init__(self, faults: Iterator[CallFault], seed: int = 0, nodes: int = 3) -> None:
        self.cluster = FakeCluster(nodes)
        for node in self.cluster.nodes.values():
            node._port_reservation.close()
        self.random = Random(seed)
        self.faults = faults
        self.run_s_max = 600
        self.sent: list[kv_pb2.BatchRequest] = []
        """All Batch calls with writes."""
        self.timeouts_s: list[float] = []
        """The timeout of each call in `sent`."""
        self.forced = 0
        """Sections that were applied although their call failed."""
        self._nodes = {node.address: node for node in self.cluster.nodes.values()}
        self._kernel = Kernel(seed, RunTrace())
        self.loop = ProcessLoop(self._kernel, "client")

    def client(self, timeout_s: float = 60.0, **options: Any) -> AsyncClient:
        return AsyncClient(
            list(self._nodes),
            timeout_s=timeout_s,
            random=Random(self.random.random()),
            open_channel=lambda address: MemoryChannel(self, self._nodes[address]),
            **options,
        )

    def run(self, main: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Runs `main` to completion, and then applies the delayed writes."""
        task = self.loop.spawn(main())
        try:
            assert self._kernel.run_until(self.run_s_max * NS_PER_S, task.done), (
                "`main` did not finish"
            )
            self._kernel.run_until(self._kernel.now_ns + int(2 * LATE_S * NS_PER_S))
        finally:
            self._kernel.shut_down()

    def status(self, node: FakeNode) -> admin_pb2.StatusResponse:
        """Returns the status of a node that has applied all its entries."""
        status = admin_pb2.StatusResponse()
        for number, partition in enumerate(self.cluster.partitions):
            role = "leader" if partition.leader == node.replica else "follower"
            status.replicas.add(group_id=number + 1, role=role)
        return status

    async def batch(
        self, node: FakeNode, request: kv_pb2.BatchRequest, timeout_s: float
    ) -> kv_pb2.BatchResponse:
        if WRITE not in request.kinds:
            return node.honest(request)
        self.sent.append(request)
        self.timeouts_s.append(timeout_s)
        fault = next(self.faults, CallFault.ANSWERED)
        await asyncio.sleep(0.001)
        match fault:
            case CallFault.REFUSED:
                return self._all_sections(request, kv_pb2.SECTION_STATUS_UNAVAILABLE)
            case CallFault.INVALID:
                return self._all_sections(request, kv_pb2.SECTION_STATUS_INVALID)
            case CallFault.FULL:
                return self._refuse(request, CommandOutcome.WINDOW_FULL)
            case CallFault.GIVEN_UP:
                return self._refuse(request, CommandOutcome.FORGOTTEN)
            case CallFault.NOT_RECEIVED:
                raise CallFailed(Code.UNAVAILABLE, "connection lost")
            case CallFault.LATE:
                self.loop.call_later(self.random.uniform(0, LATE_S), self._apply, request)
                raise CallFailed(Code.UNAVAILABLE, "connection lost")
            case CallFault.SLOW:
                await asyncio.sleep(min(timeout_s / 2, self.random.uniform(0, 3)))
            case CallFault.MOVED:
                for partition in request.partition_ids:
                    leader = self.random.choice(list(self.cluster.nodes))
                    self.cluster.partitions[partition].leader = leader
            case CallFault.FORGOTTEN:
                self._forget(request)
        response = node.honest(request)
        match fault:
            case CallFault.TWICE:
                delay_s = self.random.uniform(0, LATE_S)
                self.loop.call_later(delay_s, self._apply, self._done(request, response))
            case CallFault.UNKNOWN:
                self.forced += sum(s == kv_pb2.SECTION_STATUS_OK for s in response.statuses)
                return self._all_sections(request, kv_pb2.SECTION_STATUS_UNKNOWN)
            case CallFault.LOST | CallFault.LOST_AND_FORGOTTEN:
                self.forced += sum(s == kv_pb2.SECTION_STATUS_OK for s in response.statuses)
                if fault is CallFault.LOST_AND_FORGOTTEN:
                    self._forget(request)
                raise CallFailed(Code.UNAVAILABLE, "connection lost")
            case CallFault.HANGS:
                await asyncio.sleep(min(timeout_s, SILENT_S))
                is_lost = timeout_s > SILENT_S
                raise CallFailed(
                    Code.UNAVAILABLE if is_lost else Code.DEADLINE_EXCEEDED, "no answer"
                )
        return response

    @staticmethod
    def _all_sections(request: kv_pb2.BatchRequest, status: int) -> kv_pb2.BatchResponse:
        count = len(request.bodies)
        return kv_pb2.BatchResponse(
            statuses=[status] * count,  # type: ignore[list-item]  # an enum's number
            results=[b""] * count,
            details=["as told"] * count,
            leaders=[0] * count,
        )

    def _refuse(
        self, request: kv_pb2.BatchRequest, outcome: CommandOutcome
    ) -> kv_pb2.BatchResponse:
        response = self._all_sections(request, kv_pb2.SECTION_STATUS_OK)
        response.results[:] = [encode_refusal(outcome, 1)] * len(request.bodies)
        return response

    @staticmethod
    def _done(request: kv_pb2.BatchRequest, response: kv_pb2.BatchResponse) -> kv_pb2.BatchRequest:
        """Returns the accepted sections only, because a follower appends nothing to its log."""
        done = [
            number
            for number, status in enumerate(response.statuses)
            if status == kv_pb2.SECTION_STATUS_OK
        ]
        return kv_pb2.BatchRequest(
            partition_ids=[request.partition_ids[number] for number in done],
            bodies=[request.bodies[number] for number in done],
        )

    def _apply(self, request: kv_pb2.BatchRequest) -> None:
        for partition, body in zip(request.partition_ids, request.bodies, strict=True):
            self.cluster.partitions[partition].write(body)

    def _forget(self, request: kv_pb2.BatchRequest) -> None:
        for partition in request.partition_ids:
            self.cluster.partitions[partition].sessions.forget()
