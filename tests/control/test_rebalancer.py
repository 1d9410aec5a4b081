"""The rebalancer on the meta group's leader: which moves it proposes, when, and what it logs."""

from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from types import SimpleNamespace
from typing import cast

import structlog

from kvstore.cluster.errors import ProposalRefused
from kvstore.cluster.ids import META_GROUP, GroupId, ReplicaId
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.partition.meta import MetaCommand
from kvstore.cluster.partition.planner_state import GroupReport, NodeObservation
from kvstore.server.control.rebalancer import Rebalancer
from kvstore.server.replica.host import Host
from tests.cluster.partition.elastic import SETTINGS, ElasticCluster, elastic, loads, settled

TICKS_PER_S = 20


class Leader:
    """A fake leader of the meta group. Every poll completes by the next tick."""

    def __init__(self, cluster: ElasticCluster) -> None:
        self.cluster = cluster
        self.is_leader = True
        self.ticks = 0
        self.applied = self.last_index = 5
        self.refuses = False
        self.count = 0
        self.polled_at: list[int] = []
        self.config = SimpleNamespace(heartbeat_ticks=2)
        self.contacts = SimpleNamespace(suspects=lambda: sorted(cluster.silent_s))
        self.replicas = {META_GROUP: self}
        self.planning = Rebalancer(cast("Host", self), self, SETTINGS, TICKS_PER_S)

    @property
    def core(self) -> Leader:
        return self

    @property
    def meta(self) -> Leader:
        return self

    @property
    def map(self) -> ClusterMap:
        return self.cluster.map

    def propose_meta(self, command: MetaCommand) -> None:
        if self.refuses:
            raise ProposalRefused("not now")
        self.cluster.change(command)

    def start_poll(self) -> bool:
        self.polled_at.append(self.ticks)
        self.count += 1
        return True

    def nodes(self) -> Mapping[ReplicaId, NodeObservation]:
        return self.cluster.node_reports()

    def groups(self) -> Mapping[GroupId, GroupReport]:
        return self.cluster.group_reports()

    def wait(self, seconds: float = 1.0, *, groups_follow: bool = True) -> None:
        for _ in range(round(seconds * TICKS_PER_S)):
            self.ticks += 1
            self.planning.tick()
            if groups_follow:
                for group in list(self.cluster.groups):
                    self.cluster.follow(group)


def test_a_joining_node_gets_its_share_and_then_polling_slows_down() -> None:
    leader = Leader(settled(elastic(3)))
    leader.cluster.join("n4")
    leader.wait(30)
    assert loads(leader.cluster) == {1: 12, 2: 12, 3: 12, 4: 12}
    assert leader.planning.is_settled
    leader.polled_at.clear()
    leader.wait(60)
    assert len(leader.polled_at) == 2
    leader.cluster.join("n5")
    leader.wait(0.2)
    assert not leader.planning.is_settled, "a new map triggers planning at once"


def test_leaders_end_up_even_although_the_meta_leader_keeps_changing() -> None:
    cluster = settled(elastic(3))
    for number in range(4, 9):
        cluster.join(f"n{number}")
    for _ in range(100):
        Leader(cluster).wait(0.3)
    led = Counter(info.preferred_leader for info in cluster.map.partitions)
    assert list(led.values()) == [2] * 8
    before, leader = cluster.map, Leader(cluster)
    leader.wait(5)
    assert (cluster.map, leader.planning.is_settled) == (before, True)


def test_only_a_leader_that_knows_the_newest_map_changes_it() -> None:
    leader = Leader(settled(elastic(3)))
    leader.cluster.join("n4")
    before = leader.map
    leader.is_leader = False
    leader.wait(5)
    leader.is_leader, leader.last_index = True, 6
    leader.wait(5)
    assert leader.map is before
    leader.applied = 6
    leader.wait(5)
    assert leader.map is not before


def test_a_refused_move_is_planned_again() -> None:
    leader = Leader(settled(elastic(3)))
    leader.cluster.join("n4")
    leader.refuses = True
    leader.wait(5)
    assert not leader.planning.is_settled
    leader.refuses = False
    leader.wait(30)
    assert leader.planning.is_settled


def test_a_node_that_has_not_reported_its_free_space_is_polled_again_soon() -> None:
    leader = Leader(settled(elastic(3)))
    newcomer = leader.cluster.join("n4")
    leader.cluster.free_bytes[newcomer] = cast("int", None)
    leader.wait(5)
    assert not leader.planning.is_settled
    del leader.cluster.free_bytes[newcomer]
    leader.wait(30)
    assert loads(leader.cluster)[newcomer] == 12


def test_a_wait_reason_is_logged_once_and_kept() -> None:
    leader = Leader(settled(elastic(3)))
    leader.cluster.fail(3)
    with structlog.testing.capture_logs() as lines:
        leader.wait(60)
    (line,) = [line for line in lines if line["event"] == "waiting"]
    assert (line["node"], line["log_level"]) == ("n3", "warning")
    assert line["reason"] == leader.planning.last_plan.waiting[ReplicaId(3)]
    assert "unreachable" in line["reason"]
    leader.is_leader = False
    leader.wait()
    assert leader.planning.last_plan.waiting == {}, "only the leader keeps a plan"


def test_a_cluster_at_feature_level_0_is_not_rebalanced() -> None:
    cluster = elastic(3)
    cluster.map = replace(cluster.map, level=0, meta_voters=())
    leader = Leader(cluster)
    leader.wait(5)
    assert leader.polled_at == []


def test_a_running_node_that_keeps_missing_the_polls_is_named() -> None:
    leader = Leader(settled(elastic(3)))
    leader.cluster.free_bytes[ReplicaId(2)] = cast("int", None)
    leader.wait(1)
    assert (leader.planning.is_settled, leader.planning.last_plan.waiting) == (False, {})
    leader.wait(3)
    assert "has not reported" in leader.planning.last_plan.waiting[ReplicaId(2)]
