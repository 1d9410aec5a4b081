"""No increment is duplicated or lost in rounds of lost responses, kills, pauses and restarts.

The tests print their measurements.
"""

import asyncio
import time
from pathlib import Path
from random import Random

import pytest

from kvstore import AsyncClient, LocalCluster
from tests.support.counters import IncrementWorkload, ResponseDropper
from tests.support.leading import leading_node

pytestmark = [pytest.mark.chaos, pytest.mark.process, pytest.mark.timeout(900)]

RETRIES = 10_000
ROUNDS = 10


async def test_ten_thousand_forced_retries_make_no_duplicate(tmp_path: Path) -> None:
    dropper = ResponseDropper(0.5, Random(1))
    started_s = time.monotonic()
    with LocalCluster(data_dir=tmp_path / "cluster") as cluster:
        async with (
            AsyncClient(cluster.endpoints, open_channel=dropper.channel) as client,
            AsyncClient(cluster.endpoints) as reader,
        ):
            counting = IncrementWorkload(client, counters=128, callers=4, timeout_s=60.0)
            counting.start()
            async with asyncio.timeout(800):
                while dropper.commands < RETRIES:
                    await counting.wait_for_acks(10)
            await counting.finish()
            duplicates = await counting.verify(reader)
            print(
                f"\n{dropper.commands:,} commands were sent again after they were applied, in"
                f" {dropper.calls:,} calls without an answer: {counting.acknowledged:,} increments"
                f" acknowledged, {counting.unknown} unknown, {duplicates} more than that counted;"
                f" {time.monotonic() - started_s:.0f} s"
            )
            assert counting.unknown == 0
            assert counting.refused == 0
            assert duplicates == 0


async def test_increments_apply_once_despite_lost_responses_kills_pauses_and_restarts(
    tmp_path: Path,
) -> None:
    random, dropper = Random(1), ResponseDropper(0.2, Random(2))
    with LocalCluster(data_dir=tmp_path / "cluster") as cluster:
        async with (
            AsyncClient(cluster.endpoints, open_channel=dropper.channel) as client,
            AsyncClient(cluster.endpoints) as reader,
        ):
            counting = IncrementWorkload(client)
            counting.start()
            for number in range(ROUNDS):
                await counting.wait_for_acks(200)
                leads = await leading_node(reader)
                victim = leads if random.random() < 0.8 else random.choice(cluster.node_ids)
                if number % 3 == 0:
                    cluster.kill(victim)
                    await counting.wait_for_acks(200)
                    await asyncio.to_thread(cluster.up)
                elif number % 3 == 1:
                    cluster.pause(victim)
                    await counting.wait_for_acks(200)
                    cluster.resume(victim)
                else:
                    await asyncio.to_thread(cluster.stop, victim)
                    await counting.wait_for_acks(200)
                    await asyncio.to_thread(cluster.up)
            await counting.finish()
            applied = await counting.verify(reader)
            print(
                f"\n{ROUNDS} rounds, {dropper.commands:,} commands sent again after they were"
                f" applied: {counting.acknowledged:,} increments acknowledged, {counting.unknown}"
                f" unknown, of which {applied} were applied; {counting.refused} refused"
            )
