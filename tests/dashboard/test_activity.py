"""Rates and latencies computed from two samples of the nodes' metrics."""

import pytest

from kvstore.client.admin.node_metrics import NodeMetrics, parse_metrics
from kvstore.cluster.ids import NodeId
from kvstore.dashboard.activity import MetricsSample, activity_between
from kvstore.system.exposition import MetricKind, metric_lines
from kvstore.system.histogram import Histogram

N1, N2 = NodeId("n1"), NodeId("n2")


def node(
    node_id: NodeId, *, writes: int, took_s: float = 0.001, cpu_s: float, refused: int = 0
) -> NodeMetrics:
    """Returns the metrics of a node with these totals since its start."""
    done = Histogram()
    done.observe(took_s, writes)
    lines = [
        *metric_lines(
            "kvstore_operation_duration_seconds",
            MetricKind.HISTOGRAM,
            "Help.",
            ("operation", "level"),
            {("write", "linearizable"): done},
        ),
        f"process_cpu_seconds_total {cpu_s}",
        f'kvstore_refusals_total{{reason="overloaded"}} {refused}',
    ]
    return NodeMetrics(node_id, None, parse_metrics("\n".join(lines)))


def test_rates_and_latencies_cover_the_interval_between_two_samples() -> None:
    before = MetricsSample(100.0, {N1: node(N1, writes=50, cpu_s=1.0, refused=4)})
    now = MetricsSample(102.0, {N1: node(N1, writes=250, cpu_s=2.0, refused=10)})
    moment = activity_between(before, now, at_s=5.0)
    own = moment.nodes[N1]
    assert own.rates["write"].per_s == pytest.approx(100)
    assert own.rates["write"].p99_ms == pytest.approx(1.0, rel=0.1)
    assert own.rates["read"].p99_ms is None
    assert own.cpu == pytest.approx(0.5)
    assert own.refused_per_s == {"overloaded": pytest.approx(3)}


def test_cluster_rates_aggregate_all_nodes() -> None:
    before = MetricsSample(0.0, {each: node(each, writes=0, cpu_s=1.0) for each in (N1, N2)})
    quick = node(N1, writes=99, cpu_s=2.0)
    slow = node(N2, writes=1, took_s=1.0, cpu_s=2.0)
    together = activity_between(before, MetricsSample(1.0, {N1: quick, N2: slow}), 5.0).rates[
        "write"
    ]
    assert together.per_s == pytest.approx(100)
    assert together.p50_ms == pytest.approx(1.0, rel=0.5)


def test_a_restarted_node_counts_only_from_its_second_sample() -> None:
    before = MetricsSample(0.0, {N1: node(N1, writes=1000, cpu_s=9.0)})
    again = MetricsSample(
        1.0, {N1: node(N1, writes=5, cpu_s=0.5), N2: node(N2, writes=7, cpu_s=0.1)}
    )
    moment = activity_between(before, again, 5.0)
    assert not moment.nodes
    assert moment.rates["write"].per_s == 0
