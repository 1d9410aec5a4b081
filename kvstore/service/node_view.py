"""The services' view of the node: its identity, its map, and the leaders."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from kvstore.cluster.ids import META_GROUP, NodeId, PartitionId, ReplicaId, partition_of
from kvstore.codec.limits import Limits
from kvstore.generated.kvstore.v1 import map_pb2
from kvstore.net.wire.map import map_to_wire
from kvstore.replica.host import Host
from kvstore.replica.log.times import TickTimes
from kvstore.security.requirements import Requirements
from kvstore.service.load import Load


@dataclass(frozen=True, slots=True)
class NodeView:
    """See the module."""

    host: Host
    node_id: NodeId
    me: ReplicaId
    version: str
    level: int
    """The highest feature level that it knows."""
    uptime_s: Callable[[], float]
    log_bytes: Callable[[], int]
    tick_ms: int
    """One tick of the host."""
    loop_lag: TickTimes
    round_times: TickTimes
    slowest_log_write_s: Callable[[], float]
    unfit_reason: Callable[[], str]
    rebuilds: Callable[[], int]
    """How often in a row the node has replaced its data."""
    addresses: Callable[[], Mapping[ReplicaId, str]] = dict
    """Where nodes are reached by now, as far as this one knows."""
    warnings: Callable[[], Sequence[str]] = tuple
    """What operators should see to on its machine, in sentences."""
    zone: str | None = None
    weight: int | None = None
    """Those that its settings name; None: they name none."""
    requirements: Requirements = field(default_factory=Requirements)
    """Whether it requires TLS and users."""
    load: Load = field(default_factory=Load)
    """What clients ask of it."""

    @property
    def cluster_id(self) -> str:
        """Empty while the cluster has not begun, as far as this node knows."""
        cluster_map = self.host.meta.map
        return "" if cluster_map is None else cluster_map.cluster_id

    @property
    def limits(self) -> Limits:
        """The limits of the cluster, which its first start has fixed."""
        cluster_map = self.host.meta.map
        if cluster_map is None:
            return Limits()
        settings = cluster_map.settings
        return Limits(settings.value_bytes_max, settings.key_bytes_max)

    @property
    def epoch(self) -> int:
        """The epoch of the map; 0 before there is one."""
        cluster_map = self.host.meta.map
        return 0 if cluster_map is None else cluster_map.epoch

    @property
    def cluster_level(self) -> int:
        """The feature level of the cluster."""
        cluster_map = self.host.meta.map
        return 0 if cluster_map is None else cluster_map.level

    @property
    def partitions(self) -> int:
        """The number of partitions; 0 before there is a map."""
        cluster_map = self.host.meta.map
        return 0 if cluster_map is None else len(cluster_map.partitions)

    def leaders(self) -> dict[PartitionId, ReplicaId]:
        """The known leaders of the partitions that have a replica on this node."""
        return {
            partition_of(group): leader
            for group, replica in self.host.replicas.items()
            if group != META_GROUP and (leader := replica.leader) is not None
        }

    def serves(self) -> bool:
        """Whether the map is known and every partition with a replica here has a leader. One that
        moves may be new here, or almost gone."""
        cluster_map = self.host.meta.map
        # One that has just joined may know a map only in which it is not yet.
        if cluster_map is None or cluster_map.replica(self.me) is None:
            return False
        led = self.leaders()
        return all(
            partition in led or cluster_map.partitions[partition].is_moving
            for partition in cluster_map.partitions_of(self.me)
        )

    def map_message(self, *, is_current: bool = False) -> map_pb2.ClusterMap | None:
        """The map for clients; None before there is one. `is_current`: with the addresses that are
        known now. Else those of the map, but that of a cluster's only node is its own affair."""
        cluster_map = self.host.meta.map
        if cluster_map is None:
            return None
        addresses = self.addresses() if is_current or len(cluster_map.nodes) == 1 else {}
        return map_to_wire(cluster_map, self.limits, self.leaders(), addresses)

    def newer_map(self, known_epoch: int) -> map_pb2.ClusterMap | None:
        """The map for a client that has the one of `known_epoch`; None: there is no newer one."""
        return self.map_message() if known_epoch < self.epoch else None
