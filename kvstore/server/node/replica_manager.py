"""Opens and closes this node's partition replicas as the cluster map changes.

A node holds a partition while it is a member of the group, or is leaving it. After that, the
replica is closed and deleted (`control/replica_gc.py`). If the node returns to the group, its new
replica starts empty, and only after all data of the previous one are gone.

After a restart, the map may be older than a group's state on disk. The disk then takes precedence
until the meta group has caught up.
"""

from collections.abc import Iterator

from kvstore.cluster.ids import (
    META_GROUP,
    GroupId,
    MemberId,
    group_of,
    member_epoch_of,
    partition_of,
    replica_of,
)
from kvstore.cluster.partition.map import ClusterMap
from kvstore.server.control.replica_gc import ReplicaGC, has_state
from kvstore.server.node.local_member import LocalMember
from kvstore.server.replica.host import Host
from kvstore.server.replica.log.log_records import MemberEpoch, member_epoch_records
from kvstore.server.replica.startup import ReplayedLogs, ReplicaFactory
from kvstore.server.storage.engine.engine import Engine


class ReplicaManager:
    """Opens and closes this node's partition replicas to match the cluster map."""

    def __init__(
        self, host: Host, local_member: LocalMember, factory: ReplicaFactory, engine: Engine
    ) -> None:
        self._host = host
        self._local_member = local_member
        self._factory = factory
        self._replayed: ReplayedLogs = factory.replayed
        self._engine = engine
        self._replica_gc = ReplicaGC(host, engine, self._on_data_deleted)
        self._deleted_groups: set[GroupId] = set()
        """The groups that this node has left and whose data are known to be deleted."""
        self._reconciled_epoch = 0
        """The epoch of the latest map for which all removed replicas have been closed."""

    @property
    def first_unclaimed_segment(self) -> int | None:
        """The oldest log segment with entries that are still needed but belong to no open
        replica."""
        firsts = (self._replayed.first_segment, self._replica_gc.first_segment)
        return min((first for first in firsts if first is not None), default=None)

    def open_replicas(self, cluster_map: ClusterMap) -> int:
        """Opens the replicas that the cluster map assigns to this node.

        Returns how many log entries, committed or not, the new replicas have yet to apply.
        """
        to_replay = 0
        for group, member in list(self._replicas_to_open(cluster_map)):
            if group in self._host.replicas or self._replica_gc.is_deleting(group):
                continue
            founders = cluster_map.partitions[partition_of(group)].founders
            logged_epoch = self._replayed.member_epoch(group, self._local_member.me)
            voters = self._local_member.initial_voters(founders, member)
            replica = self._factory.create(group, member, voters, len(cluster_map.partitions))
            to_replay += replica.core.last_index - replica.core.applied
            if member_epoch_of(member) and logged_epoch != MemberEpoch(member):
                # The log is ordered, so this precedes everything that the replica will write.
                records = member_epoch_records(group, MemberEpoch(member))
                self._host.parts.pipeline.add_records(records, lambda: None)
            self._host.add_replica(replica)
        return to_replay

    def tick(self) -> None:
        """Closes the replicas that the cluster map has removed from this node.

        Call this only between rounds.
        """
        cluster_map = self._host.meta.map
        if cluster_map is None or cluster_map.epoch == self._reconciled_epoch:
            return
        is_done = True
        for group, replica in list(self._host.replicas.items()):
            if group == META_GROUP:
                continue
            if replica.me in cluster_map.partitions[partition_of(group)].holders:
                continue
            if replica.is_installing:
                is_done = False  # wait until the snapshot is fully installed
            else:
                self._replica_gc.begin(replica)
        if is_done:
            self._reconciled_epoch = cluster_map.epoch

    def _replicas_to_open(self, cluster_map: ClusterMap) -> Iterator[tuple[GroupId, MemberId]]:
        """Yields the replicas that must be open: the replicas assigned to this node, and removed
        replicas that are still on disk, so that `tick` closes them in the usual way."""
        me = self._local_member.me
        if cluster_map.replica(me) is None:
            return  # the map predates this node
        wanted: dict[GroupId, MemberId | None] = dict.fromkeys(self._replayed.groups)
        for partition in cluster_map.partitions_of(me):
            holders = cluster_map.partitions[partition].holders
            wanted[group_of(partition)] = next(each for each in holders if replica_of(each) == me)
        for group, member in wanted.items():
            last = self._replayed.member_epoch(group, me)
            if last is None:
                if member is not None:
                    yield group, member
            elif not last.has_left:
                # If the map predates the member on disk, it cannot tell whether that member is
                # current or removed.
                if member_epoch_of(last.member) <= cluster_map.epoch:
                    yield group, last.member
            elif self._ensure_deleted(group) and member is not None and member > last.member:
                yield group, member

    def _ensure_deleted(self, group: GroupId) -> bool:
        """Returns whether the data from this node's earlier membership in `group` are deleted. If
        not, resumes deleting them.
        """
        if group not in self._deleted_groups and not self._replica_gc.is_deleting(group):
            if has_state(self._engine, group):
                self._replica_gc.delete_data(group)
            else:
                self._deleted_groups.add(group)
        return group in self._deleted_groups

    def _on_data_deleted(self, group: GroupId) -> None:
        self._deleted_groups.add(group)
        if self._host.meta.map is not None:
            self.open_replicas(self._host.meta.map)
