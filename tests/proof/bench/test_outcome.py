"""Load results: merging those of several processes, and plotting them."""

import json
from dataclasses import asdict
from itertools import chain
from xml.etree import ElementTree

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.proof.bench.load import LoadPlan
from kvstore.proof.bench.outcome import LatencyHistogram, LoadResult
from kvstore.proof.bench.plot import percentiles, plot
from kvstore.proof.bench.processes import merge_results, plan_from_json
from kvstore.proof.bench.workloads import YCSB, BenchOperation, BenchWorkload, batch_workload

latencies = st.lists(st.integers(0, 10**11), max_size=50)
SVG = "{http://www.w3.org/2000/svg}"


def outcome_of(latencies_ns: list[int], kind: BenchOperation = BenchOperation.READ) -> LoadResult:
    outcome = LoadResult((BenchOperation.READ, BenchOperation.UPDATE), 3.0)
    for place, latency_ns in enumerate(latencies_ns):
        outcome.by_kind[kind].record(latency_ns)
        outcome.per_second[place % 3] += 1
    outcome.elapsed_s = 3.0
    return outcome


@given(latencies, latencies)
def test_results_add_up_over_processes(one: list[int], other: list[int]) -> None:
    serialized = [json.loads(json.dumps(outcome_of(each).to_wire())) for each in (one, other)]
    both = merge_results([LoadResult.from_wire(each) for each in serialized])
    alone = outcome_of(one + other)
    assert both.summary() == alone.summary()
    assert sum(both.timeline()) == both.calls == len(one + other)
    assert (
        both.by_kind[BenchOperation.READ].buckets() == alone.by_kind[BenchOperation.READ].buckets()
    )


def test_failures_add_up_over_processes() -> None:
    each = [outcome_of([]), outcome_of([])]
    each[0].failures.update({"Unavailable": 2})
    each[1].failures.update({"Unavailable": 1, "OutcomeUnknown": 1})
    each[1].overdue = 5
    both = merge_results(each)
    assert (both.failures, both.overdue) == ({"Unavailable": 3, "OutcomeUnknown": 1}, 5)


def test_a_histogram_rejects_invalid_buckets() -> None:
    for buckets in ({-1: 1}, {10**6: 1}, {5: -1}):
        with pytest.raises(ValueError, match="bucket"):
            LatencyHistogram.from_buckets(buckets, 0)


@pytest.mark.parametrize("workload", [YCSB["ycsb-e"], batch_workload(7)])
def test_a_plan_round_trips_through_json(workload: BenchWorkload) -> None:
    plan = LoadPlan(workload, 3, 50, 8, 1.5, 0.5, 20.0, 7, 4, 2)
    assert plan_from_json(json.loads(json.dumps(asdict(plan)))) == plan


@given(st.lists(st.integers(0, 10**11), min_size=1, max_size=50))
def test_the_percentile_curve_is_monotonic_and_ends_at_the_maximum(values: list[int]) -> None:
    points = percentiles(outcome_of(values).by_kind[BenchOperation.READ])
    assert points[-1] == (float(len(values)), max(values))
    assert points == sorted(points)


@given(latencies, st.lists(st.integers(0, 10**7), min_size=1, max_size=5))
def test_a_plot_is_svg_with_all_points_inside(values: list[int], timeline: list[int]) -> None:
    outcome = outcome_of(values, BenchOperation.UPDATE)
    outcome.per_second = timeline
    outcome.elapsed_s = float(len(timeline))
    root = ElementTree.fromstring(plot("<&> title", "a note", outcome))
    assert root.tag == f"{SVG}svg"
    _, _, width, height = map(float, root.attrib["viewBox"].split())
    lines = [line.attrib["points"].split() for line in root.iter(f"{SVG}polyline")]
    assert len(lines) == (2 if values else 1)
    for point in chain.from_iterable(lines):
        x, y = map(float, point.split(","))
        assert 0 <= x <= width
        assert 0 <= y <= height
    assert "<&> title" in [text.text for text in root.iter(f"{SVG}text")]


def test_a_plot_names_each_operation_kind_that_was_measured() -> None:
    outcome = outcome_of([1_000_000], BenchOperation.READ)
    outcome.by_kind[BenchOperation.UPDATE].record(2_000_000)
    root = ElementTree.fromstring(plot("t", "n", outcome))
    assert {"read", "update"} <= {text.text for text in root.iter(f"{SVG}text")}
