"""Which commit logs still contain a watermark, and how a node numbers its runs."""

import pytest

from kvstore.cluster.watermarks import (
    RUNS_MAX,
    LogProgress,
    Run,
    Verdict,
    Watermark,
    begin_run,
    compare,
)

CURRENT, OUTDATED, GONE_ON = Verdict
SEEN = Watermark(run=20, batch=150)
FIRST, SECOND = Run(10, 1), Run(20, 101)


@pytest.mark.parametrize(
    ("runs", "synced_batch", "served_run", "verdict"),
    [
        pytest.param((FIRST, SECOND), 150, 20, CURRENT, id="the same run"),
        pytest.param((SECOND, Run(30, 151)), 150, 20, CURRENT, id="a restart"),
        pytest.param((Run(30, 200),), 250, 30, CURRENT, id="the run is forgotten"),
        pytest.param((SECOND, Run(30, 150)), 149, 20, OUTDATED, id="a snapshot of a running node"),
        pytest.param((FIRST, Run(30, 101)), 100, 10, OUTDATED, id="a copy of a stopped node"),
        pytest.param((SECOND, Run(30, 150)), 999, 20, OUTDATED, id="it has written past it"),
        pytest.param((FIRST, Run(30, 160)), 999, 10, OUTDATED, id="so has a node that was paused"),
        pytest.param((Run(30, 200),), 149, 0, OUTDATED, id="a copy from before the upgrade"),
        pytest.param((FIRST, SECOND), 149, 20, OUTDATED, id="a snapshot of the memory too"),
        pytest.param((FIRST, Run(30, 101)), 120, 30, GONE_ON, id="the copy has served"),
        pytest.param((Run(30, 101), Run(40, 200)), 199, 30, GONE_ON, id="before its restart"),
    ],
)
def test_a_log_is_current_if_the_same_run_has_written_the_watermarks_batch(
    runs, synced_batch, served_run, verdict
):
    progress = LogProgress(runs, synced_batch, served_run)
    assert compare(progress, SEEN, lacks_recovery=False) is verdict


def test_a_log_from_before_a_recovery_is_outdated_whatever_its_length():
    assert compare(LogProgress((Run(5, 900),), 999, 5), SEEN, lacks_recovery=True) is OUTDATED


def test_a_watermark_names_the_run_that_wrote_the_batch():
    assert LogProgress((FIRST, SECOND), 100).watermark() == Watermark(10, 100)
    assert LogProgress((FIRST, SECOND), 101).watermark() == Watermark(20, 101)
    assert LogProgress((SECOND,), 100).watermark() is None


def test_the_ids_of_runs_grow_even_if_the_clock_goes_back():
    runs = ()
    for batch, wall_ms in enumerate((5000, 5000, 10, 9000)):
        runs = begin_run(runs, batch, wall_ms, random_bits=999 - batch)
    ids = [run.id for run in runs]
    assert ids == sorted(set(ids))
    assert [run.first_batch for run in runs] == [1, 2, 3, 4]


def test_two_copies_that_start_at_one_moment_have_different_runs():
    assert begin_run((FIRST,), 7, 5000, 1) != begin_run((FIRST,), 7, 5000, 2)


def test_runs_that_wrote_nothing_displace_no_others():
    runs = (FIRST,)
    for wall_ms in range(100):
        runs = begin_run(runs, 100, wall_ms, 0)
    assert (runs[0], len(runs)) == (FIRST, 2)


def test_only_the_latest_runs_are_remembered():
    runs = ()
    for batch in range(100):
        runs = begin_run(runs, batch, 0, 0)
    assert [run.first_batch for run in runs] == list(range(101 - RUNS_MAX, 101))
