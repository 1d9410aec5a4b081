"""The client records metrics of its calls, and parses the metrics of the nodes."""

import pytest

from kvstore import AsyncClient
from kvstore.client.admin.node_metrics import NodeMetrics, parse_metrics
from kvstore.client.metrics import ClientMetrics
from kvstore.cluster.ids import NodeId
from kvstore.system.exposition import MetricKind, metric_lines
from kvstore.system.histogram import Histogram
from tests.client.fake_cluster import FakeCluster


async def test_call_durations_are_recorded_by_kind_of_call(cluster: FakeCluster) -> None:
    metrics = ClientMetrics()
    async with AsyncClient(cluster.endpoints, metrics=metrics) as kv:
        await kv.put("a", "1")
        await kv.get("a")
        await kv.get("a", consistency="session")
    assert {"get_map", "write", "read", "read_session"} <= metrics.durations.keys()
    assert sum(metrics.durations["write"].counts) == 1
    assert 'kvstore_client_call_duration_seconds_count{call="write"} 1' in metrics.text()


def test_refusal_and_failure_counters_are_labelled_with_their_reason() -> None:
    metrics = ClientMetrics()
    metrics.failures["write", "unavailable"] += 2
    metrics.refusals["not_leader",] += 3
    figures = NodeMetrics(NodeId("n1"), None, parse_metrics(metrics.text()))
    assert figures.by("code", "kvstore_client_failed_calls_total") == {"unavailable": 2}
    assert figures.total("kvstore_client_refusals_total", reason="not_leader") == 3
    assert figures.total("kvstore_client_refusals_total", reason="other") == 0


def test_histograms_round_trip_through_the_exposition_format() -> None:
    slow, quick = Histogram(), Histogram()
    slow.observe(2.0, 3)
    quick.observe(0.001, 7)
    lines = metric_lines(
        "f_seconds",
        MetricKind.HISTOGRAM,
        "Help.",
        ("kind", "who"),
        {("a", 'x"\\\n'): slow, ("b", ""): quick},
    )
    figures = NodeMetrics(NodeId("n1"), None, parse_metrics("\n".join(lines)))
    read = figures.histogram("f_seconds", kind="a", who='x"\\\n')
    assert (read.counts, read.sum_s) == (slow.counts, slow.sum_s)
    together = figures.histogram("f_seconds")
    assert sum(together.counts) == 10
    assert together.since(slow).counts == quick.counts


@pytest.mark.parametrize(
    ("durations_s", "fraction", "expected_s"),
    [([], 0.5, 0.0), ([0.0015] * 4, 0.5, 0.00125), ([0.0015, 1.0], 0.5, 0.0015), ([99.0], 1, 15.0)],
)
def test_a_histogram_estimates_quantiles_from_its_buckets(
    durations_s: list[float], fraction: float, expected_s: float
) -> None:
    histogram = Histogram()
    for each in durations_s:
        histogram.observe(each)
    assert histogram.quantile_s(fraction) == pytest.approx(expected_s)
