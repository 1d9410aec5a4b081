"""The defences against overload fail no call of a cluster that is slow for another reason."""

import asyncio

import pytest

from kvstore import KVStoreError
from tests.simulation.overload.load import (
    CALLS,
    ROWS,
    a_load,
    listing,
    on_both_listing_paths,
    transfer,
)

pytestmark = pytest.mark.timeout(900)

WHOLE_CORE = 1.0


async def any_work(kv, pick):
    await CALLS[("listing", "transfer", "lock", "update")[pick(4)]](kv, pick)


def distant_client(load, distance_s=0.15):
    for node in load.cluster.nodes:
        load.cluster.network.link("load", node.name).distance_s = distance_s
        load.cluster.network.link(node.name, "load").distance_s = distance_s


def slow_disks(load):
    for node in load.cluster.nodes:
        node.disk_speed.added_s = 0.2


@pytest.mark.parametrize("timeout_s", [2, 5])
@pytest.mark.parametrize("make_slow", [distant_client, slow_disks])
def test_distance_and_slow_disks_hold_nothing_back(make_slow, timeout_s):
    with a_load(4, timeout_s, partitions=4) as load:
        load.limit(WHOLE_CORE)
        make_slow(load)
        load.offer(any_work, 60, 6)
        load.stage.wait(timeout_s)
        assert len(load.calls) > 300
        assert load.errors() == []


@pytest.mark.parametrize("count", [1000, 10_000])
def test_a_gather_of_many_transactions_commits_all(count):
    async def gather():
        await asyncio.gather(*(load.call(transfer, load.clients[0]) for _ in range(count)))

    with a_load(1) as load:
        load.limit(WHOLE_CORE)
        load.run(gather())
        assert (len(load.calls), load.errors()) == (count, [])


def test_a_gather_of_listings_succeeds_after_a_slow_call():
    async def gather():
        await asyncio.gather(*(load.call(listing, load.clients[0]) for _ in range(500)))

    with a_load(1) as load:
        distant_client(load)
        load.run(listing(load.clients[0], lambda _count: 0))
        distant_client(load, 0.0)
        load.run(gather())
        assert load.errors() == []


@on_both_listing_paths
def test_a_transaction_may_sleep_list_and_run_another_in_an_overload(call, factor):
    async def outer(txn):
        await txn.get("outer")
        await asyncio.sleep(3)
        rows = [each async for each in kv.scan(prefix="row/00/", timeout_s=30)]
        await kv.update("inner", lambda _old: b"1", timeout_s=30)
        txn.put("outer", str(len(rows)))

    with a_load(8) as load:
        kv = load.new_client()
        load.limit(0.04)
        load.start_arrivals(call, 80 * factor, 12)
        load.stage.wait(3)
        load.run(kv.run(outer, timeout_s=60))
        assert load.run(kv.get_many(["inner", "outer"])) == {b"inner": b"1", b"outer": b"10"}


def test_slow_and_abandoned_scans_hold_nothing():
    async def read_slowly():
        abandoned = [kv.scan(prefix="row/") for _ in range(50)]
        for scan in abandoned:
            await anext(scan)
        rows = 0
        async for _ in kv.scan(prefix="row/"):
            rows += 1
            await asyncio.sleep(0.02)
        for scan in abandoned:
            await scan.aclose()
        return rows

    with a_load(1) as load:
        (kv,) = load.clients
        load.limit(0.2)
        load.start_arrivals(any_work, 20, 10)
        assert load.run(read_slowly()) == ROWS
        assert load.errors() == []


@pytest.mark.parametrize(("values", "size"), [(500, 100), (1, 1 << 20)], ids=["import", "1 MB"])
def test_small_calls_succeed_beside_bulk_writes(values, size):
    async def write(kv, pick):
        await kv.put_many({f"bulk/{pick(2000)}": bytes(size) for _ in range(values)})
        await asyncio.sleep(0.2)

    with a_load(4) as load:
        load.limit(0.2)
        load.start_arrivals(any_work, 30, 5)
        load.repeat(write, 2, 5)
        load.stage.wait(5)
        assert load.errors() == []


@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_no_call_fails_in_the_seconds_after_a_failover(fault):
    with a_load(4) as load:
        load.limit(WHOLE_CORE)
        load.start_arrivals(any_work, 60, 6)
        load.stage.wait(1)
        getattr(load.cluster.nodes[0], fault)()
        load.stage.wait(10)
        assert load.errors() == []
        assert max(each.ended_s - each.began_s for each in load.calls) < 3


def test_one_slow_node_holds_nothing_back_for_long():
    with a_load(4) as load:
        load.limit(WHOLE_CORE)
        load.cluster.nodes[0].cpu.share = 0.03
        load.offer(any_work, 25, 12)
        load.stage.wait(5)
        assert load.errors() == []


def test_a_partition_that_is_down_holds_up_no_other():
    async def update(kv, pick):
        await kv.update(f"{{{tags[pick(len(tags))]}}}{pick(9999)}", lambda _old: b"1")

    with a_load(2, nodes=4, replicas=1, partitions=8) as load:
        load.limit(WHOLE_CORE)
        kv, dead = load.clients[0], load.cluster.nodes[-1]
        load.run(kv.put_many({f"{{{tag}}}": b"" for tag in range(20)}))
        dead.pause()

        async def is_served(tag):
            try:
                return await kv.get(f"{{{tag}}}", timeout_s=1) is not None
            except KVStoreError:
                return False

        served = {tag: load.run(is_served(tag)) for tag in range(20)}
        tags, lost = [tag for tag in served if served[tag]], min(served, key=served.get)
        assert not served[lost]

        async def in_vain(kv, pick):
            with pytest.raises(KVStoreError):
                await kv.update(f"{{{lost}}}{pick(9999)}", lambda _old: b"1")

        load.start_arrivals(in_vain, 100, 6)
        load.offer(update, 50, 6)
        load.stage.wait(6)
        assert load.errors() == []
