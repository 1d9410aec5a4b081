"""`update` and `live` on real nodes, while leaders die, keys expire and the history is lost."""

import asyncio
import time

import pytest

from kvstore import AsyncClient, Client, Codec, HistoryGone, LocalCluster

pytestmark = pytest.mark.process


@pytest.fixture
def nodes(tmp_path):
    with LocalCluster(
        partitions=4, data_dir=tmp_path, settings={"history_bytes": 1 << 20}
    ) as nodes:
        yield nodes


@pytest.mark.parametrize("updates", [1000, pytest.param(10_000, marks=pytest.mark.chaos)])
async def test_concurrent_updates_of_new_and_old_keys_survive_a_leaders_kill(nodes, updates):
    numbers, keys = iter(range(updates)), [f"cart/{number}" for number in range(updates // 10)]

    async def work(carts):
        for number in numbers:
            if number == updates // 2:
                await asyncio.to_thread(nodes.kill, (await carts.locate(keys[number // 10])).leader)
            await carts.update(keys[number // 10], lambda items, new=number: [*(items or []), new])

    async with (
        AsyncClient(nodes.endpoints, timeout_s=120) as one,
        AsyncClient(nodes.endpoints, timeout_s=120) as other,
    ):
        views = [kv.with_codec(Codec.JSON) for kv in (one, other)]
        await views[0].put_many({key: [] for key in keys[::2]})
        await asyncio.gather(*(work(carts) for carts in views * 25))
        stored = [number for items in (await views[0].get_many(keys)).values() for number in items]
    assert sorted(stored) == list(range(updates))


def write_until_history_is_gone(kv):
    """Writes until the history no longer reaches back to now. Only writes trim it by size."""
    with kv.watch(prefix="web/") as changes:
        cursor = changes.cursor
    for _ in range(300):
        kv.put_many({f"large/{each}": bytes(100_000) for each in range(8)})
        try:
            with kv.watch(cursor=cursor):
                time.sleep(0.1)
        except HistoryGone:
            return
    pytest.fail("the history was not trimmed")


async def test_a_mapping_equals_a_scan_after_kills_a_lost_history_and_expiries(nodes):
    async def becomes_equal():
        async with asyncio.timeout(120):
            while not (live.is_current and live.copy() == await asyncio.to_thread(scan)):
                await live.wait_for_change(wait_s=0.1)

    def scan():
        return dict(writer.scan(prefix="web/"))

    with Client(nodes.endpoints, timeout_s=60) as writer:
        writer.put_many({f"web/{number}": "first" for number in range(40)})
        async with AsyncClient(nodes.endpoints, timeout_s=60) as kv, kv.live(prefix="web/") as live:
            for number, node in enumerate(nodes.node_ids):
                await asyncio.to_thread(nodes.kill, node)
                await kv.put_many({f"web/{each}": node for each in range(number, 40, 4)})
                await kv.put(f"web/{number}", "brief", ttl=0.3)
                await asyncio.to_thread(nodes.start, node)
                await kv.wait_for(f"web/{number}", "gone")
                await becomes_equal()

            # These calls block the event loop, so the mapping misses more than the history holds.
            watch = live._watch
            for number in range(10, 30):
                writer.delete(f"web/{number}")
                if number in (20, 25):  # the second time, no poll is in flight any more
                    write_until_history_is_gone(writer)
            await becomes_equal()
            assert live._watch is not watch
            assert len(live) == 17
