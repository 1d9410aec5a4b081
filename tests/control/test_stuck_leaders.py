"""A leader whose disk hangs keeps leading, and serves reads, if no other node could be elected: the
leader itself cannot persist a vote."""

import pytest

from kvstore.cluster.fitness.stuck_disk import DiskTimeout
from kvstore.cluster.ids import GroupId, ReplicaId
from kvstore.server.replica.requests import SectionStatus
from tests.replica.world import RAFT, World

GROUP = GroupId(1)
TIMEOUT = DiskTimeout.from_election_timeout(RAFT.election_ticks_max)


def stuck(world: World, nodes: list[ReplicaId]) -> None:
    """Makes the disks of `nodes` hang in a write for longer than the step-down timeout."""
    for me in nodes:
        world.members[me].worker.is_holding = True
    world.put(b"key", b"value")
    world.tick(2 * TIMEOUT.step_down_ticks)


def settled() -> tuple[World, ReplicaId, list[ReplicaId]]:
    """Returns a settled cluster, the leader of its partition, and the followers."""
    world = World(partitions=1)
    world.until(world.serves)
    world.tick(RAFT.election_ticks_max)
    leader = world.leader_of(GROUP)
    assert leader is not None
    return world, leader, [me for me in world.members_ids if me != leader]


def assert_reads_are_served(world: World, leader: ReplicaId) -> None:
    assert world.leader_of(GROUP) == leader
    read = world.get(b"key")
    world.run()
    assert read.status is SectionStatus.OK


def test_a_stuck_leader_serves_reads_if_a_follower_is_down() -> None:
    world, leader, others = settled()
    world.crash(others[0])
    stuck(world, [leader])
    assert_reads_are_served(world, leader)


def test_a_stuck_leader_serves_reads_if_a_followers_disk_hangs_too() -> None:
    world, leader, others = settled()
    stuck(world, [leader, others[0]])
    assert_reads_are_served(world, leader)


@pytest.mark.xfail(
    raises=AssertionError,
    reason="the successor has entered a later term, which deposes the leader once it is persisted",
)
def test_a_leader_stays_when_a_successor_recovers_whose_disk_hung_in_the_handover() -> None:
    world, leader, (successor, _) = settled()
    worker, core = world.members[successor].worker, world.members[leader].host.replicas[GROUP].core
    term = core.term
    worker.is_holding = True
    world.members[leader].host.transfer_leadership(GROUP, successor)
    world.tick(4 * RAFT.election_ticks_max)
    if core.term != term:
        pytest.fail("the leader was deposed before the disk recovered")
    worker.is_holding = False
    worker.release()
    world.tick(RAFT.election_ticks_max)
    assert core.term == term
