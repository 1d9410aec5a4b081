"""Determines a node's membership in its cluster: its replica id, data id and peers.

The data id (incarnation) is random, and changes when the data are lost. All three normally come
from the data directory, or from the settings at the first start. A node whose data are lost or
damaged first asks the cluster for a new replica id.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import structlog

from kvstore.cluster.errors import UNKNOWN_TO_RECOVERY
from kvstore.cluster.ids import MemberId, NodeId, ReplicaId, member_of
from kvstore.cluster.levels import ELASTIC, READ_ONLY_PREFIXES
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.partition.placement import natural_order
from kvstore.errors import ConfigurationError, IncarnationEnded
from kvstore.node.datadir.data_directory import DataDirectory
from kvstore.node.datadir.rebuilds import check_rebuilds
from kvstore.node.dependencies import NodeDependencies
from kvstore.node.joining import join_cluster
from kvstore.node.settings.settings import NodeSettings
from kvstore.service.admin.join_client import Origin
from kvstore.service.admin.rejoin import RejoinQuery, request_rejoin

_log: Final = structlog.get_logger("kvstore.node")


@dataclass(frozen=True, slots=True)
class LocalMember:
    """This node's replica id, and what it knows of the other nodes before it has a cluster map."""

    me: ReplicaId
    founders: frozenset[ReplicaId]
    """The replicas that founded the cluster."""
    addresses: Mapping[ReplicaId, str]
    """The addresses of all nodes, including this one, as far as they are known without a map."""
    has_data: bool
    """Whether this replica has run before, so that a commit log must exist."""

    def initial_voters(
        self, founders: Collection[ReplicaId], me: MemberId | None = None
    ) -> frozenset[MemberId]:
        """Returns the initial voters for this node's replica of a Raft group.

        `me` is the node's member id in that group, or None for the meta group. `founders` are
        the group's original members. If this member is a founder, the founders are the voters.
        A member that joined later gets an empty set, and learns the voters from its leader
        (Raft dissertation 4.2.1).
        """
        voters = frozenset(member_of(founder, 0) for founder in founders)
        return voters if (me or self.me) in voters else frozenset()


def must_rejoin(settings: NodeSettings, directory: DataDirectory) -> bool:
    """Returns whether the node needs a new replica id, because its data are lost or damaged."""
    return directory.damage is not None or (settings.rejoin and directory.cluster_id is None)


async def find_local_member(
    settings: NodeSettings, directory: DataDirectory, dependencies: NodeDependencies
) -> LocalMember:
    """Returns this node's membership, waiting for the cluster if the node must join or rejoin.

    Raises ConfigurationError if the cluster refuses, or if the directory belongs to another node.
    """
    has_data = directory.damage is None and directory.cluster_id is not None
    if directory.damage is not None:
        await _replace_damaged_data(settings, directory, dependencies)
    elif must_rejoin(settings, directory):
        query = RejoinQuery(directory.node_id, None, 0, directory.incarnation, dependencies.level)
        await _rejoin_with_empty_data(settings, directory, dependencies, query, "its data are lost")
    elif settings.rejoin:
        _log.info("rejoin is ignored: this node has its data")
    elif settings.join and not (settings.auto_join and directory.founders):
        await join_cluster(settings, directory, dependencies)
    return _member_of_directory(settings, directory, has_data=has_data)


def _member_of_directory(
    settings: NodeSettings, directory: DataDirectory, *, has_data: bool
) -> LocalMember:
    """Returns the membership that the directory records, or else the one that the settings give.

    The founders are the first voters of the meta group. If they followed a later change of the
    settings, nodes would disagree on what a majority is.
    """
    names = sorted(map(NodeId, settings.initial_nodes), key=natural_order)
    initial = {
        ReplicaId(number): settings.initial_nodes[name] for number, name in enumerate(names, 1)
    }
    founders = frozenset(map(ReplicaId, range(1, (directory.founders or len(initial)) + 1)))
    me = directory.replica_id
    if me is not None and directory.members is not None:
        return LocalMember(me, founders - {me}, dict(directory.members), has_data)
    initial = {replica: address for replica, address in initial.items() if replica in founders}
    if me is not None and directory.founders and settings.auto_join:
        if len(names) != len(founders):
            _log.warning("initial-nodes has changed: the founders stay", founders=len(founders))
        return LocalMember(me, founders, {**initial, me: settings.advertised_address}, has_data)
    if settings.join:
        raise ConfigurationError(
            f"the data directory {settings.data_dir} belongs to one of the cluster's initial nodes:"
            " start it with the initial-nodes that it was first started with, and not with join"
        )
    configured_id = ReplicaId(names.index(NodeId(settings.node_id)) + 1)
    me = me or configured_id
    if me != configured_id:
        raise ConfigurationError(
            f"the data directory {settings.data_dir} belongs to replica {me}, but initial-nodes"
            f" makes this node replica {configured_id}: start it with the initial-nodes that it"
            " was first started with"
        )
    return LocalMember(me, founders, initial, has_data)


def record_cluster(
    settings: NodeSettings, directory: DataDirectory, cluster_map: ClusterMap
) -> None:
    """Saves the cluster's feature level, recoveries, peers and founders in the IDENTITY file.

    With this copy, the node can start even if its cluster map is damaged. The addresses in
    its settings are not enough, because those nodes may all have moved or left.
    """
    peers: set[str] = set()
    if cluster_map.level >= ELASTIC:
        peers = {node.address for node in cluster_map.nodes if node.node_id != settings.node_id}
    lineage = cluster_map.lineage if cluster_map.level >= READ_ONLY_PREFIXES else ()
    directory.record_cluster(cluster_map.level, peers.difference(settings.other_addresses), lineage)
    if settings.auto_join and directory.members is None and not directory.founders:
        count = len(settings.initial_nodes)
        # An older release did not record the count, so the settings may already have changed.
        if count == max(max(each.founders) for each in cluster_map.partitions):
            directory.record_founders(count)


def incarnation_ended_error(
    reason: str, directory: DataDirectory, folder: Path
) -> IncarnationEnded:
    """Returns the error, with advice, for a node whose peers have recorded a different random id
    (incarnation) for the data in `folder`.
    """
    if directory.cluster_id is None:
        advice = f"this node's data in {folder} were lost. Start it with --rejoin"
        advice += " to replace them"
    elif UNKNOWN_TO_RECOVERY in reason:
        advice = f"the data in {folder} may be newer than the cluster's. Keep them, and start with"
        advice += " another directory and --join"
    else:
        advice = f"the data in {folder} are no longer usable. Move them away, and start with"
        advice += " --rejoin to replace them, or with --join if the node was removed"
    return IncarnationEnded(f"{reason}: {advice}")


async def _replace_damaged_data(
    settings: NodeSettings, directory: DataDirectory, dependencies: NodeDependencies
) -> None:
    """Rejoins the cluster with empty data if the data directory is marked as damaged.

    Raises ConfigurationError if the limit of rebuilds is reached, or the cluster refuses.
    """
    damage = directory.damage
    if damage is None:
        return
    check_rebuilds(directory, settings.rebuilds_max)
    _log.critical(
        "this node's data are damaged and will not be used: it asks the cluster for a new replica"
        " id, and gets its data from the others",
        damage=damage.reason,
        replica=directory.replica_id,
    )
    query = RejoinQuery(
        directory.node_id,
        directory.replica_id,
        directory.incarnation,
        damage.next_incarnation,
        dependencies.level,
    )
    await _rejoin_with_empty_data(settings, directory, dependencies, query, damage.reason)


async def _rejoin_with_empty_data(
    settings: NodeSettings,
    directory: DataDirectory,
    dependencies: NodeDependencies,
    query: RejoinQuery,
    reason: str,
) -> None:
    """Requests a new replica id from the cluster, and records it in the data directory.

    `reason` says why the old data are unusable, for the ConfigurationError that is raised if the
    cluster refuses.
    """
    known = dict.fromkeys((*settings.other_addresses, *directory.peers))
    endpoints = [address for address in known if address != settings.advertised_address]
    try:
        admission = await request_rejoin(
            query,
            endpoints,
            dependencies.open_channel,
            dependencies.random,
            Origin(directory.cluster_id, directory.lineage),
        )
    except ConfigurationError as refusal:
        raise ConfigurationError(
            f"node {settings.node_id} cannot use the data in {settings.data_dir} ({reason}), and"
            f" {refusal}. Look closer with `kvstore inspect {settings.data_dir}`"
        ) from None
    directory.begin_incarnation(
        admission.cluster_id, admission.replica, admission.members, admission.level
    )
    _log.warning(
        "a new incarnation begins",
        cluster=admission.cluster_id,
        replica=admission.replica,
        in_place_of=query.replica,
        rebuilds=directory.rebuilds,
    )
