"""Real nodes apply each write once despite lost responses. tests/chaos adds kills and pauses."""

import asyncio
from pathlib import Path
from random import Random

import pytest

from kvstore import AsyncClient, LocalCluster
from tests.support.counters import IncrementWorkload, ResponseDropper

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

RETRIES = 200


async def test_a_write_retried_after_a_lost_response_is_applied_once(tmp_path: Path) -> None:
    dropper = ResponseDropper(0.5, Random(1))
    with LocalCluster(data_dir=tmp_path / "cluster") as cluster:
        async with (
            AsyncClient(cluster.endpoints, open_channel=dropper.channel) as client,
            AsyncClient(cluster.endpoints) as reader,
        ):
            counting = IncrementWorkload(client, timeout_s=60.0)
            counting.start()
            async with asyncio.timeout(120):
                while dropper.commands < RETRIES:
                    await counting.wait_for_acks(10)
            await counting.finish()
            await counting.verify(reader)
            assert counting.unknown == 0
            assert counting.refused == 0
