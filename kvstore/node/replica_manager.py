"""The partitions of this node: their replicas are opened and closed as the cluster map says.

A node holds a partition while it is one of its members, or is leaving it. When neither is so any
more, its replica is closed and deleted (`control/replica_gc.py`). A later stay of the node in the
same group begins with nothing, and only when nothing is left of the one before.

After a start the map may be older than what the disk says of a group. Then the disk is right, until
the meta group has caught up.
"""

from __future__ import annotations

from collections.abc import Iterator

from kvstore.cluster.ids import (
    META_GROUP,
    GroupId,
    MemberId,
    group_of,
    partition_of,
    replica_of,
    stay_of,
)
from kvstore.cluster.partition.map import ClusterMap
from kvstore.control.replica_gc import ReplicaGC, has_state
from kvstore.node.local_member import LocalMember
from kvstore.replica.host import Host
from kvstore.replica.log.log_records import Stay, stay_records
from kvstore.replica.recovery import RecoveredLogs, ReplicaMaker
from kvstore.storage.engine.engine import Engine


class ReplicaManager:
    """See the module."""

    def __init__(
        self, host: Host, local_member: LocalMember, maker: ReplicaMaker, engine: Engine
    ) -> None:
        self._host = host
        self._local_member = local_member
        self._maker = maker
        self._recovered: RecoveredLogs = maker.recovered
        self._engine = engine
        self._replica_gc = ReplicaGC(host, engine, self._on_gone)
        self._clean: set[GroupId] = set()
        """The groups of which nothing is left, of those that a start found to be left."""
        self._followed = 0
        """The epoch of the map by which replicas were closed last."""

    @property
    def first_unclaimed_segment(self) -> int | None:
        """The first segment with entries that are needed, though no replica has them."""
        firsts = (self._recovered.first_segment, self._replica_gc.first_segment)
        return min((first for first in firsts if first is not None), default=None)

    def follow(self, cluster_map: ClusterMap) -> int:
        """Opens what the map gives this node. Returns how many committed or open entries the new
        replicas have yet to apply."""
        to_replay = 0
        for group, member in list(self._to_open(cluster_map)):
            if group in self._host.replicas or self._replica_gc.is_under_way(group):
                continue
            founders = cluster_map.partitions[partition_of(group)].founders
            begun = self._recovered.stay(group, self._local_member.me)
            replica = self._maker.make(
                group, member, self._local_member.begins_with(founders, member)
            )
            to_replay += replica.core.last_index - replica.core.applied
            if stay_of(member) and begun != Stay(member):
                # Before all that this replica will write: the log goes in order.
                records = stay_records(group, Stay(member))
                self._host.pipeline.add_records(records, lambda: None)
            self._host.add_replica(replica)
        return to_replay

    def tick(self) -> None:
        """To be called between two rounds: closes what the map has taken from this node."""
        cluster_map = self._host.meta.map
        if cluster_map is None or cluster_map.epoch == self._followed:
            return
        is_done = True
        for group, replica in list(self._host.replicas.items()):
            if group == META_GROUP:
                continue
            if replica.me in cluster_map.partitions[partition_of(group)].holders:
                continue
            if replica.is_installing:
                is_done = False  # a state of which some is here and some is not
            else:
                self._replica_gc.begin(replica)
        if is_done:
            self._followed = cluster_map.epoch

    def _to_open(self, cluster_map: ClusterMap) -> Iterator[tuple[GroupId, MemberId]]:
        """The replicas that must be open by now: those that the map gives this node, and those that
        it has taken and that are still here, so that they are closed like any other."""
        me = self._local_member.me
        if cluster_map.replica(me) is None:
            return  # a map from before this node came
        wanted: dict[GroupId, MemberId | None] = dict.fromkeys(self._recovered.groups)
        for partition in cluster_map.partitions_of(me):
            holders = cluster_map.partitions[partition].holders
            wanted[group_of(partition)] = next(each for each in holders if replica_of(each) == me)
        for group, member in wanted.items():
            last = self._recovered.stay(group, me)
            if last is None:
                if member is not None:
                    yield group, member
            elif not last.has_left:
                # It is this member, or it is over, unless the map is older.
                if stay_of(last.member) <= cluster_map.epoch:
                    yield group, last.member
            elif self._is_clean(group) and member is not None and member > last.member:
                yield group, member

    def _is_clean(self, group: GroupId) -> bool:
        """Whether nothing is left of a stay that has ended. If something is, it is deleted now."""
        if group not in self._clean and not self._replica_gc.is_under_way(group):
            if has_state(self._engine, group):
                self._replica_gc.go_on(group)
            else:
                self._clean.add(group)
        return group in self._clean

    def _on_gone(self, group: GroupId) -> None:
        self._clean.add(group)
        if self._host.meta.map is not None:
            self.follow(self._host.meta.map)
