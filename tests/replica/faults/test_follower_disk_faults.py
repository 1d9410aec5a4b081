"""Followers whose disks hang briefly or are full, under steady load. They keep responding to their
leader, so it stays leader and serves reads."""

import pytest

from kvstore.cluster.ids import GroupId, ReplicaId, Term, group_of
from kvstore.server.replica.requests import SectionStatus
from kvstore.server.replica.space import Space
from tests.replica.world import RAFT, TICK_MS, RecordedReply, World

HANG_TICKS = 1250 // TICK_MS
SPACE_NOTICED_TICKS = 60
"""Free space is polled only periodically, and a peer's report stays valid for a while."""
KEYS = [b"%d" % number for number in range(4)]


class Load:
    """Sends a fixed number of writes and reads per tick to the current leaders."""

    def __init__(self, world: World, writes: int, reads: int) -> None:
        self._world = world
        self._writes = writes
        self._reads = reads
        self.reads: list[RecordedReply] = []
        self.writes: list[RecordedReply] = []
        self.ticks_without_leader = 0
        """The ticks in which some node did not know the leader of one of its groups."""

    def run(self, ticks: int) -> None:
        world = self._world
        for _ in range(ticks):
            for key in KEYS[: self._writes]:
                self.writes.append(world.put(key, b"value"))
                world.run()
            for key in KEYS[: self._reads]:
                self.reads.append(world.get(key))
                world.run()
            world.tick()
            self.ticks_without_leader += not world.serves()


def settled(partitions: int) -> World:
    """Returns a world in which every group is led by its preferred leader."""
    world = World(partitions=partitions)
    world.until(world.serves)
    world.tick(60)
    return world


def leaders_and_terms(world: World) -> dict[GroupId, tuple[ReplicaId | None, Term]]:
    """Returns the leader and the term of each group."""
    return {
        group: (
            world.leader_of(group),
            max(m.host.replicas[group].core.term for m in world.nodes),
        )
        for group in world.nodes[0].host.replicas
    }


def followers_of(world: World, key: bytes) -> list[ReplicaId]:
    leader = world.leader_of(group_of(world.partition_of(key)))
    return [me for me in world.members if me != leader]


def hang_disks(world: World, nodes: list[ReplicaId]) -> None:
    for me in nodes:
        world.members[me].worker.is_holding = True


def resume_disks(world: World, nodes: list[ReplicaId]) -> None:
    for me in nodes:
        world.members[me].worker.is_holding = False
        world.members[me].worker.release()


def fill(world: World, nodes: list[ReplicaId]) -> None:
    """Leaves almost no free space on the disks of `nodes`."""
    for me in nodes:
        files = world.members[me].files
        files.capacity_bytes = files.used_bytes + 300


LOADS = pytest.mark.parametrize(
    ("partitions", "writes", "reads"), [(1, 1, 0), (1, 4, 1), (2, 4, 4), (1, 1, 4)]
)


@LOADS
def test_leaders_stay_while_the_disks_of_their_followers_hang(
    partitions: int, writes: int, reads: int
) -> None:
    world = settled(partitions)
    before = leaders_and_terms(world)
    load = Load(world, writes, reads)
    load.run(20)
    hanging = followers_of(world, KEYS[0])
    hang_disks(world, hanging)
    load.run(HANG_TICKS)
    resume_disks(world, hanging)
    load.run(40)
    assert leaders_and_terms(world) == before
    assert load.ticks_without_leader == 0
    assert {reply.status for reply in load.writes + load.reads} == {SectionStatus.OK}


@LOADS
@pytest.mark.parametrize("full", [1, 2])
def test_leaders_stay_while_the_disks_of_their_followers_are_full(
    partitions: int, writes: int, reads: int, full: int
) -> None:
    world = settled(partitions)
    load = Load(world, writes, reads)
    load.run(20)
    filled = followers_of(world, KEYS[0])[:full]
    fill(world, filled)
    load.run(60)
    before = leaders_and_terms(world)
    load.ticks_without_leader = 0
    load.run(200)
    assert [world.members[me].host.space.space for me in filled] == [Space.NONE] * full
    assert leaders_and_terms(world) == before
    assert load.ticks_without_leader == 0
    assert {reply.status for reply in load.reads} <= {SectionStatus.OK}


def test_writes_that_a_majority_could_not_store_are_refused_at_once_with_the_reason() -> None:
    world = settled(partitions=1)
    filled = followers_of(world, KEYS[0])
    fill(world, filled)
    load = Load(world, writes=1, reads=0)
    load.run(200)
    unsettled = [reply for reply in load.writes if reply.response is None]
    assert len(unsettled) <= 2, "only the writes in flight when the disks filled up"
    refused = world.put(KEYS[0], b"value")
    world.run()
    assert refused.response is not None
    assert refused.status is SectionStatus.OVERLOADED
    assert "2 of its 3 replicas are on disks that are full" in refused.response.detail


def test_writes_are_accepted_again_once_a_majority_has_disk_space() -> None:
    world = settled(partitions=1)
    filled = followers_of(world, KEYS[0])
    fill(world, filled)
    Load(world, writes=1, reads=0).run(60)
    before = leaders_and_terms(world)
    world.members[filled[0]].files.capacity_bytes = None
    world.tick(SPACE_NOTICED_TICKS)
    load = Load(world, writes=1, reads=1)
    load.run(40)
    assert {reply.status for reply in load.writes + load.reads} == {SectionStatus.OK}
    assert leaders_and_terms(world) == before


def test_a_full_disk_and_a_node_that_is_down_leave_no_majority_to_store_writes() -> None:
    world = settled(partitions=1)
    full, down = followers_of(world, KEYS[0])
    fill(world, [full])
    Load(world, writes=1, reads=0).run(40)
    world.crash(down)
    world.tick(RAFT.election_ticks_min)
    refused = world.put(KEYS[0], b"value")
    world.run()
    assert refused.status is SectionStatus.OVERLOADED
