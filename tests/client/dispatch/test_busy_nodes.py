"""A client adds no work to busy nodes, and prefers quick replicas. In virtual time."""

import asyncio

import pytest

from kvstore import ClientClosed, DeadlineExceeded, OutcomeUnknown, Stale
from tests.client.fake_cluster import dispatcher_of
from tests.client.thin_world import MIB, ThinWorld


def announce_overload(kv):
    dispatcher = dispatcher_of(kv)
    for node in dispatcher.routing.nodes.values():
        dispatcher.health.record_delay(node.address, 800, True)


def test_a_slow_call_is_not_repeated_in_an_overload_and_its_error_says_why():
    world = ThinWorld()

    async def test(kv):
        announce_overload(kv)
        world.delay_s = lambda _request: 1e6
        with pytest.raises(OutcomeUnknown, match=r"\(.*, overloaded\) had the write"):
            await kv.put("key", "value", timeout_s=2)
        with pytest.raises(DeadlineExceeded, match=r"\(.*, overloaded\) had the read"):
            await kv.get("key", timeout_s=2)
        assert len(world.call_bytes) == 2

    world.check(test)


def test_stale_reads_spend_little_time_at_a_slow_replica_and_return_to_it():
    world = ThinWorld(100 * MIB)
    batch, served, slow_s = world.batch, [], {1: 0.1}

    async def slow_at_first_node(node, request, timeout_s):
        served.append(node.replica)
        await asyncio.sleep(slow_s.get(node.replica, 0.002))
        return await batch(node, request, timeout_s)

    async def read_for(kv, seconds):
        served.clear()
        until_s = world.loop.time() + seconds
        while world.loop.time() < until_s:
            await kv.get("key", consistency=Stale(5.0))

    async def test(kv):
        world.batch = slow_at_first_node
        await read_for(kv, 5)
        assert len(served) > 0.9 * 5 / 0.002
        slow_s.clear()
        await asyncio.sleep(4)
        await read_for(kv, 1)
        assert served.count(1) > len(served) / 4

    world.check(test)


def test_a_client_closes_quietly_while_operations_wait_behind_slow_calls():
    world = ThinWorld()

    async def test(kv):
        world.delay_s = lambda _request: 1e6
        first = [asyncio.create_task(kv.get(f"key{number}")) for number in range(20)]
        await asyncio.sleep(0.001)
        queued = [asyncio.create_task(kv.get(f"key{number}")) for number in range(20)]
        await asyncio.sleep(0.001)
        dispatcher = dispatcher_of(kv)
        await kv.aclose()
        for queue in dispatcher.reads.queues:
            dispatcher.park(queue)  # as a response does that arrives during the close
        results = await asyncio.gather(*first, *queued, return_exceptions=True)
        assert all(isinstance(each, ClientClosed) for each in results)

    world.check(test)


def test_closing_a_scan_ends_the_loop_of_a_task_that_waits_for_a_page():
    world = ThinWorld()

    async def test(kv):
        async def read():
            return [each async for each in scan]

        world.delay_s = lambda _request: 1e6
        scan, began_s = kv.scan(), world.loop.time()
        reader = asyncio.create_task(read())
        await asyncio.sleep(0.1)
        await scan.aclose()
        assert await reader == []
        assert world.loop.time() - began_s < 0.2

    world.check(test)
