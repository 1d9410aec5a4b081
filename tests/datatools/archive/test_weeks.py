"""A continuous backup across its default ages, on moved clocks."""

import asyncio
import time
from functools import partial

import pytest

from kvstore import AsyncClient
from kvstore.cli.backups.backup_jobs import write_backup
from kvstore.datatools.archive.recorder import Recorder, Schedule
from kvstore.datatools.archive.retention import Ages
from kvstore.datatools.archive.store import DirectoryStore
from kvstore.errors import ConfigurationError
from tests.datatools.archive.conftest import TIMEOUT_S, end_ms, now_ms, state_at
from tests.support.waiting import block_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

DAY_S = 86_400


@pytest.mark.parametrize("is_idle", [False, True])
async def test_each_day_gets_a_base_and_only_the_last_week_can_be_restored(
    clusters, source, tmp_path, monkeypatch, is_idle
):
    monkeypatch.setattr(Schedule, "tidy_every_s", 0.05)
    folder, offset_s = tmp_path / "archive", 0
    states = {}

    def clock_ms():
        return now_ms() + 1000 * offset_s

    def bases():
        return sorted(folder.glob("bases/*"))

    source.put("day", "0")
    async with AsyncClient(clusters[0].endpoints, timeout_s=TIMEOUT_S) as kv:
        with DirectoryStore(folder) as store:
            write_base = partial(write_backup, with_clocks=True)
            recorder = Recorder(kv, store, Schedule(0.05, 7 * DAY_S), write_base, print, clock_ms)
            recorder._ages = ages = Ages(lambda: time.monotonic() + offset_s)
            task = asyncio.create_task(recorder.run())
            try:
                for day in (0, 1, 2, 8):
                    if not is_idle:
                        await kv.put("day", str(day))
                    old, offset_s = set(bases()) if day else set(), day * (DAY_S + 600)
                    since_ms = clock_ms()
                    await asyncio.to_thread(block_until, lambda old=old: set(bases()) - old)
                    await asyncio.to_thread(block_until, lambda at=since_ms: end_ms(folder) > at)
                    states[day] = end_ms(folder), dict(source.scan())
                    assert day == 8 or len(bases()) == day + 1
                    # A base begins to age when the recorder first sees it.
                    await asyncio.to_thread(
                        block_until, lambda: len(ages._latest_s) == len(bases())
                    )
                await asyncio.to_thread(block_until, lambda: len(bases()) == 3)
            finally:
                task.cancel()
                await asyncio.wait([task])
    with pytest.raises(ConfigurationError, match="cannot be restored"):
        state_at(folder, states.pop(0)[0], tmp_path / "state")
    for at_ms, state in states.values():
        assert state_at(folder, at_ms, tmp_path / "state") == state
