"""A model of a cluster for testing the planner, in which data transfers take no time.

Its groups follow the map through `next_membership`, and its nodes hold data, join, fail and return.
Each step checks the invariants.
"""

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
from kvstore.cluster.levels import LEVEL
from kvstore.cluster.partition.drain import check_drain
from kvstore.cluster.partition.map import ClusterMap, PartitionInfo
from kvstore.cluster.partition.membership_changes import Members, next_membership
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
from kvstore.cluster.partition.planner import Plan, plan
from kvstore.cluster.partition.planner_state import GroupReport, NodeObservation, PlannerSettings
from kvstore.codec.routing import hash64
from tests.cluster.partition.maps import map_of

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
        """The most recent leader of each group."""
        self.complete = {
            (group, member) for group, members in self.groups.items() for member in members.voters
        }
        """The pairs (group, member) in which the member has all of the group's data."""
        self.silent_s: Counter[ReplicaId] = Counter()
        """How long each failed node has been silent."""
        self.behind: set[ReplicaId] = set()
        """The nodes that run, but lag behind their leaders."""
        self.full: set[ReplicaId] = set()
        """The nodes that run, but store no entries."""
        self.free_bytes: dict[ReplicaId, int] = {}
        """The free space of the nodes that have little. All others have plenty."""
        self.disk_bytes: dict[ReplicaId, int] = {}
        """The disks, without the reserve, of the nodes whose free space follows their data."""
        self.node_settings: dict[ReplicaId, tuple[str | None, int | None]] = {}
        """The zone and the weight in each node's settings."""
        self.partition_bytes = MIB
        self.received: Counter[ReplicaId] = Counter()
        """How many partitions came to each node."""
        self.commands: list[MetaCommand] = []
        """All commands that were planned."""

    # Events

    def change(self, command: MetaCommand) -> None:
        """Applies a command and asserts that it changes the map."""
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
        """Wipes a node's data and returns the replica id of its new incarnation."""
        new = self.map.next_replica
        self.change(ReplaceReplica(self.name(replica), replica, 1000 + new))
        self.fail(replica)
        return new

    def fail(self, *replicas: int, silent_s: int = 30) -> None:
        self.silent_s.update({ReplicaId(replica): silent_s for replica in replicas})

    def heal(self) -> None:
        self.silent_s.clear()

    # Queries and reports

    @property
    def moves(self) -> list[Move]:
        """All moves that were planned."""
        return [command for command in self.commands if isinstance(command, Move)]

    @property
    def first_group(self) -> GroupId:
        return group_of(PartitionId(0))

    def name(self, replica: ReplicaId) -> NodeId:
        node = self.map.replica(replica)
        assert node is not None
        return node.node_id

    def node_reports(self) -> dict[ReplicaId, NodeObservation]:
        return {
            node.replica: NodeObservation(
                self.silent_s[node.replica],
                self.free_bytes.get(node.replica, self._unused_bytes(node.replica)),
                *self.node_settings.get(node.replica, (None, None)),
                accepts_entries=node.replica not in self.full,
            )
            for node in self.map.nodes
        }

    def _unused_bytes(self, replica: ReplicaId) -> int:
        if replica not in self.disk_bytes:
            return 1 << 50
        data_bytes = len(self.map.partitions_of(replica)) * self.partition_bytes
        return SETTINGS.reserve_bytes + self.disk_bytes[replica] - data_bytes

    def group_reports(self) -> dict[GroupId, GroupReport]:
        reports = {}
        for group in self.groups:
            leader = self.leader_of(group)
            if leader is not None:
                members = self.groups[group]
                ready = {
                    member
                    for member in members.voters | members.learners
                    if (group, member) in self.complete
                    and not self.is_down(member)
                    and replica_of(member) not in self.behind | self.full
                }
                reports[group] = GroupReport(
                    replica_of(leader), members.voters, frozenset(ready), self.partition_bytes
                )
        return reports

    def is_down(self, member: MemberId) -> bool:
        return replica_of(member) in self.silent_s

    def leader_of(self, group: GroupId) -> MemberId | None:
        """Returns the group's leader, or None without a quorum. That is the first live member in
        the map's order, except that a moving partition keeps its leader."""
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

    # Stepping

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

    def converge(self, steps_max: int = 5000) -> Plan:
        """Steps until nothing more is planned and no group changes, and returns the last plan."""
        for _ in range(steps_max):
            before = (self.map, dict(self.groups), set(self.complete))
            planned = self.step()
            if before == (self.map, self.groups, self.complete):
                assert not planned.commands
                return planned
        raise AssertionError(f"no rest after {steps_max} steps; last: {self.commands[-5:]}")

    def follow(self, group: GroupId) -> None:
        """Makes one membership change in the group, or completes the transfers that it awaits."""
        leader, members = self.leader_of(group), self.groups[group]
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
        """Ends a move once the group matches the map, as the partition's leader does."""
        if info.is_moving and members == self.wanted(group_of(info.partition)):
            (old,) = info.leaving or (MemberId(0),)
            self.change(EndMove(info.partition, old, info.coming, info.cancelled_at))
            self.complete.discard((group_of(info.partition), old))

    # Invariants

    def transfers(self) -> list[tuple[ReplicaId, ReplicaId]]:
        """Returns the sender and the receiver of each data transfer in progress."""
        return [
            (replica_of(leader), replica_of(info.coming))
            for info in self.map.partitions
            if info.coming
            and (group := group_of(info.partition), info.coming) not in self.complete
            and (leader := self.leader_of(group)) is not None
        ]

    def check_transfers(self, before: list[tuple[ReplicaId, ReplicaId]]) -> None:
        """Checks that the plan lets no node send or receive two partitions at once."""
        for side in (0, 1):
            was, now = (Counter(pair[side] for pair in each) for each in (before, self.transfers()))
            assert all(now[node] in (1, was[node]) for node in now), (before, self.commands[-9:])


def elastic(nodes: int, partitions: int = 16, replication_factor: int = 3) -> ElasticCluster:
    """Returns a new cluster at the newest level, with at most three voters in its meta group."""
    begun = map_of(nodes, partitions, replication_factor)
    return ElasticCluster(replace(begun, level=LEVEL, meta_voters=begun.members[:3]))


def loads(cluster: ElasticCluster) -> dict[ReplicaId, int]:
    """How many partitions each node holds, in the map."""
    return {
        node.replica: len(cluster.map.partitions_of(node.replica)) for node in cluster.map.nodes
    }


def settled(cluster: ElasticCluster) -> ElasticCluster:
    """Lets the cluster converge, and resets its records of commands and transfers."""
    cluster.converge()
    cluster.commands.clear()
    cluster.received.clear()
    return cluster
