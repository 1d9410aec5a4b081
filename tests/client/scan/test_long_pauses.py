"""A consistent scan across its limit on pauses, on a moved clock."""

import asyncio
from contextlib import aclosing, nullcontext
from typing import Any

import pytest

from kvstore import AsyncClient, ScanExpired
from kvstore.client.scan.scan import KEEP_ALIVE_AFTER_S
from tests.client.fake_cluster import FakeCluster, dispatcher_of
from tests.support.waiting import until

pytestmark = pytest.mark.usefixtures("scans_by_leaders")

KEYS = [b"%03d" % number for number in range(100)]
IDLE_STEPS_MAX = 6
"""Nodes close a view after 30 s without a request."""


async def pause(kv: AsyncClient, cluster: FakeCluster, minutes: int) -> None:
    loop: Any = asyncio.get_running_loop()
    requests: list[list[int]] = []
    for _ in range(round(60 * minutes / KEEP_ALIVE_AFTER_S)):
        await until(lambda: not any(list(lane.in_flight) for lane in dispatcher_of(kv).lanes))
        requests.append([len(partition.scans) for partition in cluster.partitions])
        for number, partition in enumerate(cluster.partitions):
            recent = [each[number] for each in requests[-IDLE_STEPS_MAX - 1 :]]
            if len(recent) > IDLE_STEPS_MAX and recent[0] == recent[-1]:
                partition.views.clear()
        loop._counting.idle_s += KEEP_ALIVE_AFTER_S
        await asyncio.sleep(0.001)


@pytest.mark.parametrize(("pauses_minutes", "expires"), [([9, 9], False), ([11], True)])
async def test_only_a_pause_of_ten_minutes_ends_a_consistent_scan(
    kv: AsyncClient, cluster: FakeCluster, pauses_minutes: list[int], expires: bool
) -> None:
    cluster.page_keys_max = 3
    await kv.put_many(dict.fromkeys(KEYS, b""))
    found = []
    async with aclosing(kv.scan_keys(consistent=True)) as scan:
        for minutes in pauses_minutes:
            found.append(await anext(scan))
            await pause(kv, cluster, minutes)
        with pytest.raises(ScanExpired) if expires else nullcontext():
            assert found + [key async for key in scan] == KEYS
