"""Full, failing and stuck disks under real hosts, logs and appliers."""

import errno
from typing import NoReturn

import pytest

from kvstore.cluster.fitness.stuck_disk import DiskTimeout
from kvstore.cluster.ids import META_GROUP, GroupId, ReplicaId
from kvstore.errors import ResourceExhausted
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.server.commitlog.commit_log import CommitLogFailed
from kvstore.server.replica.host import Host
from kvstore.server.replica.requests import SectionStatus
from kvstore.server.replica.space import Space
from kvstore.server.storage.engine.engine import WriteBatch, WriteStall
from tests.replica.world import LONG_TICKS, RAFT, Member, World, value_of

ONE, TWO, THREE = ReplicaId(1), ReplicaId(2), ReplicaId(3)
TIMEOUT = DiskTimeout.from_election_timeout(RAFT.election_ticks_max)
GROUP = GroupId(1)


class FillableEngine(MemoryEngine):
    """An engine that refuses writes while `is_full` is set."""

    is_full = False
    error = ResourceExhausted

    def write(self, batch: WriteBatch) -> None:
        if self.is_full:
            raise self.error("no room")
        super().write(batch)


@pytest.fixture
def world() -> World:
    return settled(World(partitions=1))


def settled(world: World) -> World:
    world.until(world.serves)
    world.until(lambda: world.leader_of(GROUP) is not None)
    world.tick(4)
    return world


def leader(world: World) -> ReplicaId:
    found = world.leader_of(GROUP)
    assert found is not None
    return found


def put(
    world: World, key: bytes, value: bytes, at: ReplicaId | None = None
) -> SectionStatus | None:
    """Writes a key, and returns the status after five ticks (None if it is still pending)."""
    written = world.put(key, value, at)
    for _ in range(5):
        world.tick()
    return written.status


def get(world: World, key: bytes) -> bytes | None:
    read = world.get(key)
    world.until(lambda: read.status is not None)
    return value_of(read)


def space_of(host: Host) -> Space:
    return host.space.space


def fill(*members: Member) -> None:
    for member in members:
        member.files.capacity_bytes = member.files.used_bytes


def empty(*members: Member) -> None:
    for member in members:
        member.files.capacity_bytes = None


def test_a_leader_short_of_space_transfers_leadership_and_writes_continue(world: World) -> None:
    old = leader(world)
    member = world.members[old]
    assert put(world, b"k", b"1") is SectionStatus.OK
    fill(member)
    world.until(lambda: member.host.space.space is Space.NONE)
    world.until(lambda: leader(world) != old)
    for number in range(20):
        assert put(world, b"k", b"%d" % number) is SectionStatus.OK
    # It is the preferred leader, but does not regain leadership while its disk is full.
    world.tick(10 * RAFT.election_ticks_max)
    assert not any(replica.is_leader for replica in member.host.replicas.values())
    empty(member)
    world.until(lambda: leader(world) == old)
    assert get(world, b"k") == b"19"
    assert world.problems() == []


def test_a_node_without_descriptors_refuses_writes_and_recovers_automatically(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    def no_file(_path: str, *, create: bool = False) -> NoReturn:
        raise OSError(errno.EMFILE, "too many open files", str(create))

    members = list(world.members.values())
    with monkeypatch.context() as patch:
        for member in members:
            patch.setattr(member.files, "open", no_file)
        value = b"x" * (world.segment_bytes // 8)
        world.until(lambda: put(world, b"k", value) is not SectionStatus.OK)
        assert "ulimit -n" in world.members[leader(world)].host.space.reason
        assert get(world, b"k") == value
    world.until(lambda: put(world, b"k", b"again") is SectionStatus.OK)
    assert world.problems() == []


def test_a_follower_with_a_full_disk_acknowledges_nothing_and_catches_up_later(
    world: World,
) -> None:
    at = leader(world)
    follower = next(m for me, m in world.members.items() if me != at)
    fill(follower)
    world.until(lambda: follower.host.space.space is Space.NONE)
    before = follower.host.replicas[GROUP].core.last_index
    for number in range(20):
        assert put(world, b"k", b"%d" % number, at) is SectionStatus.OK
    assert follower.host.replicas[GROUP].core.last_index == before
    assert leader(world) == at
    empty(follower)
    last = world.members[at].host.replicas[GROUP].core.last_index
    world.until(lambda: follower.host.replicas[GROUP].core.applied == last)
    assert world.problems() == []


def test_with_all_disks_full_writes_fail_definitely_and_reads_continue(world: World) -> None:
    assert put(world, b"k", b"1") is SectionStatus.OK
    fill(*world.nodes)
    world.until(lambda: all(m.host.space.space is Space.NONE for m in world.nodes))
    last = world.members[leader(world)].host.replicas[GROUP].core.last_index
    refused = world.put(b"k", b"2")
    assert refused.status is SectionStatus.OVERLOADED, "at once"
    assert refused.response is not None
    assert f"n{leader(world)}" in refused.response.detail
    assert "free some space" in refused.response.detail
    assert get(world, b"k") == b"1"
    world.crash(leader(world))  # forces an election, and the new leader's first entry
    world.until(lambda: world.leader_of(GROUP) is not None)
    assert get(world, b"k") == b"1"
    assert put(world, b"k", b"3") is SectionStatus.OVERLOADED
    assert world.members[leader(world)].host.replicas[GROUP].core.last_index <= last + 2
    empty(*world.nodes)
    world.until(lambda: put(world, b"k", b"4") is SectionStatus.OK)
    assert get(world, b"k") == b"4"
    assert world.problems() == []


def test_writes_that_were_not_proposed_are_refused_when_space_runs_short(world: World) -> None:
    at = leader(world)
    member = world.members[at]
    member.worker.is_holding = True
    world.put(b"k", b"under way")
    world.run()
    waiting = world.put(b"k", b"waits")
    world.run()
    assert waiting.status is None
    member.host.space.record_measurement(0, log_has_space=True)
    world.tick()
    assert waiting.status is SectionStatus.OVERLOADED


@pytest.mark.parametrize("size", [1, 3])
def test_a_log_that_ran_out_of_space_resumes_without_leaving_a_hole(
    size: int,
) -> None:
    """Without a disk reserve, the log itself runs out of space in the middle of its writes."""
    world = settled(World(size=size, partitions=1, segment_bytes=2048, disk_reserve_bytes=0))
    answers = [world.put(b"%d" % n, bytes(200)) for n in range(3)]
    world.tick(5)
    fill(*world.nodes)
    for member in world.nodes:
        member.worker.is_holding = True
    for number in range(3, 40):
        answers.append(world.put(b"%d" % number, bytes(200)))
        world.run()
    for member in world.nodes:
        member.worker.is_holding = False
        member.worker.release()
    for number in range(40, 60):
        at = world.leader_of(GROUP)
        if at is not None:
            answers.append(world.put(b"%d" % number, bytes(200), at))
        world.tick()
    assert any(member.host.parts.pipeline.is_refused for member in world.nodes)
    empty(*world.nodes)
    world.until(lambda: not any(member.host.parts.pipeline.is_refused for member in world.nodes))
    world.until(lambda: world.leader_of(GROUP) is not None)
    world.until(lambda: put(world, b"last", b"x") is SectionStatus.OK)
    acknowledged = [n for n, each in enumerate(answers) if each.status is SectionStatus.OK]
    assert len(acknowledged) >= 3
    assert world.problems() == []
    for me in world.members_ids:
        member = world.crash(me)
        world.start(me, member.files, member.engine)
    world.until(world.serves)
    for number in acknowledged:
        assert get(world, b"%d" % number) == bytes(200)


def test_entries_that_a_full_engine_refuses_are_applied_later_in_order() -> None:
    world = World(size=1, partitions=1)
    member = world.crash(ONE)
    engine = FillableEngine()
    world.start(ONE, member.files, engine)
    settled(world)
    host = world.members[ONE].host
    engine.is_full = True
    answers = [world.put(b"k", b"%d" % number) for number in range(5)]
    world.tick(10)
    assert [each.status for each in answers] == [None] * 5
    assert space_of(host) is Space.ENOUGH, "the engine may just be falling behind"
    world.tick(20)
    assert space_of(host) is Space.NONE
    assert world.put(b"k", b"refused").status is SectionStatus.OVERLOADED
    engine.is_full = False
    world.tick(2)
    assert [each.status for each in answers] == [SectionStatus.OK] * 5
    assert get(world, b"k") == b"4"
    world.until(lambda: put(world, b"k", b"again") is SectionStatus.OK)
    assert world.problems() == []


def test_a_write_stall_is_not_reported_as_a_full_disk() -> None:
    world = World(size=1, partitions=1)
    files, engine = world.crash(ONE).files, FillableEngine()
    world.start(ONE, files, engine)
    host = settled(world).members[ONE].host
    engine.is_full, engine.error = True, WriteStall
    world.put(b"k", b"committed")
    world.tick(30)
    write, read = world.put(b"k", b"refused"), world.get(b"k")
    world.tick(LONG_TICKS + 1)
    assert (write.status, read.status) == (SectionStatus.OVERLOADED, SectionStatus.UNAVAILABLE)
    assert "cannot keep up" in write.response.detail
    assert "cannot keep up" in read.response.detail
    assert not host.space.lacks_space
    engine.is_full = False
    world.until(lambda: space_of(host) is Space.ENOUGH)
    assert get(world, b"k") == b"committed"


@pytest.mark.parametrize("error", [errno.EIO, errno.ENOSPC])
def test_a_failed_sync_stops_the_node_whatever_the_errno(world: World, error: int) -> None:
    member = world.members[leader(world)]
    member.files.fail("sync", error)
    world.put(b"k", b"1")
    world.run()
    assert isinstance(member.problem, CommitLogFailed)
    assert member.host.is_stopped


def test_a_leader_with_a_stuck_disk_transfers_all_groups_and_regains_none_meanwhile() -> None:
    world = World(partitions=6)
    world.until(world.serves)
    world.tick(4)
    old = leader(world)
    member = world.members[old]
    member.worker.is_holding = True
    keys = (b"%d" % number for number in range(100))
    world.put(next(key for key in keys if world.partition_of(key) == 0), b"1", old)
    world.run()

    def leads() -> list[GroupId]:
        return [g for g, r in member.host.replicas.items() if r.is_leader]

    assert leads()
    world.until(lambda: not leads(), TIMEOUT.step_down_ticks)
    world.until(
        lambda: all(world.leader_of(GroupId(g)) not in (None, old) for g in range(7)),
        2 * RAFT.election_ticks_max,
    )
    for _ in range(10 * RAFT.election_ticks_max):
        world.tick()
        assert not leads()
    term = world.members[leader(world)].host.replicas[GROUP].core.term
    member.worker.is_holding = False
    member.worker.release()
    world.until(lambda: old in {world.leader_of(GroupId(g)) for g in range(7)}, 1000)
    assert world.members[leader(world)].host.replicas[GROUP].core.term <= term + 1
    assert world.problems() == []


def test_a_leader_with_a_stuck_disk_steps_down_if_no_transfer_is_possible(world: World) -> None:
    old = leader(world)
    member = world.members[old]
    member.worker.is_holding = True
    world.put(b"k", b"1")
    world.run()
    # All nodes are connected, but the others report that they are unfit to lead, too.
    for _ in range(TIMEOUT.step_down_ticks + RAFT.election_ticks_max):
        if not member.host.replicas[GROUP].is_leader:
            break
        for peer in world.members_ids:
            member.host.contacts.record_unfit(peer, accepts_entries=True, for_ticks=10)
        world.tick()
    assert not member.host.replicas[GROUP].is_leader
    world.until(lambda: world.leader_of(GROUP) not in (None, old))


def test_a_stuck_leader_that_no_node_could_replace_keeps_serving_reads(world: World) -> None:
    at = leader(world)
    assert put(world, b"k", b"1") is SectionStatus.OK
    down = next(me for me in world.members_ids if me != at)
    world.crash(down)
    member = world.members[at]
    member.worker.is_holding = True
    member.host.contacts.record_unfit(
        next(me for me in world.members if me != at), accepts_entries=True, for_ticks=10_000
    )
    world.put(b"k", b"2")
    world.tick(2 * TIMEOUT.step_down_ticks)
    assert member.host.replicas[GROUP].is_leader
    read = world.get(b"k")
    world.tick(10)
    assert value_of(read) == b"1"


def test_a_single_node_with_a_stuck_disk_does_not_step_down() -> None:
    world = settled(World(size=1, partitions=1))
    member = world.members[ONE]
    member.worker.is_holding = True
    world.put(b"k", b"1")
    world.tick(2 * TIMEOUT.step_down_ticks)
    assert member.host.replicas[META_GROUP].is_leader
    assert member.host.replicas[GROUP].is_leader
