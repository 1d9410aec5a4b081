"""A cluster in which nothing takes time but what the planner has to wait for.

Its groups follow the map by `next_membership`, and its nodes hold data, join, die and return. Each
step checks what must hold whatever happens.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

from kvstore.cluster.ids import (
    META_GROUP,
    GroupId,
    MemberId,
    NodeId,
    PartitionId,
    ReplicaId,
    group_of,
    replica_of,
)
from kvstore.cluster.partition.drain import check_drain
from kvstore.cluster.partition.map import ClusterMap, PartitionInfo
from kvstore.cluster.partition.meta import (
    AddNode,
    Effect,
    EndMove,
    MetaCommand,
    Move,
    RemoveNode,
    ReplaceReplica,
    SetDraining,
    apply,
)
from kvstore.cluster.partition.outlook import GroupReport, NodeReport, PlannerSettings
from kvstore.cluster.partition.planner import Plan, plan
from kvstore.cluster.partition.regrouping import Members, next_membership
from kvstore.codec.routing import hash64
from tests.partition.maps import levelled, map_of

MIB = 1 << 20
SETTINGS = PlannerSettings(replace_after_s=1800, reserve_bytes=128 * MIB)


class ElasticCluster:
    """Nodes and groups that follow the planner, without Raft or time."""

    def __init__(self, cluster_map: ClusterMap) -> None:
        self.map = cluster_map
        self.groups: dict[GroupId, Members] = {
            group_of(info.partition): Members(frozenset(info.members))
            for info in cluster_map.partitions
        }
        self.groups[META_GROUP] = Members(frozenset(map(MemberId, cluster_map.voters)))
        self.led_by: dict[GroupId, MemberId] = {}
        """Who has led each group so far."""
        self.complete = {
            (group, member) for group, members in self.groups.items() for member in members.voters
        }
        """Who has all data of which group."""
        self.silent_s: Counter[ReplicaId] = Counter()
        """Of the nodes that are down."""
        self.free_bytes: dict[ReplicaId, int] = {}
        """Where it is not plenty."""
        self.said: dict[ReplicaId, tuple[str | None, int | None]] = {}
        """The zones and weights that settings of nodes name."""
        self.partition_bytes = MIB
        self.received: Counter[ReplicaId] = Counter()
        """How many partitions came to each node."""
        self.commands: list[MetaCommand] = []
        """All that were planned."""

    # What happens to it

    def change(self, command: MetaCommand) -> None:
        """Does a command that has to change something."""
        result = apply(self.map, command)
        assert result.effect is Effect.CHANGED, result.reason
        assert result.state is not None
        self.map = result.state

    def join(self, name: str, zone: str = "", weight: int = 1) -> ReplicaId:
        number = self.map.next_replica
        self.change(AddNode(NodeId(name), f"10.0.0.{number}:7400", 1000 + number, zone, weight))
        return number

    def drain(self, replica: ReplicaId) -> None:
        self.change(SetDraining(self.name(replica), True))

    def remove(self, replica: ReplicaId) -> None:
        assert self.remove_if_possible(replica)

    def remove_if_possible(self, replica: ReplicaId) -> bool:
        result = apply(self.map, RemoveNode(self.name(replica), replica))
        if result.effect is not Effect.CHANGED or result.state is None:
            return False
        self.map = result.state
        self.silent_s.pop(replica, None)
        return True

    def wipe(self, replica: ReplicaId) -> ReplicaId:
        """The node loses its data and begins a new life."""
        new = self.map.next_replica
        self.change(ReplaceReplica(self.name(replica), replica, 1000 + new))
        self.fail(replica)
        return new

    def fail(self, *replicas: int, silent_s: int = 30) -> None:
        self.silent_s.update({ReplicaId(replica): silent_s for replica in replicas})

    def heal(self) -> None:
        self.silent_s.clear()

    # What is known of it

    @property
    def moves(self) -> list[Move]:
        """All that were planned."""
        return [command for command in self.commands if isinstance(command, Move)]

    @property
    def first_group(self) -> GroupId:
        return group_of(PartitionId(0))

    def name(self, replica: ReplicaId) -> NodeId:
        node = self.map.replica(replica)
        assert node is not None
        return node.node_id

    def node_reports(self) -> dict[ReplicaId, NodeReport]:
        return {
            node.replica: NodeReport(
                self.silent_s[node.replica],
                self.free_bytes.get(node.replica, 1 << 50),
                *self.said.get(node.replica, (None, None)),
            )
            for node in self.map.nodes
        }

    def group_reports(self) -> dict[GroupId, GroupReport]:
        reports = {}
        for group in self.groups:
            leader = self.connect_to_leader(group)
            if leader is not None:
                members = self.groups[group]
                ready = {
                    member
                    for member in members.voters | members.learners
                    if (group, member) in self.complete and not self.is_down(member)
                }
                reports[group] = GroupReport(
                    replica_of(leader), members.voters, frozenset(ready), self.partition_bytes
                )
        return reports

    def is_down(self, member: MemberId) -> bool:
        return replica_of(member) in self.silent_s

    def connect_to_leader(self, group: GroupId) -> MemberId | None:
        """The first in the map that is alive, for leadership follows the map, too; but a partition
        that moves keeps its leader. None without a majority."""
        voters = self.groups[group].voters
        alive = [voter for voter in voters if not self.is_down(voter)]
        if 2 * len(alive) <= len(voters):
            return None
        info = None if group == META_GROUP else self.map.partitions[group - 1]
        if info is None or not info.is_moving or self.led_by.get(group) not in alive:
            preferred = self.map.voters if info is None else info.members
            leader = next((MemberId(each) for each in preferred if each in alive), min(alive))
            self.led_by[group] = leader
        return self.led_by[group]

    def wanted(self, group: GroupId) -> Members:
        if group == META_GROUP:
            voters = frozenset(map(MemberId, self.map.voters))
            return Members(voters, frozenset(map(MemberId, self.map.members)) - voters)
        return Members(frozenset(self.map.partitions[group - 1].members))

    def check_drain(self, replica: ReplicaId) -> str:
        return check_drain(
            self.map, self.name(replica), self.node_reports(), self.group_reports(), SETTINGS
        )

    # How it goes on

    def plan(self) -> Plan:
        return plan(self.map, self.node_reports(), self.group_reports(), SETTINGS, hash64)

    def step(self) -> Plan:
        """The planner acts once, and then the groups follow as far as they can at once."""
        planned, before = self.plan(), self.transfers()
        for command in planned.commands:
            self.change(command)
            self.commands.append(command)
            if isinstance(command, Move) and command.new:
                self.received[command.new] += 1
        self.check_transfers(before)
        for group in list(self.groups):
            self.follow(group)
        return planned

    def rest(self, steps_max: int = 5000) -> Plan:
        """Until nothing is planned any more and no group changes."""
        for _ in range(steps_max):
            before = (self.map, dict(self.groups), set(self.complete))
            planned = self.step()
            if before == (self.map, self.groups, self.complete):
                assert not planned.commands
                return planned
        raise AssertionError(f"no rest after {steps_max} steps; last: {self.commands[-5:]}")

    def follow(self, group: GroupId) -> None:
        """One change of the group's members, or the transfers that they wait for."""
        leader, members = self.connect_to_leader(group), self.groups[group]
        if leader is None:
            return
        everybody = members.voters | members.learners
        alive = {member for member in everybody if not self.is_down(member)}
        lags = {member: 0 if (group, member) in self.complete else 99 for member in alive}
        step = next_membership(members, self.wanted(group), lags, 0)
        if step is not None and 2 * len(step.voters & alive) > len(step.voters):
            assert all((group, voter) in self.complete for voter in step.voters - members.voters)
            enough = min(len(members.voters), self.map.settings.replication_factor)
            assert group == META_GROUP or len(step.voters) >= enough
            self.groups[group] = step
            return
        self.complete |= {(group, member) for member in alive}
        if group != META_GROUP:
            self.end_move(self.map.partitions[group - 1], members)

    def end_move(self, info: PartitionInfo, members: Members) -> None:
        """As the partition's leader does when its group has followed the map."""
        if info.is_moving and members == self.wanted(group_of(info.partition)):
            (old,) = info.leaving or (MemberId(0),)
            self.change(EndMove(info.partition, old, info.coming, info.cancelled_at))
            self.complete.discard((group_of(info.partition), old))

    # What always holds

    def transfers(self) -> list[tuple[ReplicaId, ReplicaId]]:
        """Who sends to whom."""
        return [
            (replica_of(leader), replica_of(info.coming))
            for info in self.map.partitions
            if info.coming
            and (group := group_of(info.partition), info.coming) not in self.complete
            and (leader := self.connect_to_leader(group)) is not None
        ]

    def check_transfers(self, before: list[tuple[ReplicaId, ReplicaId]]) -> None:
        """What was planned lets no node send or receive two partitions at once."""
        for side in (0, 1):
            was, now = (Counter(pair[side] for pair in each) for each in (before, self.transfers()))
            assert all(now[node] in (1, was[node]) for node in now), (before, self.commands[-9:])


def elastic(nodes: int, partitions: int = 16, replication_factor: int = 3) -> ElasticCluster:
    """A cluster as it began, upgraded; at most three vote in its meta group."""
    begun = levelled(map_of(nodes, partitions, replication_factor))
    return ElasticCluster(replace(begun, meta_voters=begun.members[:3]))


def loads(cluster: ElasticCluster) -> dict[ReplicaId, int]:
    """How many partitions each node holds, in the map."""
    return {
        node.replica: len(cluster.map.partitions_of(node.replica)) for node in cluster.map.nodes
    }


def settled(cluster: ElasticCluster) -> ElasticCluster:
    """The cluster at rest; from now on it counts."""
    cluster.rest()
    cluster.commands.clear()
    cluster.received.clear()
    return cluster
