"""The status of nodes and partitions, and where keys live."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Final

from kvstore.client.admin.hot_keys import HotSpot, ask_hot_spots
from kvstore.client.transport.channel import STATUS
from kvstore.client.transport.connection import Connections
from kvstore.client.transport.retry import judge
from kvstore.cluster.ids import META_GROUP, GroupId, NodeId, PartitionId, ReplicaId, group_of
from kvstore.cluster.partition.map import ClusterMap, NodeInfo
from kvstore.generated.kvstore.v1 import admin_pb2
from kvstore.net.status import CallFailed

STATUS_TIMEOUT_S: Final = 1.0
"""The client asks all nodes at once, and waits for each so long."""


@dataclass(frozen=True, slots=True)
class Location:
    """Where a key lives."""

    key: bytes
    partition: PartitionId
    leader: NodeId | None
    """None: not known at the moment."""
    replicas: tuple[NodeId, ...]
    """The preferred leader first."""


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """One node of the map; where it did not answer, what it would have said is None."""

    node_id: NodeId
    replica: ReplicaId
    address: str
    problem: str | None = None
    """Why it did not answer; None: it did."""
    version: str | None = None
    map_epoch: int | None = None
    uptime_s: float | None = None
    rounds: int | None = None
    log_syncs: int | None = None
    messages_sent: int | None = None
    log_bytes: int | None = None
    leads: int | None = None
    """Groups, the meta group among them."""
    short_of_space: bool | None = None
    """Its disk has so little room that it takes no writes."""
    free_bytes: int | None = None
    """On its disk; 0: not yet known."""
    loop_lag_ms_p99: float | None = None
    """How late its event loop ran what was due in the last minute, 99 of 100 times at most."""
    loop_lag_ms_max: float | None = None
    round_ms_p99: float | None = None
    """The longest round of a tick: in 99 of 100 ticks of the last minute at most."""
    round_ms_max: float | None = None
    log_write_ms_max: float | None = None
    """The slowest write of its commit log of late, one under way included."""
    unfit_reason: str | None = None
    """Why it should not lead for now; empty: nothing is wrong with its disk."""
    scrubs: int | None = None
    """Comparisons of replicas that it has heard the end of, since its start."""
    scrub_mismatches: int | None = None
    """The number of scrubs that found a mismatch."""
    scrub_age_s: float | None = None
    """The time since the last scrub; None if there was none."""
    scrubbed_replicas: int | None = None
    """Replicas on it in whose last comparison all agreed."""
    rebuilds: int | None = None
    """How often in a row it gave up damaged data and got them anew (`--rebuilds-max`)."""
    level: int | None = None
    """The highest feature level that its release knows (0 for 0.1.0)."""
    data_bytes: int | None = None
    """About how much its partitions take on its disk."""
    warnings: Sequence[str] | None = None
    """What operators should see to on its machine, such as a certificate that expires."""
    open_transactions: int | None = None
    """Transactions over several partitions that hold keys of those that it leads."""
    form: str | None = None
    """What it runs: "compiled", which is faster, or "interpreted"; empty: its release does not say.
    """
    tls: str | None = None
    """Whether it encrypts connections: "off", "optional" or "required"; empty before 0.3.0."""
    auth: str | None = None
    """Whether it requires users: "off" or "on"; empty before 0.3.0."""

    @property
    def is_reachable(self) -> bool:
        """Whether it answered."""
        return self.problem is None


_TOLD: Final = [
    each.name
    for each in fields(NodeStatus)
    if each.name != "node_id" and each.name in admin_pb2.StatusResponse.DESCRIPTOR.fields_by_name
]
"""The fields that a node's answer has under the same names."""


@dataclass(frozen=True, slots=True)
class NodeShape:
    """The partitions of a node, and their changes."""

    zone: str
    weight: int
    is_draining: bool
    """It is to hold nothing in the end."""
    votes: bool
    """It votes in the meta group, which keeps the cluster map."""
    partitions: int
    """That it holds, those included that it is leaving, and those that come."""
    coming: int
    """Partitions whose data are on the way to it."""
    silent_s: float
    """For how long the others have heard nothing of it."""
    waiting: str
    """Why something waits that concerns the node; empty: nothing does."""


@dataclass(frozen=True, slots=True)
class Shape:
    """How partitions are spread over nodes, and what goes on."""

    nodes: Mapping[NodeId, NodeShape]
    is_paused: bool
    """Partitions are not moved for balance."""
    moves: int
    """Moves of partitions that are under way."""
    is_settled: bool
    """Nothing is left to do."""
    waiting: str
    """Why something waits that concerns the whole cluster; empty: nothing does."""


@dataclass(frozen=True, slots=True)
class GroupStatus:
    """One Raft group as its leader sees it."""

    group: GroupId
    replicas: tuple[NodeId, ...]
    leader: NodeId | None
    """None: no node that answered leads it."""
    term: int | None = None
    commit_index: int | None = None
    applied_index: int | None = None
    lag: Mapping[NodeId, int] | None = None
    """Entries that each other member still misses; None without a leader."""
    applied: Mapping[NodeId, int] | None = None
    """The index that each member that answered has applied, by its own account."""
    reads_per_s: float = 0.0
    """What clients did in the last minute or two, on all members that answered."""
    writes_per_s: float = 0.0
    bytes_per_s: float = 0.0
    """Of keys and values: an estimate."""


@dataclass(frozen=True, slots=True)
class ClusterStatus:
    """The answers of all nodes within STATUS_TIMEOUT_S. They are not of one moment."""

    cluster_id: str
    epoch: int
    nodes: tuple[NodeStatus, ...]
    meta: GroupStatus
    partitions: tuple[GroupStatus, ...]
    """In order of partition."""
    level: int = 0
    """The feature level of the cluster. It rises by itself when all nodes know the next."""
    shape: Shape | None = None
    """None: no node that answered leads the meta group."""
    hot_spots: tuple[HotSpot, ...] = ()
    """The partitions that carry far more than their share, the hottest first."""

    @property
    def older_nodes(self) -> tuple[NodeId, ...]:
        """While an upgrade is not complete: the nodes that answered and run an older release."""
        if all((node.level or 0) <= self.level for node in self.nodes):
            return ()
        return tuple(
            node.node_id
            for node in self.nodes
            if node.level is not None and node.level <= self.level
        )

    @property
    def is_healthy(self) -> bool:
        """Every node answered and every group has a leader."""
        groups = (self.meta, *self.partitions)
        return all(node.is_reachable for node in self.nodes) and all(
            group.leader is not None for group in groups
        )


async def ask_status(
    connections: Connections, cluster_map: ClusterMap, timeout_s: float
) -> ClusterStatus:
    """Asks every node of the map; never fails, but says which nodes did not answer, and why."""
    answers = await asyncio.gather(
        *(_ask(connections, node, min(timeout_s, STATUS_TIMEOUT_S)) for node in cluster_map.nodes)
    )
    nodes = tuple(
        _node_status(node, answer) for node, answer in zip(cluster_map.nodes, answers, strict=True)
    )
    heard = [answer for answer in answers if not isinstance(answer, str)]
    members = {META_GROUP: tuple(node.replica for node in cluster_map.nodes)}
    members |= {group_of(info.partition): info.replicas for info in cluster_map.partitions}
    leaders = leaders_in(heard)
    meta, *partitions = _group_statuses(cluster_map, members, leaders, heard)
    hot_spots = await ask_hot_spots(connections, cluster_map, partitions, STATUS_TIMEOUT_S)
    level = max((answer.cluster_level for answer in heard), default=0)
    return ClusterStatus(
        cluster_map.cluster_id,
        cluster_map.epoch,
        nodes,
        meta,
        tuple(partitions),
        level,
        _shape(cluster_map, leaders, heard),
        hot_spots,
    )


def _shape(
    cluster_map: ClusterMap, leaders: Leaders, answers: Sequence[admin_pb2.StatusResponse]
) -> Shape | None:
    """The account of the meta group's leader. It may know nodes that `cluster_map` lacks, and the
    other way round."""
    leader = leaders[META_GROUP][0] if META_GROUP in leaders else None
    told = [each.shape for each in answers if each.replica_id == leader and each.HasField("shape")]
    if not told:
        return None
    found = told[0]
    names = {node.replica: node.node_id for node in cluster_map.nodes}
    return Shape(
        {
            names[ReplicaId(node.replica_id)]: NodeShape(
                *(getattr(node, each.name) for each in fields(NodeShape))
            )
            for node in found.nodes
            if node.replica_id in names
        },
        *(getattr(found, each.name) for each in fields(Shape)[1:]),
    )


async def _ask(
    connections: Connections, node: NodeInfo, timeout_s: float
) -> admin_pb2.StatusResponse | str:
    connection = connections.to(node.address)
    try:
        answer = await connection.call(STATUS, admin_pb2.StatusRequest(), timeout_s)
    except CallFailed as error:
        return judge(error).detail
    if answer.replica_id != node.replica:
        return f"the node at {node.address} is replica {answer.replica_id}, not {node.replica}"
    return answer


def _node_status(node: NodeInfo, answer: admin_pb2.StatusResponse | str) -> NodeStatus:
    if isinstance(answer, str):
        return NodeStatus(node.node_id, node.replica, node.address, answer)
    told = {name: getattr(answer, name) for name in _TOLD}
    told["warnings"] = tuple(answer.warnings)
    if not answer.scrubs:
        told["scrub_age_s"] = None
    leads = sum(replica.role == "leader" for replica in answer.replicas)
    return NodeStatus(node.node_id, node.replica, node.address, leads=leads, **told)


Leaders = dict[GroupId, tuple[ReplicaId, admin_pb2.ReplicaStatus]]


def leaders_in(answers: Sequence[admin_pb2.StatusResponse]) -> Leaders:
    """The leader of each group. If several say that they lead, the highest term counts."""
    leaders: Leaders = {}
    for answer in answers:
        for replica in answer.replicas:
            group = GroupId(replica.group_id)
            if replica.role == "leader" and (
                group not in leaders or leaders[group][1].term < replica.term
            ):
                leaders[group] = (ReplicaId(answer.replica_id), replica)
    return leaders


def _rates(
    answers: Sequence[admin_pb2.StatusResponse],
) -> dict[GroupId, tuple[float, float, float]]:
    """Reads, writes and bytes per second of each group, on all its members together."""
    rates: dict[GroupId, tuple[float, float, float]] = {}
    for answer in answers:
        for replica in answer.replicas:
            group = GroupId(replica.group_id)
            reads, writes, size = rates.get(group, (0.0, 0.0, 0.0))
            rates[group] = (
                reads + replica.reads_per_s,
                writes + replica.writes_per_s,
                size + replica.bytes_per_s,
            )
    return rates


def _group_statuses(
    cluster_map: ClusterMap,
    members: Mapping[GroupId, Sequence[ReplicaId]],
    leaders: Leaders,
    answers: Sequence[admin_pb2.StatusResponse],
) -> Iterator[GroupStatus]:
    names = {node.replica: node.node_id for node in cluster_map.nodes}
    applied = {
        (replica.group_id, answer.replica_id): replica.applied_index
        for answer in answers
        for replica in answer.replicas
    }
    known_rates = _rates(answers)
    for group, replicas in members.items():
        nodes = tuple(names[replica] for replica in replicas)
        heard = {names[each]: applied[group, each] for each in replicas if (group, each) in applied}
        rates = known_rates.get(group, (0.0, 0.0, 0.0))
        if group not in leaders:
            yield GroupStatus(group, nodes, None, None, None, None, None, heard, *rates)
            continue
        leader, seen = leaders[group]
        behind = {ReplicaId(each.replica_id): each.entries for each in seen.lags}
        lag = {names[replica]: entries for replica, entries in behind.items() if replica in names}
        indexes = (seen.term, seen.commit_index, seen.applied_index)
        yield GroupStatus(group, nodes, names[leader], *indexes, lag, heard, *rates)
