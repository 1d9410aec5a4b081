"""Computes rates and latencies from two successive polls of the nodes' metrics. Pure."""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from kvstore.client.admin.node_metrics import NodeMetrics
from kvstore.cluster.ids import NodeId, PartitionId
from kvstore.cluster.partition.hot_partitions import hot_partitions
from kvstore.system.histogram import Histogram

_OPERATION: Final = "kvstore_operation_duration_seconds"
_LOG_WRITE: Final = "kvstore_log_write_duration_seconds"
_REFUSALS: Final = "kvstore_refusals_total"
_BY_PARTITION: Final = "kvstore_partition_operations_total"
OPERATION_KINDS: Final = ("read", "write", "scan")
"""The kinds of operation. A TTL lookup counts as a read."""


@dataclass(frozen=True, slots=True)
class RateAndLatency:
    """The rate and server-side latency of operations. Without operations, latencies are None."""

    per_s: float = 0.0
    p50_ms: float | None = None
    p99_ms: float | None = None


@dataclass(frozen=True, slots=True)
class NodeActivity:
    """One node's operation rates, latencies and resource use between two polls of its metrics."""

    rates: Mapping[str, RateAndLatency]
    """The rate and latency of each kind of operation (read, write, scan)."""
    refused_per_s: Mapping[str, float]
    """The rate of failed per-partition requests by reason, omitting zeros."""
    cpu: float
    """CPU time per second: 1 is a whole core."""
    memory_bytes: int
    connections: int
    log_write: RateAndLatency


@dataclass(frozen=True, slots=True)
class ClusterActivity:
    """A cluster's operation rates and latencies between two polls of its metrics.

    Covers only the nodes that responded to both polls, and did not restart in between.
    """

    at_s: float
    """The end of the interval, by this machine's clock."""
    rates: Mapping[str, RateAndLatency]
    """The rate and latency of each kind of operation (read, write, scan)."""
    nodes: Mapping[NodeId, NodeActivity]
    duration_s: float = 0.0
    """The length of the interval."""
    hot_partitions: frozenset[PartitionId] = frozenset()
    """The partitions that had much more than their share of the load."""

    @property
    def refused_per_s(self) -> float:
        """The rate of failed per-partition requests, over all nodes and reasons."""
        return sum(sum(node.refused_per_s.values()) for node in self.nodes.values())


@dataclass(frozen=True, slots=True)
class MetricsSample:
    """The metrics of all nodes that responded to one poll, and the time of that poll."""

    monotonic_s: float
    nodes: Mapping[NodeId, NodeMetrics] = field(default_factory=dict)
    partitions: int = 0
    """The number of partitions in the cluster."""


def activity_between(before: MetricsSample, now: MetricsSample, at_s: float) -> ClusterActivity:
    """Computes rates and latencies from two samples of the nodes' metrics.

    `at_s` is the wall-clock time of the later sample.
    """
    duration_s = max(now.monotonic_s - before.monotonic_s, 1e-3)
    total = {kind: Histogram() for kind in OPERATION_KINDS}
    nodes: dict[NodeId, NodeActivity] = {}
    for node_id, metrics in now.nodes.items():
        earlier = before.nodes.get(node_id)
        if earlier is None or _has_restarted(earlier, metrics):
            continue
        done = {
            kind: _operation_histogram(metrics, kind).since(_operation_histogram(earlier, kind))
            for kind in OPERATION_KINDS
        }
        for kind, own in done.items():
            total[kind] = _sum((total[kind], own))
        nodes[node_id] = _node_activity(earlier, metrics, done, duration_s)
    rates = {kind: _rate_and_latency(each, duration_s) for kind, each in total.items()}
    by_partition = [count / duration_s for count in _partition_operations(before, now, nodes)]
    return ClusterActivity(at_s, rates, nodes, duration_s, frozenset(hot_partitions(by_partition)))


def _partition_operations(
    before: MetricsSample, now: MetricsSample, nodes: Iterable[NodeId]
) -> list[float]:
    """Returns how many operations `nodes` have done on each partition between two samples."""
    done = defaultdict[str, float](float)
    for name in nodes:
        earlier = before.nodes[name].by("partition", _BY_PARTITION)
        for partition, count in now.nodes[name].by("partition", _BY_PARTITION).items():
            done[partition] += count - earlier.get(partition, 0.0)
    return [done[str(partition)] for partition in range(now.partitions)]


def _node_activity(
    earlier: NodeMetrics, now: NodeMetrics, histograms: Mapping[str, Histogram], duration_s: float
) -> NodeActivity:
    refused_before = earlier.by("reason", _REFUSALS)
    refused = {
        reason: (count - refused_before.get(reason, 0.0)) / duration_s
        for reason, count in now.by("reason", _REFUSALS).items()
    }
    cpu_s = now.total("process_cpu_seconds_total") - earlier.total("process_cpu_seconds_total")
    log_writes = now.histogram(_LOG_WRITE).since(earlier.histogram(_LOG_WRITE))
    return NodeActivity(
        {kind: _rate_and_latency(each, duration_s) for kind, each in histograms.items()},
        {reason: per_s for reason, per_s in refused.items() if per_s > 0},
        cpu_s / duration_s,
        int(now.total("process_resident_memory_bytes")),
        int(now.total("kvstore_connections")),
        _rate_and_latency(log_writes, duration_s),
    )


def _has_restarted(earlier: NodeMetrics, now: NodeMetrics) -> bool:
    """Detects a restart, which resets counters: CPU time only grows within a process."""
    cpu = "process_cpu_seconds_total"
    return now.total(cpu) < earlier.total(cpu)


def _operation_histogram(metrics: NodeMetrics, kind: str) -> Histogram:
    """Returns the latency histogram of one kind of operation, over all consistency levels."""
    own = metrics.histogram(_OPERATION, operation=kind)
    if kind != "read":
        return own
    return _sum((own, metrics.histogram(_OPERATION, operation="ttl")))


def _sum(histograms: Iterable[Histogram]) -> Histogram:
    total = Histogram()
    for each in histograms:
        total.counts = [a + b for a, b in zip(total.counts, each.counts, strict=True)]
        total.sum_s += each.sum_s
    return total


def _rate_and_latency(histogram: Histogram, duration_s: float) -> RateAndLatency:
    count = sum(histogram.counts)
    if not count:
        return RateAndLatency()
    return RateAndLatency(
        count / duration_s, histogram.quantile_s(0.5) * 1e3, histogram.quantile_s(0.99) * 1e3
    )
