"""The node state that RPC handlers may use."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

from kvstore.cluster.ids import META_GROUP, NodeId, PartitionId, ReplicaId, partition_of
from kvstore.cluster.levels import BASE_LEVEL
from kvstore.cluster.links import LinkStatus
from kvstore.cluster.watermarks import LogProgress
from kvstore.codec.limits import Limits
from kvstore.generated.kvstore.v1 import map_pb2
from kvstore.net.wire.map import map_to_wire
from kvstore.security.requirements import SecurityRequirements
from kvstore.server.replica.host import Host
from kvstore.server.replica.log.times import TickTimes
from kvstore.server.service.callers import CallerTracker
from kvstore.server.service.load import LoadTracker
from kvstore.server.service.overload import OverloadControl

_limits: Final = lru_cache(maxsize=4)(Limits)
"""Every request needs the limits, and building a frozen dataclass is slow."""


def is_unused(host: Host) -> bool:
    """Returns whether the cluster still waits for an initial node, and `host` has no writes."""
    if host.meta.map is None or not host.meta.map.unstarted_nodes:
        return False
    return not any(
        each.state is not None and each.state.revision for each in host.replicas.values()
    )


@dataclass(frozen=True, slots=True)
class NodeContext:
    """What the services know of their node: its identity, host, cluster map, leaders and health."""

    host: Host
    node_id: NodeId
    me: ReplicaId
    version: str
    level: int
    """The highest feature level that the node supports."""
    uptime_s: Callable[[], float]
    log_bytes: Callable[[], int]
    tick_ms: int
    """The length of one tick of the host."""
    loop_lag: TickTimes
    round_times: TickTimes
    slowest_log_write_s: Callable[[], float]
    unfit_reason: Callable[[], str]
    """Returns why the node should not lead partitions, such as a full or slow disk; "" if it
    may."""
    rebuilds: Callable[[], int]
    """Returns how many times in a row the node has replaced damaged data."""
    overload: OverloadControl
    addresses: Callable[[], Mapping[ReplicaId, str]] = dict
    """Returns the current addresses of all nodes, as far as this node knows them."""
    warnings: Callable[[], Sequence[str]] = tuple
    """Returns the warnings about this machine that the node's status shows."""
    links: Callable[[], Sequence[LinkStatus]] = tuple
    """Returns the links from this node's peers, and its faulty links to them."""
    is_short_of_cpu: Callable[[], bool] = bool
    """Returns whether the node should not lead because it gets too little CPU time."""
    is_disk_stuck: Callable[[], bool] = bool
    """Returns whether a write to the commit log hangs."""
    has_too_old_peers: Callable[[], bool] = bool
    """Returns whether running peers are refused because their release is too old."""
    is_founded_by_mistake: Callable[[], bool] = lambda: False
    """Returns whether this cluster is empty, and one of its initial nodes belongs to another."""
    log_progress: Callable[[], LogProgress] = lambda: LogProgress((), 0)
    machine: str = ""
    """An id that all nodes of this machine share; empty if unknown."""
    zone: str | None = None
    weight: int | None = None
    """`zone` and `weight` are None unless the settings give them explicitly."""
    requirements: SecurityRequirements = field(default_factory=SecurityRequirements)
    """Whether the node requires TLS and authentication."""
    load: LoadTracker = field(default_factory=LoadTracker)
    """The load that clients put on the node."""
    callers: CallerTracker = field(init=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "callers", CallerTracker(self.host.monotonic_s))

    @property
    def cluster_id(self) -> str:
        """The id of the cluster; empty until this node has a map."""
        cluster_map = self.host.meta.map
        return "" if cluster_map is None else cluster_map.cluster_id

    @property
    def limits(self) -> Limits:
        """The size limits of the cluster, fixed at its first start, and its feature level."""
        cluster_map = self.host.meta.map
        if cluster_map is None:
            return Limits()
        settings = cluster_map.settings
        level = max(cluster_map.level, BASE_LEVEL)
        return _limits(settings.value_bytes_max, settings.key_bytes_max, level)

    @property
    def epoch(self) -> int:
        """The version (epoch) of the cluster map; 0 before there is one."""
        cluster_map = self.host.meta.map
        return 0 if cluster_map is None else cluster_map.epoch

    @property
    def cluster_level(self) -> int:
        """The feature level of the cluster."""
        cluster_map = self.host.meta.map
        return 0 if cluster_map is None else cluster_map.level

    @property
    def partitions(self) -> int:
        """The number of partitions; 0 before there is a cluster map."""
        cluster_map = self.host.meta.map
        return 0 if cluster_map is None else len(cluster_map.partitions)

    def leaders(self) -> dict[PartitionId, ReplicaId]:
        """Returns the known leaders of the partitions that have a replica on this node."""
        return {
            partition_of(group): leader
            for group, replica in self.host.replicas.items()
            if group != META_GROUP and (leader := replica.leader) is not None
        }

    def is_serving(self) -> bool:
        """Returns whether the node has a cluster map and knows a leader for each of its partitions.

        Moving partitions are exempt, since their local replica may be new or about to be removed.
        """
        cluster_map = self.host.meta.map
        # A node that has just joined may only have a map from before it joined.
        if cluster_map is None or cluster_map.replica(self.me) is None:
            return False
        led = self.leaders()
        return all(
            partition in led or cluster_map.partitions[partition].is_moving
            for partition in cluster_map.partitions_of(self.me)
        )

    def map_message(self, *, is_current: bool = False) -> map_pb2.ClusterMap | None:
        """Returns the cluster map as a protobuf message for clients, or None before there is one.

        With `is_current`, or in a single-node cluster, the currently known addresses replace those
        recorded in the map.
        """
        cluster_map = self.host.meta.map
        if cluster_map is None:
            return None
        addresses = self.addresses() if is_current or len(cluster_map.nodes) == 1 else {}
        message = map_to_wire(cluster_map, self.limits, self.leaders(), addresses)
        if self.has_too_old_peers():  # they may still lead, so clients must see the true level
            message.level = cluster_map.level
        return message

    def newer_map(self, known_epoch: int) -> map_pb2.ClusterMap | None:
        """Returns the cluster map if it is newer than the client's `known_epoch`, or else None."""
        return self.map_message() if known_epoch < self.epoch else None
