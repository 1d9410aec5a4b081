"""The overload benchmark offers calls on a schedule, and reports what became of them."""

import asyncio
import os
from contextlib import nullcontext
from dataclasses import replace
from random import Random
from xml.etree import ElementTree

import pytest

from benchmarks.overload import run
from benchmarks.overload.results import Curve
from benchmarks.overload.schedule import FACTORS, LATE_SUCCESS, RECOVERY_FACTOR, Schedule
from benchmarks.scale_out.callers import Call, Run, offer
from benchmarks.scale_out.clusters import Result, kvstore_cluster, limited
from benchmarks.support import cgroups, report
from kvstore import OutcomeUnknown, ResourceExhausted
from kvstore.system.machine import installed_build

SCHEDULE = Schedule(capacity_per_s=100, timeout_s=5)
CAPACITY = Result(per_s=100, p50_ms=5, busiest=0.99, load_cores=0.5, host_share=0.8)
ARRIVALS = SCHEDULE.arrivals(Random(0))


def calls(fails=lambda _due_s: False, takes_s=0.1):
    """Returns the calls of the schedule. Every fourth has an unknown outcome if it fails."""
    made = [Call(due_s, due_s, due_s + takes_s) for due_s in ARRIVALS]
    return [
        call._replace(failure="Full", is_unknown=at % 4 == 0) if fails(call.due_s) else call
        for at, call in enumerate(made)
    ]


def curve(store, made):
    return Curve(
        store, "put", CAPACITY, SCHEDULE.points(made), SCHEDULE.recovery_s(made), 2, 1 << 27
    )


def test_each_multiple_of_the_capacity_is_offered_for_three_timeouts():
    points = SCHEDULE.points(calls())
    expected = pytest.approx([100 * each for each in (*FACTORS, RECOVERY_FACTOR)], rel=0.1)
    assert SCHEDULE.point_s == 15
    assert [each.offered_per_s for each in points] == expected
    assert [each.successful_per_s for each in points] == expected


def test_calls_that_arrived_at_the_previous_rate_do_not_hide_a_collapse():
    point = SCHEDULE.points(calls(lambda due_s: due_s >= 30, takes_s=4))[2]
    assert (point.factor, point.successful_per_s) == (2, 0)


def test_a_call_that_succeeds_after_its_timeout_has_failed():
    for point in SCHEDULE.points(calls(takes_s=6)):
        assert (point.successful_per_s, list(point.failures)) == (0, [LATE_SUCCESS])


@pytest.mark.parametrize(
    ("fails", "expected_s"),
    [
        (lambda after_s: after_s < 0, 0.1),
        (lambda after_s: after_s < 8, 8.1),
        (lambda after_s: 6 < after_s < 8, 8.1),
        (lambda after_s: 12 < after_s < 12.05, 0.1),
        (lambda after_s: after_s < 17, None),
    ],
    ids=["at once", "later", "a relapse", "a stray failure", "too late to tell"],
)
def test_a_store_has_recovered_once_nearly_all_calls_succeed(fails, expected_s):
    made = calls(lambda due_s: fails(due_s - SCHEDULE.drop_s))
    assert SCHEDULE.recovery_s(made) == pytest.approx(expected_s, abs=0.1)


async def test_calls_begin_although_earlier_ones_have_not_ended():
    errors, all_began = (
        [OutcomeUnknown("lost"), ResourceExhausted("full"), None],
        asyncio.Barrier(3),
    )

    async def call():
        error = errors.pop(0)
        await all_began.wait()
        if error:
            raise error

    assert [(each.due_s, *each[3:]) for each in await offer([call], [0, 0.01, 0.02])] == [
        (0, "OutcomeUnknown", True),
        (0.01, "ResourceExhausted", False),
        (0.02, "", False),
    ]


def test_the_result_has_failures_elections_recovery_and_a_chart(tmp_path, monkeypatch):
    monkeypatch.setattr(report, "RESULTS", tmp_path)
    collapsed = calls(lambda due_s: due_s >= 30)
    failed = sum(due_s >= 30 for due_s in ARRIVALS)
    assert run.save("overload", {}, [curve("kvstore", calls()), curve("etcd", collapsed)]) == 0
    page = (tmp_path / "overload.md").read_text()
    assert "| kvstore | puts | 100 | 99% | none |  | 2 | 0.1 | 128 |" in page
    assert f"| etcd | puts | 100 | 99% | Full {failed:,} | 25.0% | 2 | not recovered |" in page
    picture = ElementTree.parse(tmp_path / "overload.svg")
    assert picture.findtext("{*}text").endswith(f"kvstore {installed_build()}")
    heights = [-float(each.get("cy")) for each in picture.findall("{*}circle")]
    ours, theirs = heights[: len(FACTORS)], heights[len(FACTORS) :]
    assert ours == sorted(set(ours))
    assert theirs[:2] == ours[:2]
    assert theirs[-1] < theirs[0]


def test_a_load_that_fell_behind_does_not_replace_the_result(tmp_path, monkeypatch):
    monkeypatch.setattr(report, "RESULTS", tmp_path)
    late = [each._replace(began_s=each.due_s + 2) for each in calls(takes_s=3)]
    assert run.save("overload", {}, [curve("kvstore", late)]) == 1
    assert {each.stem for each in tmp_path.iterdir()} == {"overload-failed"}
    assert "the load fell behind" in (tmp_path / "overload-failed.md").read_text()


def test_a_capacity_with_failed_calls_does_not_count():
    assert "raise --share" in replace(curve("kvstore", calls()), failed_at_capacity=1).problem


@pytest.mark.parametrize("options", [["--only", "put"], ["--stores", "kvstore"]])
def test_a_part_of_the_benchmark_does_not_replace_the_result(options):
    assert (run.parse([]).name, run.parse(options).name) == ("overload", "overload-partial")


@pytest.mark.process
def test_a_client_process_reports_each_offered_call():
    try:
        with cgroups.cpu_quota(os.getpid(), 20):
            pass
    except SystemExit as advice:
        pytest.skip(str(advice))
    arrivals = [0.0, 0.01, 0.2]
    with kvstore_cluster(3, 2, clients=2) as cluster, limited(nullcontext(cluster), 0.5) as nodes:
        assert cluster.terms() >= 3
        made = nodes.offer(Run("transfer", 2, 0, 0, seed=0), arrivals)
    assert [(each.due_s, each.failure) for each in made] == [(due_s, "") for due_s in arrivals]
