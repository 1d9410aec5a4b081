"""Determines a node's membership in its cluster: its replica id, data id and peers.

The data id (incarnation) is random, and changes when the data are lost. All three come from the
data directory. The settings decide only until the cluster is founded.
"""

from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from kvstore.cluster.ids import META_GROUP, MemberId, NodeId, ReplicaId, member_of
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.partition.meta import BootstrapCluster
from kvstore.cluster.partition.placement import count_founders, natural_order
from kvstore.codec.byteslist import CodecError
from kvstore.codec.meta import decode_meta_command
from kvstore.errors import IncarnationEnded
from kvstore.server.node.datadir.data_directory import DataDirectory
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.node.storage import NodeStorage
from kvstore.server.replica.log.log_store import LogStore, entries_after
from kvstore.server.service.peer.rejection import Cause, HandshakeRejection
from kvstore.server.storage.apply.meta_machine import MetaStateMachine


class ReplicaReplaced(IncarnationEnded):
    """The cluster has knowingly removed or replaced the replica to which the node's data belong."""


@dataclass(frozen=True, slots=True)
class LocalMember:
    """This node's replica id, and what it knows of the other nodes before it has a cluster map."""

    me: ReplicaId
    founders: frozenset[ReplicaId]
    """The replicas that founded the cluster; empty for a node that joined later."""
    addresses: Mapping[ReplicaId, str]
    """The addresses of all nodes, including this one, as far as they are known without a map."""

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


def stored_map(storage: NodeStorage) -> ClusterMap | None:
    """Returns the oldest cluster map in the node's data, or None if there is none yet.

    Call this before the meta group's replica is created.
    """
    log = storage.replica_factory.replayed.log_of(META_GROUP)
    log.reader = storage.log
    return first_logged_map(log) or MetaStateMachine(storage.engine).map


def first_logged_map(log: LogStore) -> ClusterMap | None:
    """Returns the map that founded the cluster, if the meta group's `log` has it."""
    for entries in entries_after(log, 0) if log.first_index() == 1 else ():
        for entry in entries:
            with suppress(CodecError):  # an entry of Raft, or of a scrub
                if isinstance(command := decode_meta_command(entry.data), BootstrapCluster):
                    return command.map
    return None


def find_local_member(
    settings: NodeSettings, directory: DataDirectory, cluster_map: ClusterMap | None
) -> LocalMember:
    """Returns the membership that the node's data record, in `directory` or in their `cluster_map`.
    The settings decide only for a node that has not stored any map.

    The founders are the first voters of the meta group. If they followed a later change of the
    settings, nodes would disagree on what a majority is.
    """
    names = sorted(map(NodeId, settings.initial_nodes), key=natural_order)
    listed = {name: ReplicaId(number) for number, name in enumerate(names, 1)}
    nodes = () if cluster_map is None else cluster_map.nodes
    replicas = listed | {node.node_id: node.replica for node in nodes}
    me = directory.replica_id or replicas[directory.node_id]
    if directory.members is not None:
        return LocalMember(me, frozenset(), dict(directory.members))
    count = directory.founders or (count_founders(cluster_map) if cluster_map else len(names))
    founders = frozenset(map(ReplicaId, range(1, count + 1)))
    addresses = {listed[name]: settings.initial_nodes[name] for name in names}
    for node in nodes:
        addresses[node.replica] = settings.initial_nodes.get(node.node_id, node.address)
    addresses = {replica: at for replica, at in addresses.items() if replica in founders}
    return LocalMember(me, founders, addresses | {me: settings.advertised_address})


def record_cluster(
    settings: NodeSettings, directory: DataDirectory, cluster_map: ClusterMap
) -> None:
    """Saves the cluster's feature level, recoveries and peers in the IDENTITY file.

    With this copy, the node can start even if its cluster map is damaged. The addresses in
    its settings are not enough, because those nodes may all have moved or left.
    """
    peers = {node.address for node in cluster_map.nodes if node.node_id != settings.node_id}
    peers.difference_update(settings.other_addresses)
    directory.record_cluster(cluster_map.level, peers, cluster_map.lineage)


def incarnation_ended_error(
    rejection: HandshakeRejection, directory: DataDirectory, folder: Path
) -> IncarnationEnded:
    """Returns the error, with advice, for a node whose peers have recorded a different random id
    (incarnation) for the data in `folder`.
    """
    if directory.cluster_id is None:
        advice = f"this node's data in {folder} were lost. Start it with --rejoin"
        advice += " to replace them"
    elif rejection.cause is Cause.UNKNOWN_TO_RECOVERY:
        advice = f"the data in {folder} may be newer than the cluster's. Keep them, and start with"
        advice += " another directory and --join"
    else:
        advice = f"the data in {folder} are no longer usable. Move them away, and start with"
        advice += " --rejoin to replace them, or with --join if the node was removed"
        if rejection.cause is Cause.REPLACED:
            return ReplicaReplaced(f"{rejection.message}: {advice}")
    return IncarnationEnded(f"{rejection.message}: {advice}")
