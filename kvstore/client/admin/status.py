"""The status of nodes and partitions, and the location of keys."""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from itertools import compress
from typing import Final

from kvstore.client.admin.hot_keys import HotSpot, find_hot_spots
from kvstore.client.admin.quorums import QuorumReports
from kvstore.client.transport.channel import GET_MAP, STATUS
from kvstore.client.transport.connection import ConnectionPool
from kvstore.client.transport.retry import classify_error
from kvstore.cluster.errors import (
    FOREIGN_DATA,
    FOUNDED_BY_MISTAKE,
    FROZEN,
    LOST_NODES_SERVE,
    RECOVERED_TWICE,
    REJOINING,
)
from kvstore.cluster.ids import (
    META_GROUP,
    GroupId,
    NodeId,
    PartitionId,
    ReplicaId,
    group_of,
    partition_of,
)
from kvstore.cluster.links import LinkStatus
from kvstore.cluster.partition.map import ClusterMap, NodeInfo
from kvstore.cluster.survival import (
    Quorum,
    Survival,
    attainable_replicas,
    groups_without_majority,
    nodes_by_zone,
    survival_of,
)
from kvstore.codec.read_only import ReadOnlyPrefix
from kvstore.generated.kvstore.v1 import admin_pb2
from kvstore.net.status import CallFailed

STATUS_TIMEOUT_S: Final = 1.0
"""The timeout for each node's status. The client asks all nodes concurrently."""
_SECOND_TIMEOUT_S: Final = 3.0
"""The timeout of a second request to a node that is late, but that other nodes hear from."""
_HEARD_WITHIN_S: Final = 0.8
_CONNECTING_S: Final = 3.0
"""For this long after its start, a node may not have connected to its peers yet."""

_Responses = dict[NodeId, admin_pb2.StatusResponse | str]
"""Each node's status response, or the reason why there is none."""


@dataclass(frozen=True, slots=True)
class Location:
    """The partition of a key, and the nodes that hold it."""

    key: bytes
    partition: PartitionId
    leader: NodeId | None
    """The partition's leader, or None if currently unknown."""
    replicas: tuple[NodeId, ...]
    """The nodes that hold the partition, starting with the preferred leader."""


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """The status of one node. If the node did not respond, the fields that it reports are None."""

    node_id: NodeId
    replica: ReplicaId
    address: str
    problem: str | None = None
    """Why the node did not respond, or None if it did."""
    version: str | None = None
    map_epoch: int | None = None
    uptime_s: float | None = None
    rounds: int | None = None
    log_syncs: int | None = None
    messages_sent: int | None = None
    log_bytes: int | None = None
    leads: int | None = None
    """The number of Raft groups that the node leads, including the meta group."""
    short_of_space: bool | None = None
    """Whether the node rejects writes because its disk is nearly full."""
    free_bytes: int | None = None
    """Free disk space, or 0 if not known yet."""
    loop_lag_ms_p99: float | None = None
    """The 99th percentile of the event loop's lag over the last minute."""
    loop_lag_ms_max: float | None = None
    round_ms_p99: float | None = None
    """The 99th percentile, over the last minute, of the longest Raft processing round per tick."""
    round_ms_max: float | None = None
    log_write_ms_max: float | None = None
    """The slowest recent commit log write, including one still in progress."""
    unfit_reason: str | None = None
    """Why the node should currently not be a leader. Empty if its disk and links are healthy."""
    scrubs: int | None = None
    """The number of completed scrubs that the node has seen since it started."""
    scrub_mismatches: int | None = None
    """The number of scrubs that found a mismatch."""
    scrub_age_s: float | None = None
    """The time since the last scrub; None if there was none."""
    scrubbed_replicas: int | None = None
    """The number of the node's replicas whose last scrub found all replicas in agreement."""
    rebuilds: int | None = None
    """How many times in a row the node has discarded damaged data and rebuilt (`--rebuilds-max`).
    """
    level: int | None = None
    """The highest feature level that the node's release supports (0 for release 0.1.0)."""
    data_bytes: int | None = None
    """The approximate size of the node's partitions on disk."""
    warnings: Sequence[str] | None = None
    """Problems on the node's machine that need attention, such as an expiring certificate."""
    open_transactions: int | None = None
    """The number of cross-partition transactions with intents in partitions that the node leads."""
    form: str | None = None
    """The node's build: "compiled" (faster) or "interpreted". Empty if its release does not say."""
    tls: str | None = None
    """The node's TLS mode: "off", "optional" or "required". Empty before release 0.3.0."""
    auth: str | None = None
    """Whether the node requires authentication: "off" or "on". Empty before release 0.3.0."""
    disk_wait_share: float | None = None
    """The share of the last five seconds in which work waited for reads from a slow disk."""
    is_heard: bool = False
    """Whether other nodes hear from this node, although it did not respond in time."""
    machine: str | None = None
    """An id that all nodes of one machine share until it reboots. Empty before release 0.6.0."""
    zone: str | None = None
    """The zone in the node's settings. If empty, the node keeps the zone that it had."""

    @property
    def is_reachable(self) -> bool:
        """Whether the node responded."""
        return self.problem is None

    @property
    def is_rejoining(self) -> bool:
        """Whether the node runs without usable data, and waits for the cluster to readmit it."""
        return self.problem is not None and REJOINING in self.problem


_REPORTED_FIELDS: Final = [
    each.name
    for each in fields(NodeStatus)
    if each.name != "node_id" and each.name in admin_pb2.StatusResponse.DESCRIPTOR.fields_by_name
]
"""The NodeStatus fields that are copied from the response fields of the same name."""


@dataclass(frozen=True, slots=True)
class NodeShape:
    """The partitions on one node, and the moves in progress."""

    zone: str
    weight: int
    is_draining: bool
    """Whether all partitions are being moved off the node."""
    votes: bool
    """Whether the node votes in the meta group, which stores the cluster map."""
    partitions: int
    """The number of partitions on the node, including those moving in or out."""
    coming: int
    """The number of partitions that are being copied to the node."""
    silent_s: float
    """The time since the other nodes last heard from this node."""
    waiting: str
    """Why a change to this node is blocked. Empty if nothing is blocked."""


@dataclass(frozen=True, slots=True)
class Shape:
    """The placement of partitions across the cluster, and the progress of rebalancing."""

    nodes: Mapping[NodeId, NodeShape]
    is_paused: bool
    """Whether rebalancing is paused."""
    moves: int
    """The number of partition moves in progress."""
    is_settled: bool
    """Whether all changes are complete."""
    waiting: str
    """Why a cluster-wide change is blocked. Empty if nothing is blocked."""
    replication_factor: int = 0
    """The number of replicas that each partition should have, or 0 before release 0.3.0."""


@dataclass(frozen=True, slots=True)
class GroupStatus:
    """One Raft group as its leader sees it."""

    group: GroupId
    replicas: tuple[NodeId, ...]
    leader: NodeId | None
    """The group's leader, or None if no node that is known to run leads it."""
    term: int | None = None
    commit_index: int | None = None
    applied_index: int | None = None
    lag: Mapping[NodeId, int] | None = None
    """The number of log entries that each follower is behind. None unless the leader responded.
    """
    applied: Mapping[NodeId, int] | None = None
    """The applied index that each responding member reports."""
    reads_per_s: float = 0.0
    """The rate of client reads over the last minute or two, summed over responding members."""
    writes_per_s: float = 0.0
    bytes_per_s: float = 0.0
    """The estimated throughput of keys and values."""
    pending_voters: tuple[NodeId, ...] = ()
    """The members whose vote the group cannot count on yet: a node that has rejoined and is still
    a learner, or all voters while a membership change is in progress."""
    quorum: Quorum | None = None
    """The group's voters, and which of them are ready. `ClusterStatus.survival` evaluates this."""


@dataclass(frozen=True, slots=True)
class ClusterStatus:
    """The status of all nodes and Raft groups.

    Each node reports separately, so this is not an atomic snapshot. A node has one second to
    respond, and three more if other nodes hear from it.
    """

    cluster_id: str
    epoch: int
    nodes: tuple[NodeStatus, ...]
    meta: GroupStatus
    partitions: tuple[GroupStatus, ...]
    """The status of each partition, by partition number."""
    level: int = 0
    """The cluster's feature level. It rises automatically once all nodes support a higher level."""
    shape: Shape | None = None
    """The placement of partitions, or None if no responding node leads the meta group."""
    hot_spots: tuple[HotSpot, ...] = ()
    """The partitions with far more than their share of the load, hottest first."""
    slow_nodes: tuple[NodeId, ...] = ()
    """The nodes that did not respond, although responding nodes still hear from them."""
    is_recovered: bool = False
    """Whether the cluster has ever been recovered with `kvstore recover`."""
    read_only: tuple[ReadOnlyPrefix, ...] = ()
    """The prefixes that are read-only in any partition whose leader responded, each with its
    `prefix`, `owner` and `reason`."""
    links: tuple[LinkStatus, ...] = ()
    """The links between running nodes that hold a partition together, in each direction."""
    foreign_endpoints: tuple[str, ...] = ()
    """The client's endpoints that are not in the cluster map, and lead to another cluster."""

    @property
    def badly_linked_nodes(self) -> tuple[NodeId, ...]:
        """The nodes that have the most faulty links, and so are the likely cause. Among equals, a
        node that does not respond is more likely."""
        ends = Counter(
            end for link in self.links if link.fault for end in (link.sender, link.receiver)
        )
        most = {name for name in ends if ends[name] == max(ends.values())}
        silent = {node.node_id for node in self.nodes if not node.is_reachable}
        return tuple(sorted(most & silent or most))

    @property
    def is_degraded(self) -> bool:
        """Whether every group has a leader, but the cluster tolerates fewer failures than it
        should: a node does not respond or is unfit to lead, a link is faulty, or replicas are
        missing."""
        groups = (self.meta, *self.partitions)
        if self.frozen_nodes or self.split or any(group.leader is None for group in groups):
            return False
        has_bad_node = any(node.problem or node.unfit_reason for node in self.nodes)
        return has_bad_node or bool(self.badly_linked_nodes or self.underreplicated)

    @property
    def underreplicated(self) -> tuple[GroupStatus, ...]:
        """The partitions that have yet to get all their replicas, as after `configure` or a
        recovery. A cluster that never had enough nodes lacks none."""
        recovered = self.shape.replication_factor if self.shape and self.is_recovered else 0
        return partitions_below(self, recovered or expected_replicas(self))

    @property
    def survival(self) -> Survival:
        """The nodes and zones whose loss would stop partitions or the meta group."""
        return survival_of(quorums_of(self), zones_of(self))

    @property
    def frozen_nodes(self) -> tuple[NodeId, ...]:
        """The nodes that serve nothing until `kvstore recover` has finished."""
        return tuple(
            node.node_id
            for node in self.nodes
            if any(each.startswith(FROZEN) for each in node.warnings or ())
        )

    @property
    def split(self) -> str | None:
        """A report that a second cluster, with different data, runs beside this one, if any."""
        starts = (RECOVERED_TWICE, LOST_NODES_SERVE, FOUNDED_BY_MISTAKE)
        warnings = (each for node in self.nodes for each in node.warnings or ())
        report = next((each for each in warnings if each.startswith(starts)), None)
        if report or not self.foreign_endpoints:
            return report
        foreign = ",".join(self.foreign_endpoints)
        return (
            f"the endpoints lead to two clusters: look at the other with `kvstore status"
            f" --endpoints {foreign}`, and give clients the endpoints of only one"
        )

    @property
    def older_nodes(self) -> tuple[NodeId, ...]:
        """The responding nodes that still run an older release during an upgrade."""
        releases = {
            node.node_id: (node.level, [*map(int, re.findall(r"\d+", node.version or "")[:3])])
            for node in self.nodes
            if node.level is not None
        }
        return tuple(name for name, each in releases.items() if each < max(releases.values()))

    @property
    def lacks_majority(self) -> bool:
        """Whether some group has no leader, and too few responding members to elect one.

        False if the missing responses prove nothing: no node responded, or some are only slow.
        """
        if self.slow_nodes or not any(node.is_reachable for node in self.nodes):
            return False
        halted = set(halted_groups(self))
        groups = (self.meta, *self.partitions)
        return any(each.leader is None and each.group in halted for each in groups)

    @property
    def is_healthy(self) -> bool:
        """Whether every node responded and serves, and every group has a leader."""
        if self.frozen_nodes or self.split:
            return False
        groups = (self.meta, *self.partitions)
        return all(node.is_reachable for node in self.nodes) and all(
            group.leader is not None for group in groups
        )


def quorums_of(status: ClusterStatus) -> dict[GroupId, Quorum]:
    """Returns the quorum of each group. If a group's is unknown, none of its replicas is ready."""
    return {
        each.group: each.quorum or Quorum((frozenset(each.replicas),), frozenset())
        for each in (status.meta, *status.partitions)
    }


def halted_groups(status: ClusterStatus) -> tuple[GroupId, ...]:
    """Returns the groups that lack a majority even if every responding node has caught up."""
    up = frozenset(node.node_id for node in status.nodes if node.is_reachable)
    return groups_without_majority(
        {group: Quorum(each.voter_sets, up) for group, each in quorums_of(status).items()}
    )


def zones_of(status: ClusterStatus) -> dict[str, frozenset[NodeId]]:
    """Returns the nodes of each zone. A node's settings count even before the map records them."""
    zones = {name: each.zone for name, each in status.shape.nodes.items()} if status.shape else {}
    return nodes_by_zone(zones | {node.node_id: node.zone for node in status.nodes if node.zone})


def expected_replicas(status: ClusterStatus) -> int:
    """Returns how many replicas the cluster's nodes allow each partition; 0 if unknown."""
    if status.shape is None:
        return 0
    nodes = sum(not each.is_draining for each in status.shape.nodes.values())
    return attainable_replicas(status.shape.replication_factor, nodes)


def partitions_below(status: ClusterStatus, voters: int) -> tuple[GroupStatus, ...]:
    """Returns the partitions that have fewer than `voters` voting replicas."""
    sizes = {group: min(map(len, each.voter_sets)) for group, each in quorums_of(status).items()}
    return tuple(each for each in status.partitions if sizes[each.group] < voters)


async def fetch_status(
    connections: ConnectionPool,
    cluster_map: ClusterMap,
    timeout_s: float,
    endpoints: Sequence[str] = (),
) -> ClusterStatus:
    """Collects the status of every node. Unreachable nodes are reported, and raise no error.

    Also finds out which of the `endpoints` lead to another cluster.
    """
    (responses, heard), foreign = await asyncio.gather(
        _ask_nodes(connections, cluster_map, timeout_s),
        _foreign_endpoints(connections, cluster_map, endpoints, min(timeout_s, STATUS_TIMEOUT_S)),
    )
    nodes = tuple(
        _node_status(node, responses[node.node_id], is_heard=node.node_id in heard)
        for node in cluster_map.nodes
    )
    received = [response for response in responses.values() if not isinstance(response, str)]
    members = {META_GROUP: tuple(node.replica for node in cluster_map.nodes)}
    members |= {group_of(info.partition): info.replicas for info in cluster_map.partitions}
    leaders = leaders_in(received)
    links = _links(nodes, received)
    reports = QuorumReports(cluster_map, received, links)
    groups = list(_group_statuses(cluster_map, members, leaders, received, reports))
    hot_spots = await find_hot_spots(connections, cluster_map, groups[1:], STATUS_TIMEOUT_S)
    meta, *partitions = _with_silent_leaders(groups, nodes, received)
    if shape := _shape(cluster_map, leaders, received):  # a client's map does not say who votes
        learners = {name for name, node in shape.nodes.items() if not node.votes}
        meta = replace(
            meta, pending_voters=tuple(each for each in meta.pending_voters if each not in learners)
        )
    level = max((response.cluster_level for response in received), default=0)
    return ClusterStatus(
        cluster_map.cluster_id,
        cluster_map.epoch,
        nodes,
        meta,
        tuple(partitions),
        level,
        shape,
        hot_spots,
        _slow_nodes(nodes, received),
        is_recovered=cluster_map.recovery_index > 0,
        read_only=tuple(prefixes_from_wire(each for one in received for each in one.read_only)),
        links=links,
        foreign_endpoints=foreign,
    )


async def _foreign_endpoints(
    connections: ConnectionPool, own: ClusterMap, endpoints: Sequence[str], timeout_s: float
) -> tuple[str, ...]:
    """Returns the `endpoints` outside the map `own` at which another cluster responds."""

    async def is_foreign(address: str) -> bool:
        try:
            found = await connections.to(address).call(
                GET_MAP, admin_pb2.GetMapRequest(), timeout_s
            )
        except CallFailed:
            return False
        return found.map.cluster_id != own.cluster_id

    unlisted = sorted({*endpoints} - {node.address for node in own.nodes})
    return tuple(compress(unlisted, await asyncio.gather(*map(is_foreign, unlisted))))


async def _ask_nodes(
    connections: ConnectionPool, cluster_map: ClusterMap, timeout_s: float
) -> tuple[_Responses, set[NodeId]]:
    """Returns the responses of all nodes, and the late nodes that the others still hear from."""
    nodes, cluster_id = cluster_map.nodes, cluster_map.cluster_id
    clock = asyncio.get_running_loop().time
    end_s = clock() + timeout_s
    responses: _Responses = {}
    late: set[NodeId] = set()

    async def ask_one(node: NodeInfo, within_s: float) -> None:
        began_s = clock()
        found = await _fetch_node_status(connections, cluster_id, node, within_s)
        responses[node.node_id] = found
        if isinstance(found, str) and clock() - began_s > _HEARD_WITHIN_S:
            late.add(node.node_id)

    async def ask(names: Collection[NodeId], within_s: float) -> None:
        within_s = max(0.001, min(within_s, end_s - clock()))
        await asyncio.gather(*(ask_one(node, within_s) for node in nodes if node.node_id in names))

    await ask({node.node_id for node in nodes}, STATUS_TIMEOUT_S)
    if end_s - clock() < STATUS_TIMEOUT_S / 4:
        return responses, set()
    answered = {name for name, each in responses.items() if not isinstance(each, str)}
    if not answered:  # the client may be far away
        await ask(set(late), _SECOND_TIMEOUT_S)
    elif suspects := late & _heard_nodes(responses):
        await ask(answered, STATUS_TIMEOUT_S)  # a suspect may have stopped just before
        heard = suspects & _heard_nodes(responses)
        await ask(heard, _SECOND_TIMEOUT_S)
        return responses, heard
    return responses, set()


def _heard_nodes(responses: _Responses) -> set[NodeId]:
    """Returns the nodes from which a responding node has just received a message."""
    return {
        NodeId(link.sender)
        for name, response in responses.items()
        if not isinstance(response, str)
        for link in response.links
        if link.receiver == name and link.silent_s < _HEARD_WITHIN_S
    }


def _links(
    nodes: Sequence[NodeStatus], responses: Sequence[admin_pb2.StatusResponse]
) -> tuple[LinkStatus, ...]:
    """Returns the links between running nodes. If both ends report a fault, the receiver wins."""
    running = {node.node_id for node in nodes if node.is_reachable or node.is_heard}
    starting = {each.node_id for each in responses if each.uptime_s < _CONNECTING_S}
    reports = [
        (bool(link.fault), link.receiver == response.node_id, link)
        for response in responses
        for link in response.links
        if {link.sender, link.receiver} <= running and not (link.fault and link.sender in starting)
    ]
    found = {
        (link.sender, link.receiver): LinkStatus(
            *(getattr(link, each.name) for each in fields(LinkStatus))
        )
        for _, _, link in sorted(reports, key=lambda report: report[:2])
    }
    return tuple(found[ends] for ends in sorted(found))


def _with_silent_leaders(
    groups: Sequence[GroupStatus],
    nodes: Sequence[NodeStatus],
    responses: Sequence[admin_pb2.StatusResponse],
) -> list[GroupStatus]:
    """Adds the leaders that did not respond, but that voters hear from and follow."""
    heard = {node.replica: node.node_id for node in nodes if node.is_heard}
    followed = {
        replica.group_id: heard[ReplicaId(replica.leader_replica_id)]
        for response in responses
        for replica in response.replicas
        if replica.leader_replica_id in heard and response.replica_id in replica.voter_ids
    }
    return [
        replace(each, leader=followed[each.group])
        if each.leader is None and each.group in followed
        else each
        for each in groups
    ]


def prefixes_from_wire(messages: Iterable[admin_pb2.ReadOnlyPrefix]) -> list[ReadOnlyPrefix]:
    """Returns the distinct read-only prefixes in the responses of nodes, in order."""
    distinct = {(each.prefix, each.owner, each.reason) for each in messages}
    return [ReadOnlyPrefix(*each) for each in sorted(distinct)]


def _slow_nodes(
    nodes: Sequence[NodeStatus], responses: Sequence[admin_pb2.StatusResponse]
) -> tuple[NodeId, ...]:
    """Returns the nodes that did not respond to the status request, but are probably alive.

    A node counts as alive if other nodes hear from it, or a responding voter still follows it as
    leader. Learners prove nothing: only voters give up on a silent leader.
    """
    followed = {
        replica.leader_replica_id
        for response in responses
        for replica in response.replicas
        if response.replica_id in replica.voter_ids
    }
    return tuple(
        node.node_id
        for node in nodes
        if node.is_heard or (not node.is_reachable and node.replica in followed)
    )


def _shape(
    cluster_map: ClusterMap, leaders: Leaders, responses: Sequence[admin_pb2.StatusResponse]
) -> Shape | None:
    """Returns the placement of partitions on nodes, as the meta group's leader reports it.

    Returns None if there is no such report. The report may include nodes that `cluster_map`
    lacks, and vice versa.
    """
    leader = leaders[META_GROUP][0] if META_GROUP in leaders else None
    reported = [
        each.shape for each in responses if each.replica_id == leader and each.HasField("shape")
    ]
    if not reported:
        return None
    found = reported[0]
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


async def _fetch_node_status(
    connections: ConnectionPool, cluster_id: str, node: NodeInfo, timeout_s: float
) -> admin_pb2.StatusResponse | str:
    """Returns the status response of `node`, or the reason why there is none."""
    connection = connections.to(node.address)
    try:
        response = await connection.call(STATUS, admin_pb2.StatusRequest(), timeout_s)
    except CallFailed as error:
        return classify_error(error).detail
    if response.cluster_id not in ("", cluster_id):
        return (
            f"the node at {node.address} {FOREIGN_DATA}, {response.cluster_id}. Keep those data,"
            f" and start {node.node_id} on its own directory, or on an empty one with --rejoin"
        )
    if response.replica_id != node.replica:
        return f"the node at {node.address} is replica {response.replica_id}, not {node.replica}"
    return response


def _node_status(
    node: NodeInfo, response: admin_pb2.StatusResponse | str, *, is_heard: bool
) -> NodeStatus:
    if isinstance(response, str):
        return NodeStatus(node.node_id, node.replica, node.address, response, is_heard=is_heard)
    reported = {name: getattr(response, name) for name in _REPORTED_FIELDS}
    reported["warnings"] = tuple(response.warnings)
    if not response.scrubs:
        reported["scrub_age_s"] = None
    leads = sum(replica.role == "leader" for replica in response.replicas)
    return NodeStatus(node.node_id, node.replica, node.address, leads=leads, **reported)


Leaders = dict[GroupId, tuple[ReplicaId, admin_pb2.ReplicaStatus]]


def leaders_in(responses: Sequence[admin_pb2.StatusResponse]) -> Leaders:
    """Returns each group's leader. If several nodes claim to lead, the highest term wins."""
    leaders: Leaders = {}
    for response in responses:
        for replica in response.replicas:
            group = GroupId(replica.group_id)
            if replica.role == "leader" and (
                group not in leaders or leaders[group][1].term < replica.term
            ):
                leaders[group] = (ReplicaId(response.replica_id), replica)
    return leaders


def _rates(
    responses: Sequence[admin_pb2.StatusResponse],
) -> dict[GroupId, tuple[float, float, float]]:
    """Returns each group's reads, writes and bytes per second, summed over its members."""
    rates: dict[GroupId, tuple[float, float, float]] = {}
    for response in responses:
        for replica in response.replicas:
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
    responses: Sequence[admin_pb2.StatusResponse],
    reports: QuorumReports,
) -> Iterator[GroupStatus]:
    names = {node.replica: node.node_id for node in cluster_map.nodes}
    applied = {
        (replica.group_id, response.replica_id): replica.applied_index
        for response in responses
        for replica in response.replicas
    }
    known_rates = _rates(responses)
    for group, replicas in members.items():
        nodes = tuple(names[replica] for replica in replicas)
        members_now = [*replicas, *(leaders[group][1].voter_ids if group in leaders else ())]
        member_indexes = {
            names[ReplicaId(each)]: applied[group, each]
            for each in members_now
            if (group, each) in applied
        }
        rates = known_rates.get(group, (0.0, 0.0, 0.0))
        quorum = reports.quorum(group, leaders[group][0] if group in leaders else None)
        if group not in leaders:
            yield GroupStatus(
                group, nodes, None, None, None, None, None, member_indexes, *rates, (), quorum
            )
            continue
        leader, seen = leaders[group]
        behind = {ReplicaId(each.replica_id): each.entries for each in seen.lags}
        lag = {names[replica]: entries for replica, entries in behind.items() if replica in names}
        indexes = (seen.term, seen.commit_index, seen.applied_index)
        pending = tuple(names[each] for each in pending_voters(cluster_map, group, seen))
        yield GroupStatus(
            group, nodes, names[leader], *indexes, lag, member_indexes, *rates, pending, quorum
        )


def pending_voters(
    cluster_map: ClusterMap, group: GroupId, leader: admin_pb2.ReplicaStatus
) -> tuple[ReplicaId, ...]:
    """Returns the replicas that should be voters of `group`, but are not voters yet.

    The cluster map says which replicas should vote, and the status of the `leader` says
    which do. During a membership change, all voters in the map count as pending. The result
    is empty for a leader of release 0.1.0, which does not report its voters.
    """
    voters = voters_by_map(cluster_map, group)
    if not leader.voter_ids:
        return ()
    if leader.is_changing_members:
        return voters
    return tuple(replica for replica in voters if replica not in leader.voter_ids)


def voters_by_map(cluster_map: ClusterMap, group: GroupId) -> tuple[ReplicaId, ...]:
    """Returns the replicas that must vote in `group`, without those that are moving in or out."""
    if group == META_GROUP:
        return cluster_map.voters
    return cluster_map.partitions[partition_of(group)].settled
