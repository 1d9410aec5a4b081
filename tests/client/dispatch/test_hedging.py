"""A call without a response is sent again beside the first, within a budget. In virtual time."""

import asyncio
from random import Random

import pytest

from kvstore import (
    AsyncClient,
    InvalidArgument,
    OutcomeUnknown,
    PermissionDenied,
    Stale,
    Unavailable,
)
from kvstore.client.dispatch.outbox import HEDGES_BURST
from kvstore.codec.byteslist import encode_positions
from kvstore.generated.kvstore.v1 import kv_pb2
from tests.client.thin_world import MIB, ThinWorld

NEVER_S = 1e6


def delays(*seconds):
    """Delays the next calls by `seconds` each, and no later ones."""
    left = iter(seconds)
    return lambda _request: next(left, 0)


@pytest.mark.parametrize("size", [10, MIB], ids=["small", "large"])
@pytest.mark.parametrize(("losses", "within_s"), [(1, 1.2), (2, 2.7), (3, 5.2)])
def test_lost_calls_are_repeated_at_growing_intervals_and_cancelled(size, losses, within_s):
    world = ThinWorld(1000 * MIB)

    async def test(kv: AsyncClient) -> None:
        for call in (
            lambda: kv.put("k", bytes(size), timeout_s=9),
            lambda: kv.get("k", timeout_s=9),
        ):
            world.delay_s, began_s = delays(*[NEVER_S] * losses), world.loop.time()
            assert await call() in (1, bytes(size))
            assert 2 ** (losses - 1) <= world.loop.time() - began_s < within_s
            await asyncio.sleep(0.001)
            assert not world.open_calls
        assert len(world.call_bytes) == 2 * (losses + 1)

    world.check(test)


def test_a_path_that_keeps_losing_calls_does_not_exhaust_the_budget():
    world = ThinWorld()

    async def test(kv: AsyncClient) -> None:
        for number in range(1, 5 * HEDGES_BURST):
            world.delay_s = delays(NEVER_S)
            assert await kv.increment("key") == number

    world.check(test)


def test_a_stuck_partition_holds_up_no_other_in_its_call():
    world = ThinWorld()
    world.cluster.lead_all(1)
    keys = {world.cluster.partition_of(b"%d" % each): b"%d" % each for each in range(50)}
    world.delay_s = lambda request: NEVER_S if 0 in request.partition_ids else 0

    async def test(kv: AsyncClient) -> None:
        stuck, *others = [asyncio.ensure_future(kv.put(keys[each], "x")) for each in range(4)]
        await asyncio.wait_for(asyncio.gather(*others), 1.2)
        with pytest.raises(OutcomeUnknown):
            await stuck

    world.check(test)


@pytest.mark.parametrize(("kind", "spread_s"), [("increment", 0), ("get", 2), ("session", 2)])
def test_hedges_add_at_most_a_tenth_to_an_overload(kind, spread_s):
    world, random, calls = ThinWorld(), Random(1), 200

    async def test(kv: AsyncClient) -> None:
        for _ in range(calls):
            world.delay_s = lambda _request: 2.5 + random.uniform(0, spread_s)
            if kind == "increment":
                await kv.increment("key", timeout_s=60)
            else:
                level = "session" if kind == "session" else "linearizable"
                await kv.get("key", consistency=level, timeout_s=60)
        assert calls + HEDGES_BURST < len(world.call_bytes) <= 1.1 * calls + HEDGES_BURST

    world.run_s_max = 10 * calls
    world.check(test)


def test_a_refused_hedge_of_a_read_is_not_retried():
    world = ThinWorld()

    async def test(kv: AsyncClient) -> None:
        world.delay_s = delays(1.9)
        world.refusal = kv_pb2.SECTION_STATUS_OVERLOADED
        world.loop.call_later(1.8, setattr, world, "refusal", None)
        assert await kv.get("key") is None
        assert len(world.call_bytes) == 2

    world.check(test)


@pytest.mark.parametrize("seed", range(5))
def test_hedged_writes_apply_once_whichever_attempt_arrives_first(seed):
    world, random = ThinWorld(), Random(seed)
    world.applies_cancelled = True
    world.delay_s = lambda _request: random.choice([0] * 12 + [1.01, 1.5, 3])

    async def count(kv: AsyncClient) -> list[int]:
        return [await kv.increment("key", timeout_s=60) for _ in range(50)]

    async def test(kv: AsyncClient) -> None:
        counts = await asyncio.gather(*(count(kv) for _ in range(3)))
        await asyncio.sleep(5)
        assert sorted(each for some in counts for each in some) == list(range(1, 151))
        assert await kv.get("key") == b"150"
        assert world.cancelled > 0

    world.check(test)


@pytest.mark.parametrize("slow", [{2}, {2, 3}], ids=["one", "two"])
@pytest.mark.parametrize("consistency", ["session", Stale(60)], ids=str)
def test_replica_reads_leave_slow_followers_and_then_avoid_them(consistency, slow):
    world = ThinWorld(100 * MIB)

    async def test(kv: AsyncClient) -> None:
        await kv.put("key", bytes(MIB))
        world.node_bytes_per_s, began_s = dict.fromkeys(slow, 50_000), world.loop.time()
        for _ in range(20):
            assert await kv.get("key", consistency=consistency) == bytes(MIB)
        assert 1 < world.loop.time() - began_s < 3

    world.check(test)


def test_replica_reads_on_a_thin_link_try_each_other_replica_once_and_briefly():
    world = ThinWorld(MIB / 4)

    async def test(kv: AsyncClient) -> None:
        await world.preload(kv, {b"key": bytes(MIB)})
        for _ in range(6):
            assert await kv.get("key", consistency="session") == bytes(MIB)
        assert world.carried < 6.2 * MIB

    world.check(test)


def refuse(world, status, is_refused):
    """Makes the nodes refuse the first operation of each call for which `is_refused` holds."""
    for node in world.cluster.nodes.values():

        def answer(request, node=node, honest=node.honest):
            if not is_refused(node, request):
                return honest(request)
            response = world._all_sections(request, status)
            response.results[0] = encode_positions([0])
            return response

        node.honest = answer


@pytest.mark.parametrize(
    ("status", "error"),
    [
        (kv_pb2.SECTION_STATUS_DENIED, PermissionDenied),
        (kv_pb2.SECTION_STATUS_INVALID, InvalidArgument),
    ],
)
def test_a_bad_write_fails_alone_although_its_batch_was_hedged(status, error):
    world = ThinWorld()
    world.delay_s = delays(1.5, 1.5)
    refuse(world, status, lambda _node, request: b"{t}bad" in request.bodies[0])

    async def test(kv: AsyncClient) -> None:
        bad, good = [asyncio.ensure_future(kv.put(key, "x")) for key in ("{t}bad", "{t}good")]
        assert await good == 1
        with pytest.raises(error):
            await bad

    world.check(test)


@pytest.mark.parametrize("is_lost", [False, True], ids=["slow", "lost"])
@pytest.mark.parametrize("lagging", [None, 1], ids=["current", "lagging"])
def test_a_large_value_crosses_a_thin_link_once_whichever_replica_sends_it(is_lost, lagging):
    world, asked = ThinWorld(MIB / 10), {}

    async def test(kv: AsyncClient) -> None:
        await world.preload(kv, {b"key": bytes(MIB)})
        world.delay_s = delays(NEVER_S if is_lost else 0)
        refuse(
            world,
            kv_pb2.SECTION_STATUS_BEHIND,
            lambda node, _: asked.setdefault(node.replica, len(asked) + is_lost) == lagging,
        )
        assert await kv.get("key", consistency="session", timeout_s=15) == bytes(MIB)
        assert world.carried < 1.2 * MIB

    world.check(test)


def test_the_large_result_of_a_hedged_write_crosses_a_thin_link_once():
    world = ThinWorld(MIB / 10)

    async def test(kv: AsyncClient) -> None:
        await world.preload(kv, {b"key": bytes(MIB)})
        world.delay_s = delays(1.3, 0.3)
        await kv.delete("key", return_previous=True, timeout_s=15)
        assert MIB < world.carried < 1.1 * MIB

    world.check(test)


@pytest.mark.parametrize("before", [(0, NEVER_S), (NEVER_S, 0)], ids=["hedge", "first"])
def test_a_silent_attempt_does_not_time_out_a_scan_whose_page_arrives(before):
    world = ThinWorld(MIB / 10)
    partition, delay_s = world.cluster.partition_of(b"key"), delays(*before)

    async def test(kv: AsyncClient) -> None:
        await world.preload(kv, {b"key": bytes(MIB)})
        world.delay_s = lambda request: (
            delay_s(request) if partition in request.partition_ids else 0
        )
        assert [key async for key, _ in kv.scan(consistency="session", timeout_s=3)] == [b"key"]
        assert world.carried < 1.1 * MIB

    world.check(test)


@pytest.mark.parametrize("hung", [1, 2, 3])
def test_reads_leave_a_hung_replica_although_an_outage_has_spent_the_budget(hung):
    world = ThinWorld()

    async def test(kv: AsyncClient) -> None:
        world.paused.update(world.cluster.nodes)
        for _ in range(4):
            with pytest.raises(Unavailable):
                await kv.get("key", consistency="session")
        world.paused = {hung}
        for _ in range(6):
            assert await kv.get("key", consistency="session") is None
            await asyncio.sleep(3)

    world.check(test)
