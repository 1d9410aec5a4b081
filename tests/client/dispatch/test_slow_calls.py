"""The client gives up on silence, not on duration. In virtual time, over a link of limited rate."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from random import Random
from typing import Any

import pytest

from kvstore import (
    AsyncClient,
    BatchFailed,
    DeadlineExceeded,
    Outcome,
    OutcomeUnknown,
    Stale,
    Unavailable,
)
from kvstore.client.dispatch import call_size, lane
from kvstore.client.transport.channel import BATCH
from kvstore.generated.kvstore.v1 import kv_pb2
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

    async def carry(self, size: int, on_progress: Callable[[], None] | None = None) -> None:
        for left in range(size, 0, -SLICE_BYTES):
            part, now_s = min(left, SLICE_BYTES), self.loop.time()
            self._free_s = max(self._free_s, now_s) + part / self.bytes_per_s
            self.carried += part
            await asyncio.sleep(self._free_s - now_s)
            if on_progress is not None and left > part:
                on_progress()

    async def batch(
        self, node: FakeNode, request: kv_pb2.BatchRequest, timeout_s: float
    ) -> kv_pb2.BatchResponse:
        self.call_bytes.append(request.ByteSize())
        await self.carry(request.ByteSize())
        if node.replica in self.paused:
            await asyncio.Event().wait()
        if self.refusal is not None:
            return self._all_sections(request, self.refusal)
        await asyncio.sleep(min(self.work_s, 0.9 * timeout_s))
        if self.work_s > 0.9 * timeout_s:
            return self._all_sections(request, kv_pb2.SECTION_STATUS_UNKNOWN)
        return node.honest(request)


class ThinChannel(MemoryChannel):
    _world: ThinWorld

    async def call(self, method: Method[Any, Any], request: Any, timeout_s: float) -> Any:
        if method.path != BATCH.path:
            return await super().call(method, request, timeout_s)
        self._world.open_calls += 1
        try:
            response = await self._world.batch(self._node, request, timeout_s)
            await self._world.carry(response.ByteSize(), method.on_progress)
        finally:
            self._world.open_calls -= 1
        return response


def values(count: int, size: int, prefix: bytes = b"") -> dict[bytes, bytes]:
    return {b"%b%04d" % (prefix, number): bytes(size) for number in range(count)}


# --- slow is not dead


@pytest.mark.parametrize("consistency", ["linearizable", "session", Stale(60)], ids=str)
def test_a_read_that_takes_long_to_arrive_is_requested_once(consistency: Any) -> None:
    world = ThinWorld(MIB / 20)

    async def test(kv: AsyncClient) -> None:
        await world.preload(kv, {b"key": bytes(MIB)})
        assert await kv.get("key", consistency=consistency, timeout_s=30) == bytes(MIB)
        assert world.carried < 1.01 * MIB

    world.check(test)


def test_a_write_that_takes_minutes_to_replicate_is_sent_once() -> None:
    world = ThinWorld()
    world.work_s = 100

    async def test(kv: AsyncClient) -> None:
        assert await kv.put("key", bytes(MIB), timeout_s=120) == 1
        assert len(world.call_bytes) == 1

    world.check(test)


def test_a_large_write_is_not_sent_again_for_the_last_moments_of_its_timeout() -> None:
    world = ThinWorld(100 * MIB)
    world.work_s = 100

    async def test(kv: AsyncClient) -> None:
        with pytest.raises(OutcomeUnknown, match="as told"):
            await kv.put("key", bytes(MIB), timeout_s=10)
        assert len(world.call_bytes) == 1

    world.check(test)


def test_small_writes_that_overtake_a_large_one_do_not_get_it_resent() -> None:
    world = ThinWorld(MIB / 10)

    async def test(kv: AsyncClient) -> None:
        large = asyncio.ensure_future(kv.put("{t}large", bytes(MIB), timeout_s=60))
        await asyncio.sleep(0.1)
        world.bytes_per_s = MIB / 30
        for number in range(300):
            await kv.put("{t}small", str(number), timeout_s=60)
        await large
        assert sum(size > MIB for size in world.call_bytes) == 1

    world.check(test)


def test_the_deadline_ends_a_read_that_is_still_arriving_and_its_transfer() -> None:
    world = ThinWorld(MIB / 20)

    async def test(kv: AsyncClient) -> None:
        await world.preload(kv, {b"key": bytes(MIB)})
        began_s = world.loop.time()
        with pytest.raises(DeadlineExceeded):
            await kv.get("key", timeout_s=3)
        assert world.loop.time() - began_s < 3.1
        await asyncio.sleep(0.6)
        assert not world.open_calls

    world.check(test)


# --- silent nodes


def test_a_read_leaves_a_paused_leader_as_soon_as_another_node_leads() -> None:
    world = ThinWorld()
    partition = world.cluster.partitions[world.cluster.partition_of(b"key")]

    async def test(kv: AsyncClient) -> None:
        await kv.put("key", "value")
        world.paused.add(partition.leader)
        world.loop.call_later(0.6, setattr, partition, "leader", partition.leader % 3 + 1)
        began_s = world.loop.time()
        assert await kv.get("key", timeout_s=60) == b"value"
        assert world.loop.time() - began_s < 1
        await asyncio.sleep(0.6)
        assert not world.open_calls

    world.check(test)


def test_session_reads_leave_a_paused_replica_after_a_second() -> None:
    world = ThinWorld()

    async def test(kv: AsyncClient) -> None:
        await kv.put("key", "value")
        world.paused.add(1)
        began_s = world.loop.time()
        for _ in range(10):
            assert await kv.get("key", consistency="session", timeout_s=60) == b"value"
        assert 1 <= world.loop.time() - began_s < 1.2

    world.check(test)


# --- the size of calls


def test_calls_shrink_on_a_thin_link_and_grow_on_a_fast_one() -> None:
    world = ThinWorld(MIB / 2)

    async def test(kv: AsyncClient) -> None:
        await kv.put_many(values(800, 10_000, b"{t}"), timeout_s=60)
        assert max(world.call_bytes) <= call_size.CALL_BYTES_FIRST
        assert max(world.call_bytes[-5:]) <= MIB / 2
        assert world.carried < 1.02 * 8_000_000
        world.bytes_per_s = 1000 * MIB
        await kv.put_many(values(1600, 10_000, b"{t}"))
        assert max(world.call_bytes) > 3 * MIB

    world.check(test)


def test_a_bulk_write_that_runs_out_of_time_keeps_what_has_arrived() -> None:
    world = ThinWorld()

    async def test(kv: AsyncClient) -> None:
        with pytest.raises(BatchFailed) as raised:
            await kv.put_many(values(800, 10_000, b"{t}"), timeout_s=5)
        unknown = [each.outcome is Outcome.UNKNOWN for each in raised.value.failed.values()]
        assert len(raised.value.failed) < 500
        assert sum(unknown) <= lane.LARGE_WRITES_MAX * MIB / 10_000

    world.check(test)


# --- bulk jobs


def test_a_scan_outlasts_its_timeout_while_pages_arrive() -> None:
    world = ThinWorld(MIB / 10)
    items = values(12, MIB)

    async def test(kv: AsyncClient) -> None:
        await world.preload(kv, items)
        assert {key: value async for key, value in kv.scan(timeout_s=2)} == items
        assert world.carried < 1.01 * 12 * MIB

    world.check(test)


def test_the_reads_and_writes_of_a_bulk_job_outlast_their_timeout_while_bytes_move() -> None:
    world = ThinWorld(MIB / 10)
    items = values(8, MIB)

    async def test(kv: AsyncClient) -> None:
        await kv.put_many(items)
        assert await kv.get_many(items) == items
        assert world.carried < 1.01 * 16 * MIB

    world.check(test, bulk=True)


def test_a_scan_of_a_silent_node_ends_at_its_timeout() -> None:
    world = ThinWorld()
    world.paused.add(1)

    async def test(kv: AsyncClient) -> None:
        began_s = world.loop.time()
        with pytest.raises(Unavailable):
            await anext(kv.scan(timeout_s=2))
        assert world.loop.time() - began_s < 2.1

    world.check(test, bulk=True)


@pytest.mark.parametrize(
    "refusal", [kv_pb2.SECTION_STATUS_OVERLOADED, kv_pb2.SECTION_STATUS_UNAVAILABLE]
)
def test_a_bulk_job_gives_up_on_a_write_that_keeps_being_refused(refusal: int) -> None:
    world = ThinWorld()
    world.refusal = refusal
    world.cluster.map_has_leaders = refusal == kv_pb2.SECTION_STATUS_OVERLOADED

    async def test(kv: AsyncClient) -> None:
        began_s = world.loop.time()
        with pytest.raises(BatchFailed):
            await kv.put_many(values(1, MIB))
        assert world.loop.time() - began_s < 7

    world.check(test, bulk=True)


def test_a_bulk_job_gives_up_on_a_leader_that_never_finishes_a_write() -> None:
    world = ThinWorld()
    world.paused.update(world.cluster.nodes)

    async def test(kv: AsyncClient) -> None:
        began_s = world.loop.time()
        with pytest.raises(OutcomeUnknown):
            await kv.put("key", bytes(MIB))
        assert world.loop.time() - began_s < lane.LARGE_WRITE_S_MAX + 6

    world.check(test, bulk=True)
