"""A client and a fake cluster in virtual time, over links of limited rate."""

import asyncio
from collections.abc import Awaitable, Callable
from random import Random
from typing import Any

from kvstore import AsyncClient
from kvstore.client.transport.channel import BATCH
from kvstore.generated.kvstore.v1 import admin_pb2, kv_pb2
from kvstore.net.methods import Method
from tests.client.fake_cluster import FakeNode
from tests.client.memory_world import MemoryChannel, World

MIB = 1 << 20
SLICE_BYTES = 16 << 10


class ThinWorld(World):
    """The client's link carries `bytes_per_s`, in slices of all messages in turn."""

    def __init__(self, bytes_per_s: float = MIB) -> None:
        super().__init__(iter([]))
        self.bytes_per_s = bytes_per_s
        self.carried = 0
        self.call_bytes: list[int] = []
        """The size of each Batch request."""
        self.open_calls = 0
        self.paused: set[int] = set()
        """The replicas that answer no Batch call."""
        self.refusal: int | None = None
        """The status of all sections, if any."""
        self.work_s = 0.0
        """How long a node works on a call. As on real nodes, a write is in doubt if that takes over
        nine tenths of the call's timeout."""
        self.is_stalled = False
        """Whether the nodes report that they cannot commit."""
        self.node_bytes_per_s: dict[int, float] = {}
        """The rate of the responses of replicas that have slower links of their own."""
        self.delay_s: Callable[[kv_pb2.BatchRequest], float] = lambda _request: 0
        """How long a proxy keeps a request."""
        self.applies_cancelled = False
        """Whether that proxy delivers a request even if its call is cancelled meanwhile."""
        self.cancelled = 0
        self._held = 0
        self._free_s = 0.0

    def check(self, test: Callable[[AsyncClient], Awaitable[None]], *, bulk: bool = False) -> None:
        async def main() -> None:
            kv = AsyncClient(
                list(self._nodes),
                random=Random(1),
                open_channel=lambda address: ThinChannel(self, self._nodes[address]),
            )
            kv._core.has_idle_timeout = bulk
            async with kv:
                await kv.cluster_map()
                await test(kv)

        self.run(main)

    async def preload(self, kv: AsyncClient, items: dict[bytes, bytes]) -> None:
        """Writes `items` as if the link were fast."""
        bytes_per_s, self.bytes_per_s = self.bytes_per_s, 1e12
        await kv.put_many(items)
        self.bytes_per_s, self.carried = bytes_per_s, 0

    async def carry(self, size: int, on_progress: Callable[[], None], rate: float = 0) -> None:
        for left in range(size, 0, -SLICE_BYTES):
            part, now_s = min(left, SLICE_BYTES), self.loop.time()
            self._free_s = max(self._free_s, now_s) + part / self.bytes_per_s
            self.carried += part
            await asyncio.sleep(max(self._free_s - now_s, rate and part / rate))
            if left > part:
                on_progress()

    def status(self, node: FakeNode) -> admin_pb2.StatusResponse:
        status = super().status(node)
        for replica in status.replicas:
            replica.last_index, replica.is_stalled = self._held, self.is_stalled
        return status

    async def batch(
        self, node: FakeNode, request: kv_pb2.BatchRequest, timeout_s: float
    ) -> kv_pb2.BatchResponse:
        arrives_s = self.loop.time() + self.delay_s(request)
        try:
            await asyncio.sleep(arrives_s - self.loop.time())
        except asyncio.CancelledError:
            self.cancelled += 1
            if self.applies_cancelled:
                self.loop.call_at(arrives_s, node.honest, request)
            raise
        self._held += 1
        try:
            if node.replica in self.paused:
                await asyncio.Event().wait()
            if self.refusal is not None:
                return self._all_sections(request, self.refusal)
            await asyncio.sleep(min(self.work_s, 0.9 * timeout_s))
        finally:
            self._held -= 1
        if self.work_s > 0.9 * timeout_s:
            return self._all_sections(request, kv_pb2.SECTION_STATUS_UNKNOWN)
        return node.honest(request)


class ThinChannel(MemoryChannel):
    _world: ThinWorld

    async def call(self, method: Method[Any, Any], request: Any, timeout_s: float) -> Any:
        if method.path != BATCH.path:
            return await super().call(method, request, timeout_s)
        world, on_progress = self._world, method.on_progress or (lambda: None)
        world.open_calls += 1
        world.call_bytes.append(request.ByteSize())
        try:
            await world.carry(request.ByteSize(), on_progress)
            response = await world.batch(self._node, request, timeout_s)
            rate = world.node_bytes_per_s.get(self._node.replica, 0)
            await world.carry(response.ByteSize(), on_progress, rate)
        finally:
            world.open_calls -= 1
        return response


def values(count: int, size: int, prefix: bytes = b"") -> dict[bytes, bytes]:
    return {b"%b%04d" % (prefix, number): bytes(size) for number in range(count)}
