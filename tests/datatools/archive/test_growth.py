"""How much room a continuous backup takes if one small key changes every second."""

from collections import deque

import pytest

from kvstore.datatools.archive.names import Base, Increment
from kvstore.datatools.archive.recorder import Schedule
from kvstore.datatools.archive.store import DirectoryStore
from kvstore.datatools.archive.tail import Tail
from kvstore.datatools.archive.timeline import Timeline

DAY_S = 86_400
SCHEDULE = Schedule(interval_s=1, keep_s=7 * DAY_S)
INCREMENT_BYTES = 1000
BLOCK_BYTES = 4096
DATA_BYTES = 200_000_000


def seconds_with_bases(store, data_bytes, seconds):
    """Yields the seconds in which the backup writes a base."""
    tail, age_ms_max = Tail.load(Timeline(store)), SCHEDULE.base_age_ms_max
    for second in range(1, seconds + 1):
        tail.add_increment(Increment(second, 1, 1000 * second, INCREMENT_BYTES), None, None)
        if tail.needs_base(1000 * second, age_ms_max):
            tail.add_base(Base(second, second, tail.chain, 1000 * second, data_bytes))
            yield second


def test_in_a_directory_small_increments_bring_only_the_daily_base(tmp_path):
    bases = seconds_with_bases(DirectoryStore(tmp_path), DATA_BYTES, DAY_S + 1)
    assert list(bases) == [1, DAY_S + 1]


@pytest.mark.chaos
@pytest.mark.timeout(600)
def test_in_a_month_the_directory_for_200_mb_stays_under_5_gb(tmp_path):
    kept, peak_bytes = deque(), 0
    for now_s in seconds_with_bases(DirectoryStore(tmp_path), DATA_BYTES, 30 * DAY_S):
        kept.append(now_s)
        while len(kept) > 1 and kept[1] <= now_s - SCHEDULE.keep_s - SCHEDULE.tidy_every_s:
            kept.popleft()
        peak_bytes = max(peak_bytes, len(kept) * DATA_BYTES + (now_s - kept[0]) * BLOCK_BYTES)
    assert 4.6e9 < peak_bytes < 4.7e9


@pytest.mark.parametrize(("data_bytes", "file_cost_bytes"), [(1 << 20, 0), (DATA_BYTES, 64 << 10)])
def test_bases_are_hourly_if_they_are_small_or_each_file_costs_a_request(
    tmp_path, data_bytes, file_cost_bytes
):
    store = DirectoryStore(tmp_path)
    store.file_cost_bytes = file_cost_bytes
    assert list(seconds_with_bases(store, data_bytes, 8000)) == [1, 3601, 7201]
