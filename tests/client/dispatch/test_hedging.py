"""A call without a response is sent again beside the first, within a budget. In virtual time."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from kvstore import AsyncClient, OutcomeUnknown, Stale
from kvstore.client.dispatch.outbox import HEDGES_BURST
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
