"""A leader whose disk hangs leads on, and serves reads, where nobody could be elected instead: it
cannot store a vote itself."""

from __future__ import annotations

from kvstore.cluster.disk_watch import DiskTimeout
from kvstore.cluster.ids import GroupId, ReplicaId
from kvstore.replica.requests import Status
from tests.replica.world import RAFT, World

GROUP = GroupId(1)
TIMEOUT = DiskTimeout.from_election_timeout(RAFT.election_ticks_max)


def stuck(world: World, nodes: list[ReplicaId]) -> None:
    """Their disks hang in a write, for long."""
    for me in nodes:
        world.members[me].worker.is_holding = True
    world.put(b"key", b"value")
    world.tick(2 * TIMEOUT.step_down_ticks)


def settled() -> tuple[World, ReplicaId, list[ReplicaId]]:
    """A world, who leads its partition, and who follows."""
    world = World(partitions=1)
    world.until(world.serves)
    world.tick(RAFT.election_ticks_max)
    leader = world.connect_to_leader(GROUP)
    assert leader is not None
    return world, leader, [me for me in world.members_ids if me != leader]


def assert_reads_are_served(world: World, leader: ReplicaId) -> None:
    assert world.connect_to_leader(GROUP) == leader
    read = world.get(b"key")
    world.run()
    assert read.status is Status.OK


def test_where_one_of_the_others_is_down() -> None:
    world, leader, others = settled()
    world.crash(others[0])
    stuck(world, [leader])
    assert_reads_are_served(world, leader)


def test_where_the_disk_of_one_of_the_others_hangs_too() -> None:
    world, leader, others = settled()
    stuck(world, [leader, others[0]])
    assert_reads_are_served(world, leader)
