"""Computes the figures that `kvstore top` shows for one poll of a cluster. Does no I/O."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from kvstore.client.admin.callers import Caller
from kvstore.client.admin.health import HealthSummary
from kvstore.client.admin.hot_keys import HotBy, HotKey
from kvstore.client.admin.security import SecuritySummary, security_of
from kvstore.client.admin.status import ClusterStatus, NodeStatus
from kvstore.dashboard.activity import (
    OPERATION_KINDS,
    ClusterActivity,
    NodeActivity,
    RateAndLatency,
)
from kvstore.dashboard.observer import PollResult


@dataclass(frozen=True, slots=True)
class NodeFigures:
    """One node's row in `kvstore top`: its state, rates and resource use. None means unknown."""

    node: str
    address: str
    state: str
    """A `NodeState`."""
    leads: int
    """The number of partitions that the node leads."""
    lag: int
    """The node's largest lag in any partition, in log entries."""
    free_bytes: int | None
    """The free space on the node's disk."""
    reads_per_s: float | None = None
    """Reads per second. This and the following rates cover the time since the previous poll."""
    read_p99_ms: float | None = None
    writes_per_s: float | None = None
    write_p99_ms: float | None = None
    scans_per_s: float | None = None
    log_write_p99_ms: float | None = None
    cpu: float | None = None
    """CPU time per second: 1 is a whole core."""
    memory_bytes: int | None = None
    connections: int | None = None

    @property
    def is_healthy(self) -> bool:
        """Whether the node needs no attention."""
        return self.state in {"up", "joining", "draining"}


@dataclass(frozen=True, slots=True)
class PartitionFigures:
    """One partition's row in `kvstore top`. Rates cover the last minute or two."""

    partition: int
    leader: str | None
    reads_per_s: float
    writes_per_s: float
    bytes_per_s: float
    lag: int
    """The largest lag of any replica, in log entries."""


@dataclass(frozen=True, slots=True)
class TopFrame:
    """Everything that one refresh of `kvstore top` shows, from one poll of the cluster.

    If `problem` is set, no node responded, and little else is known.
    """

    at_s: float
    problem: str | None
    is_healthy: bool
    """Whether every node responds, and every partition has a leader."""
    verdict: HealthSummary
    reads: RateAndLatency | None
    """This and the next three fields cover the time since the previous poll; None if unknown."""
    writes: RateAndLatency | None
    scans: RateAndLatency | None
    refused_per_s: float | None
    nodes: Sequence[NodeFigures]
    """The figures of each node, sorted by name."""
    partitions: Sequence[PartitionFigures]
    """The figures of each partition: leaderless partitions first, then the busiest."""
    hot_by: HotBy
    hot_keys: Sequence[HotKey]
    hot_keys_problem: str | None
    security: SecuritySummary = field(default_factory=SecuritySummary)
    callers: Sequence[Caller] = ()
    callers_problem: str | None = None


def build_frame(
    poll: PollResult, status: ClusterStatus, interval: ClusterActivity | None, hot_by: HotBy
) -> TopFrame:
    """Builds what `kvstore top` shows from one poll of the cluster.

    `interval` is the activity since the previous poll, or None if unknown. `hot_by` is what the
    hot keys are ranked by.
    """
    verdict = poll.verdict
    if poll.problem:
        status = _mark_unreachable(status, poll.problem)
    rates = interval.rates if interval else {}
    node_activity = interval.nodes if interval else {}
    leads = Counter(group.leader for group in status.partitions)
    nodes = [
        _node_figures(poll, status, node, leads[node.node_id], node_activity.get(node.node_id))
        for node in status.nodes
    ]
    partitions = [
        PartitionFigures(
            number,
            group.leader,
            group.reads_per_s,
            group.writes_per_s,
            group.bytes_per_s,
            max((group.lag or {}).values(), default=0),
        )
        for number, group in enumerate(status.partitions)
    ]
    return TopFrame(
        poll.at_s,
        poll.problem,
        poll.problem is None and status.is_healthy,
        verdict,
        rates.get("read"),
        rates.get("write"),
        rates.get("scan"),
        interval.refused_per_s if interval else None,
        sorted(nodes, key=lambda node: node.node),
        sorted(partitions, key=_leaderless_and_busiest_first),
        hot_by,
        poll.hot_keys,
        poll.hot_keys_problem,
        security_of(status),
        poll.callers,
        poll.callers_problem,
    )


def _mark_unreachable(status: ClusterStatus, problem: str) -> ClusterStatus:
    """Returns the last known `status`, reduced to what stays valid when no node responds."""
    nodes = (
        NodeStatus(node.node_id, node.replica, node.address, node.problem or problem)
        for node in status.nodes
    )
    return replace(status, nodes=tuple(nodes), partitions=(), shape=None, hot_spots=())


def _node_figures(
    poll: PollResult,
    status: ClusterStatus,
    node: NodeStatus,
    leads: int,
    activity: NodeActivity | None,
) -> NodeFigures:
    lags = ((group.lag or {}).get(node.node_id, 0) for group in status.partitions)
    figures = NodeFigures(
        node.node_id,
        node.address,
        poll.state_of(node),
        leads,
        max(lags, default=0),
        node.free_bytes or None,
    )
    if activity is None:
        return figures
    reads, writes, scans = (activity.rates[kind] for kind in OPERATION_KINDS)
    return replace(
        figures,
        reads_per_s=reads.per_s,
        read_p99_ms=reads.p99_ms,
        writes_per_s=writes.per_s,
        write_p99_ms=writes.p99_ms,
        scans_per_s=scans.per_s,
        log_write_p99_ms=activity.log_write.p99_ms,
        cpu=activity.cpu,
        memory_bytes=activity.memory_bytes,
        connections=activity.connections,
    )


def _leaderless_and_busiest_first(partition: PartitionFigures) -> tuple[bool, float, int]:
    done_per_s = partition.reads_per_s + partition.writes_per_s
    return partition.leader is not None, -done_per_s, partition.partition
