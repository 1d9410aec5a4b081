"""The cluster map: which nodes there are and which of them hold which partition.

A value that the cluster agrees on, in the meta group. Each map has an *epoch*; a map of a higher
epoch replaces one of a lower. A map that exists is valid: the constructors check.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final

from kvstore.cluster.ids import (
    MEMBER_MAX,
    REPLICA_MAX,
    MemberId,
    NodeId,
    PartitionId,
    ReplicaId,
    replica_of,
)
from kvstore.cluster.partition.ranges import PARTITIONS_MAX

REPLICATION_FACTOR_MAX: Final = 7
NODES_MAX: Final = 1024
WEIGHT_MAX: Final = 64
NAME_LENGTH_MAX: Final = 255
"""Characters in a cluster id, a node id or an address."""
_U32_MAX: Final = (1 << 32) - 1
_U64_MAX: Final = (1 << 64) - 1


class InvalidMap(ValueError):
    """The parts do not make a cluster map; the message names the part, its value and the rule."""


@dataclass(frozen=True, slots=True)
class NodeInfo:
    """A node that belongs to the cluster."""

    replica: ReplicaId
    node_id: NodeId
    address: str
    """Where it listens, "host:port"."""
    life: int = 0
    """The token that its data directory was given when it was made; 0: not recorded yet. Data of
    another life are not those of this replica, whatever they say."""
    zone: str = ""
    """Nodes of one zone fail together, as in a rack. Empty: the node is a zone of its own."""
    weight: int = 1
    """How much it should hold, relative to the others."""
    is_draining: bool = False
    """It is to hold nothing in the end."""

    def __post_init__(self) -> None:
        _check_number("replica", self.replica, 1, REPLICA_MAX)
        _check_number("life", self.life, 0, _U64_MAX)
        _check_number("weight", self.weight, 1, WEIGHT_MAX)
        _check_name("node_id", self.node_id)
        _check_name("address", self.address)
        if self.zone:
            _check_name("zone", self.zone)


@dataclass(frozen=True, slots=True)
class PartitionInfo:
    """A partition and those that hold it."""

    partition: PartitionId
    members: tuple[MemberId, ...]
    """The members of its group once that has followed this map, all on different nodes. The first
    is preferred as leader. Their number is the map's replication factor or, where there are fewer
    nodes, that of the nodes; it may differ while replicas move."""
    founders: tuple[ReplicaId, ...] = ()
    """The voters with which its group began, whatever became of them: their logs do not say it.
    Those that hold it now, where nothing is said."""
    leaving: tuple[MemberId, ...] = ()
    """Those that still hold it, and will not when the group has followed this map."""
    coming: MemberId = MemberId(0)
    """The one of `members` that came by a move and may not have all data yet; 0: none."""
    cancelled_at: int = 0
    """The epoch of the last map that took a move of it back; 0: none did."""
    replicas: tuple[ReplicaId, ...] = field(init=False, repr=False, compare=False)
    """The replica ids of `members`, in the same order."""

    def __post_init__(self) -> None:
        _check_number("partition", self.partition, 0, PARTITIONS_MAX - 1)
        object.__setattr__(self, "replicas", tuple(map(replica_of, self.members)))
        if not self.founders:
            object.__setattr__(self, "founders", self.replicas)
        for name, replicas in (("replicas", self.replicas), ("founders", self.founders)):
            if not replicas or len(set(replicas)) != len(replicas):
                raise InvalidMap(
                    f"partition {self.partition}: {name} {list(replicas)} must be distinct, "
                    "and at least one"
                )
        gone = tuple(map(replica_of, self.leaving))
        if gone and len({*gone, *self.replicas}) != len(gone) + len(self.replicas):
            raise InvalidMap(
                f"partition {self.partition}: leaving {list(self.leaving)} must be distinct, and"
                f" none of the replicas {list(self.replicas)}"
            )
        if self.coming and self.coming not in self.members:
            raise InvalidMap(
                f"partition {self.partition}: coming {self.coming} is none of the members"
                f" {list(self.members)}"
            )

    @property
    def preferred_leader(self) -> ReplicaId:
        """Who should lead the partition while it can."""
        return self.replicas[0]

    @property
    def holders(self) -> tuple[MemberId, ...]:
        """Those that have some of its data: its members, and those that are leaving."""
        return (*self.members, *self.leaving)

    @property
    def is_moving(self) -> bool:
        """Whether its group has not followed the last move yet. There is no other meanwhile."""
        return bool(self.leaving or self.coming)

    @property
    def settled(self) -> tuple[ReplicaId, ...]:
        """The replicas that stay and are known to have all data."""
        return tuple(replica_of(member) for member in self.members if member != self.coming)


@dataclass(frozen=True, slots=True)
class ClusterSettings:
    """What holds for every node of the cluster."""

    partitions: int
    """Fixed at the first start."""
    replication_factor: int
    """How many replicas each partition should have."""
    key_bytes_max: int
    value_bytes_max: int

    def __post_init__(self) -> None:
        _check_number("partitions", self.partitions, 1, PARTITIONS_MAX)
        _check_number("replication_factor", self.replication_factor, 1, REPLICATION_FACTOR_MAX)
        _check_number("key_bytes_max", self.key_bytes_max, 1, _U32_MAX)
        _check_number("value_bytes_max", self.value_bytes_max, 1, _U32_MAX)


@dataclass(frozen=True, slots=True)
class ClusterMap:
    """One epoch of the cluster. Raises InvalidMap unless the parts fit together.

    Look-ups take constant time, whatever the size of the map.
    """

    cluster_id: str
    """Made at the first start; a node of another cluster is told by it."""
    epoch: int
    """1 for the first map, and one more for each change."""
    nodes: tuple[NodeInfo, ...]
    """In order of their replica ids."""
    partitions: tuple[PartitionInfo, ...]
    """All of them, in order."""
    settings: ClusterSettings
    next_replica: ReplicaId = ReplicaId(0)
    """The lowest replica id that was never given; 0, for the constructor: the one above those of
    `nodes`. It only rises, so that no id is ever given twice."""
    level: int = 0
    """The feature level of the cluster (cluster/levels.py). A map of level 0 has nothing that
    f8b6424 does not know."""
    meta_voters: tuple[ReplicaId, ...] = ()
    """Those that vote in the meta group, in order; the other nodes learn. Empty: all vote."""
    is_paused: bool = False
    """Partitions are not moved for balance."""

    _by_replica: dict[ReplicaId, NodeInfo] = field(init=False, repr=False, compare=False)
    _by_node_id: dict[NodeId, NodeInfo] = field(init=False, repr=False, compare=False)
    _held: dict[ReplicaId, tuple[PartitionId, ...]] = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        _check_name("cluster_id", self.cluster_id)
        _check_number("epoch", self.epoch, 1, _U64_MAX)
        _check_nodes(self.nodes, self.level)
        by_replica = {node.replica: node for node in self.nodes}
        if not self.next_replica:
            object.__setattr__(self, "next_replica", self.nodes[-1].replica + 1)
        _check_number("next_replica", self.next_replica, self.nodes[-1].replica + 1, REPLICA_MAX)
        _check_partitions(self.partitions, self.settings.partitions, by_replica, self.next_replica)
        _check_number("level", self.level, 0, _U32_MAX)
        if not self.level:
            _check_plain(self)
        for voter in self.meta_voters:
            if voter not in by_replica:
                raise InvalidMap(f"meta_voters: replica {voter} is not one of the nodes")
        held: dict[ReplicaId, list[PartitionId]] = {replica: [] for replica in by_replica}
        for info in self.partitions:
            for holder in info.holders:
                held[replica_of(holder)].append(info.partition)
        # The way to set a field of a frozen dataclass; these repeat what the others say.
        object.__setattr__(self, "_by_replica", by_replica)
        object.__setattr__(self, "_by_node_id", {node.node_id: node for node in self.nodes})
        object.__setattr__(self, "_held", {replica: tuple(ids) for replica, ids in held.items()})

    def replica(self, replica: ReplicaId) -> NodeInfo | None:
        """The node whose data is `replica`; None when it does not belong to the cluster."""
        return self._by_replica.get(replica)

    def node(self, node_id: NodeId) -> NodeInfo | None:
        """The node named `node_id`; None when it does not belong to the cluster."""
        return self._by_node_id.get(node_id)

    @property
    def members(self) -> tuple[ReplicaId, ...]:
        """The replicas of the meta group: every node has one."""
        return tuple(self._by_replica)

    @property
    def voters(self) -> tuple[ReplicaId, ...]:
        """Those that vote in the meta group."""
        return self.meta_voters or self.members

    def has_replaced(self, replica: ReplicaId) -> bool:
        """Whether `replica` belonged to the cluster, and does no more. It never will again."""
        return replica < self.next_replica and replica not in self._by_replica

    def partitions_of(self, replica: ReplicaId) -> tuple[PartitionId, ...]:
        """The partitions that `replica` holds, in order, those that it is leaving included; empty
        when it is not in the cluster."""
        return self._held.get(replica, ())

    def replicas_of(self, partition: PartitionId) -> tuple[ReplicaId, ...]:
        """The replicas of `partition`, the preferred leader first; IndexError when none such."""
        if partition < 0:
            raise IndexError(f"partition {partition}")
        return self.partitions[partition].replicas


def _check_number(name: str, number: int, lowest: int, highest: int) -> None:
    if not lowest <= number <= highest:
        raise _beyond(name, number, lowest, highest)


def _beyond(name: str, number: int, lowest: int, highest: int) -> InvalidMap:
    return InvalidMap(f"{name} is {number}; it must be {lowest} to {highest}")


def _check_name(name: str, text: str) -> None:
    if not 1 <= len(text) <= NAME_LENGTH_MAX or not text.isprintable():
        raise InvalidMap(
            f"{name} is {text[:NAME_LENGTH_MAX]!r}; it must have 1 to {NAME_LENGTH_MAX} printable "
            "characters"
        )


def _check_plain(cluster_map: ClusterMap) -> None:
    """Nodes of f8b6424 could not read the rest."""
    if (
        cluster_map.meta_voters
        or cluster_map.is_paused
        or any(node.zone or node.weight != 1 or node.is_draining for node in cluster_map.nodes)
        or any(info.is_moving or max(info.members) > REPLICA_MAX for info in cluster_map.partitions)
    ):
        raise InvalidMap("a map of level 0 has zones, weights, stays or other parts of level 1")


def _check_nodes(nodes: Sequence[NodeInfo], level: int) -> None:
    if not 1 <= len(nodes) <= NODES_MAX:
        raise InvalidMap(f"nodes: {len(nodes)} of them; there must be 1 to {NODES_MAX}")
    for node, following in pairwise(nodes):
        if node.replica >= following.replica:
            raise InvalidMap(
                f"nodes: replica {following.replica} follows {node.replica}; they must rise"
            )
    node_ids: set[NodeId] = set()
    addresses: set[str] = set()
    for node in nodes:
        if node.node_id in node_ids:
            raise InvalidMap(f"nodes: {node.node_id!r} is the name of two nodes")
        # Later, two may have the same for a moment, as when they swap theirs.
        if node.address in addresses and not level:
            raise InvalidMap(f"nodes: {node.address!r} is the address of two nodes")
        node_ids.add(node.node_id)
        addresses.add(node.address)


def _check_partitions(
    partitions: Sequence[PartitionInfo],
    expected: int,
    nodes: dict[ReplicaId, NodeInfo],
    next_replica: ReplicaId,
) -> None:
    if len(partitions) != expected:
        raise InvalidMap(f"partitions: {len(partitions)} of them; the settings say {expected}")
    for number, info in enumerate(partitions):
        if info.partition != number:
            raise InvalidMap(
                f"partitions: {info.partition} stands at place {number}; they must be in order"
            )
        for founder in info.founders:
            if not 1 <= founder < next_replica:
                raise _beyond(f"partition {number}: founder", founder, 1, next_replica - 1)
        for holder in info.holders:
            if not 0 <= holder <= MEMBER_MAX:
                raise _beyond(f"partition {number}: member", holder, 0, MEMBER_MAX)
            if replica_of(holder) not in nodes:
                raise InvalidMap(
                    f"partition {number}: replica {replica_of(holder)} is not one of the nodes"
                )
