"""Partition moves: no write is lost, a node that leaves deletes its data, and a node that returns
starts empty, whatever crashes in between."""

import contextlib
from collections import deque
from collections.abc import Callable
from random import Random

import pytest

from kvstore.cluster.errors import ProposalRefused
from kvstore.cluster.ids import (
    META_GROUP,
    GroupId,
    MemberId,
    PartitionId,
    ReplicaId,
    member_of,
    replica_of,
)
from kvstore.cluster.partition.map import PartitionInfo
from kvstore.cluster.partition.meta import CancelMove, EndMove, MetaCommand, Move
from kvstore.cluster.raft.messages import AppendRequest, AppendResponse
from kvstore.codec.peer.host_messages import ReadIndexResponse, SnapshotChunk
from kvstore.proof.simulation.checkers import all_checkers
from kvstore.proof.simulation.runtime.disk import MemoryFileSystem
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.server.control.compactor import CompactionPolicy
from kvstore.server.control.membership import MembershipReconciler
from kvstore.server.control.moves import MoveTracker
from kvstore.server.control.replica_gc import has_state
from kvstore.server.replica.log.log_records import RecordKind, decode_member_epoch
from kvstore.server.replica.requests import SectionStatus
from kvstore.server.replica.snapshot import partials
from kvstore.server.storage.engine.keys import replica_prefix
from kvstore.system.environment import GroupMessage
from tests.replica.world import LONG_TICKS, NetworkTap, RecordedReply, World, value_of

PARTITION = PartitionId(0)
GROUP = GroupId(1)
KEYS = [b"key %d" % number for number in range(20)]
KEYS_OF_GROUP = replica_prefix(GROUP, 0), replica_prefix(GroupId(GROUP + 1), 0)


class MovingWorld(World):
    """A simulated cluster whose Raft groups follow the map."""

    def __post_init__(self) -> None:
        self.reconcilers: dict[ReplicaId, MembershipReconciler] = {}
        self.moves: dict[ReplicaId, MoveTracker] = {}
        self.ended: list[EndMove] = []
        self.propose_ends = True
        super().__post_init__()
        self.until(self.serves)

    def start(self, me: ReplicaId, files: MemoryFileSystem, engine: MemoryEngine) -> None:
        super().start(me, files, engine)
        host = self.members[me].host
        moves = self.moves[me] = MoveTracker(host, self.end)
        self.reconcilers[me] = MembershipReconciler(host, moves.is_map_fresh)

    def end(self, command: EndMove) -> None:
        self.ended.append(command)
        if self.propose_ends:
            self.propose(command)

    def propose(self, command: MetaCommand) -> None:
        leader = self.leader_of(META_GROUP)
        if leader is not None:
            with contextlib.suppress(ProposalRefused):
                self.members[leader].host.propose_meta(command)

    def command(self, command: MetaCommand) -> None:
        """Proposes `command` and runs until every node has a newer map."""
        before = max(member.host.meta.map.epoch for member in self.nodes if member.host.meta.map)
        self.propose(command)
        self.until(lambda: all(self.epoch_at(me) > before for me in self.members))

    def epoch_at(self, me: ReplicaId) -> int:
        cluster_map = self.members[me].host.meta.map
        return 0 if cluster_map is None else cluster_map.epoch

    def tick_without_running(self) -> None:
        super().tick_without_running()
        for me in self.members:
            self.reconcilers[me].tick()
            self.moves[me].tick()

    @property
    def info(self) -> PartitionInfo:
        """The entry of PARTITION in the newest map."""
        newest = max(self.members, key=self.epoch_at)
        cluster_map = self.members[newest].host.meta.map
        assert cluster_map is not None
        return cluster_map.partitions[PARTITION]

    def spare(self) -> ReplicaId:
        """A node that does not hold PARTITION."""
        return next(me for me in self.members_ids if me not in self.info.replicas)

    def move(self, old: ReplicaId, new: ReplicaId) -> None:
        """Moves PARTITION, and runs until the old node has deleted its data."""
        self.command(Move(PARTITION, self.member(old), new))
        self.until_moved()

    def until_moved(self) -> None:
        self.until(lambda: not self.info.is_moving, 2 * LONG_TICKS)
        self.until(self.is_tidy)

    def member(self, me: ReplicaId) -> MemberId:
        info = self.info
        return next(each for each in (*info.members, *info.leaving) if replica_of(each) == me)

    def is_tidy(self) -> bool:
        """Returns whether exactly the nodes assigned to PARTITION have a replica and data of it."""
        holders = {*map(replica_of, (*self.info.members, *self.info.leaving))}
        return all(
            (GROUP in member.host.replicas) == has_state(member.engine, GROUP) == (me in holders)
            for me, member in self.members.items()
        )

    def ask_all(self, ask: Callable[[bytes], RecordedReply]) -> dict[bytes, RecordedReply]:
        """Runs `ask` for each of KEYS and returns the results. Retries after leader changes."""
        done: dict[bytes, RecordedReply] = {}
        for _ in range(10):
            asked = {key: ask(key) for key in KEYS if key not in done}
            self.until(lambda asked=asked: all(each.status for each in asked.values()))
            done |= {key: each for key, each in asked.items() if each.status is SectionStatus.OK}
            if len(done) == len(KEYS):
                return done
            self.tick()
        raise AssertionError("nobody leads for long")

    def put_all(self, value: bytes) -> None:
        self.ask_all(lambda key: self.put(key, value + key))

    def check_all(self, value: bytes) -> None:
        found = self.ask_all(self.get)
        assert {key: value_of(found[key]) for key in KEYS} == {key: value + key for key in KEYS}
        assert self.problems() == []


@pytest.fixture
def world() -> MovingWorld:
    """A cluster of four nodes, three of which hold the only partition."""
    world = MovingWorld(size=4, partitions=1, checkers=all_checkers(), compaction=POLICY)
    world.put_all(b"first ")
    return world


POLICY = CompactionPolicy(kept_segments=0, lagging_segments=0, retry_ticks=20)


def test_a_partition_moves_and_the_old_node_keeps_none_of_its_data(world: MovingWorld) -> None:
    old, new = world.info.replicas[1], world.spare()
    world.move(old, new)
    assert set(world.info.replicas) == {*world.members_ids} - {old}
    assert world.info.leaving == ()
    assert member_epoch_of(world.member(new)) > 0
    world.check_all(b"first ")
    world.put_all(b"second ")
    world.check_all(b"second ")


def member_epoch_of(member: MemberId) -> int:
    return member >> 32


def test_the_leader_can_be_the_one_that_leaves(world: MovingWorld) -> None:
    old = world.leader_of(GROUP)
    assert old is not None
    world.move(old, world.spare())
    world.until(world.serves)
    assert world.leader_of(GROUP) != old
    world.check_all(b"first ")


def test_a_leader_that_is_removing_itself_refuses_writes_as_not_applied(world: MovingWorld) -> None:
    old = world.leader_of(GROUP)
    assert old is not None
    world.balancers_paused = True
    replica = world.members[old].host.replicas[GROUP]
    world.command(Move(PARTITION, world.member(old), world.spare()))
    for _ in range(LONG_TICKS):
        world.tick_without_running()
        while world.soon and replica.core.configuration.is_voter(replica.me):
            world.soon.popleft()()
        if not replica.core.configuration.is_voter(replica.me):
            break
    assert world.leader_of(GROUP) == old
    written = world.put(KEYS[0], b"too late", at=old)
    world.until_moved()
    assert written.status is SectionStatus.NOT_LEADER
    world.check_all(b"first ")


def test_a_returning_node_is_a_new_member_and_starts_empty(world: MovingWorld) -> None:
    old, new = world.info.replicas[2], world.spare()
    first = world.member(old)
    world.move(old, new)
    world.put_all(b"second ")
    world.move(new, old)
    assert world.member(old) == member_of(old, member_epoch_of(world.member(old))) != first
    assert world.members[old].host.replicas[GROUP].me == world.member(old)
    world.check_all(b"second ")


def test_acknowledgements_from_an_earlier_member_epoch_are_ignored(world: MovingWorld) -> None:
    """The acknowledgements were true when sent, but the data has been deleted since."""
    old, new = world.info.replicas[2], world.spare()
    wire = NetworkTap(world)
    world.put_all(b"second ")
    late = [each for each in wire.messages_of(AppendResponse) if replica_of(each.sender) == old]
    world.move(old, new)
    wire.should_drop = lambda message: (
        isinstance(message, AppendRequest) and replica_of(message.to) == old
    )
    world.command(Move(PARTITION, world.member(new), old))
    leader = world.leader_of(GROUP)
    assert leader is not None
    replica = world.members[leader].host.replicas[GROUP]
    world.until(lambda: world.member(old) in replica.members)
    world.members[leader].host.receive(old, [(GROUP, each) for each in late])
    matches = {peer.replica: peer.match for peer in replica.core.status().peers}
    assert late
    assert matches[world.member(old)] == 0
    wire.should_drop = lambda _message: False
    world.until_moved()
    world.check_all(b"second ")


def test_a_group_grows_and_shrinks() -> None:
    world = MovingWorld(size=3, partitions=1, checkers=all_checkers())
    world.put_all(b"first ")
    gone = world.info.replicas[2]
    world.command(Move(PARTITION, world.member(gone), ReplicaId(0)))
    world.until_moved()
    assert len(world.info.members) == 2
    world.put_all(b"second ")
    world.command(Move(PARTITION, MemberId(0), gone))
    world.until_moved()
    assert set(world.info.replicas) == set(world.members_ids)
    world.check_all(b"second ")


def test_a_move_to_a_node_that_is_down_can_be_cancelled(world: MovingWorld) -> None:
    old, new = world.info.replicas[1], world.spare()
    held = world.member(old)
    crashed = world.crash(new)
    world.command(Move(PARTITION, held, new))
    world.tick(LONG_TICKS)
    world.put_all(b"second ")
    assert world.info.is_moving
    world.command(CancelMove(PARTITION, world.info.coming))
    world.until(lambda: not world.info.is_moving)
    assert world.member(old) == held
    world.start(new, crashed.files, crashed.engine)
    world.until(world.is_tidy)
    world.check_all(b"second ")


def test_a_leader_changes_no_members_until_it_confirms_that_its_map_is_current(
    world: MovingWorld,
) -> None:
    wire = NetworkTap(world)
    wire.should_drop = lambda message: isinstance(message, ReadIndexResponse)
    leader = world.leader_of(GROUP)
    assert leader is not None
    asks = next(me for me in world.info.replicas if me not in (leader, world.leader_of(META_GROUP)))
    world.members[leader].host.transfer_leadership(GROUP, asks)
    world.until(lambda: world.leader_of(GROUP) == asks)
    world.balancers_paused = True
    world.command(Move(PARTITION, world.member(leader), world.spare()))
    before = world.members[asks].host.replicas[GROUP].members
    world.tick(LONG_TICKS)
    assert world.leader_of(GROUP) == asks
    assert world.members[asks].host.replicas[GROUP].members == before
    wire.should_drop = lambda _message: False
    world.until_moved()


@pytest.mark.parametrize("is_torn", [False, True])
@pytest.mark.parametrize("steps", range(8))
def test_power_loss_at_any_step_of_leaving_a_group_does_not_change_the_outcome(
    steps: int, is_torn: bool
) -> None:
    world = MovingWorld(size=4, partitions=1, checkers=all_checkers(), compaction=POLICY)
    world.put_all(b"first ")
    old, new = world.info.replicas[1], world.spare()
    world.until(world.is_tidy)
    world.members[old].engine.flush()
    world.command(Move(PARTITION, world.member(old), new))
    while GROUP in world.members[old].host.replicas:
        world.run()
        world.tick_without_running()
    for _ in range(min(steps, len(world.soon))):
        world.soon.popleft()()
    crashed = world.crash(old, Random(steps) if is_torn else None)
    world.start(old, crashed.files, crashed.engine)
    world.until_moved()
    world.move(new, old)
    world.check_all(b"first ")


def test_the_commit_log_releases_a_group_that_the_node_left_even_after_a_restart(
    world: MovingWorld,
) -> None:
    old, new = world.info.replicas[1], world.spare()
    left = world.member(old)
    world.move(old, new)
    crashed = world.crash(old)
    world.start(old, crashed.files, crashed.engine)
    member = world.members[old]
    world.until(world.is_tidy)
    record = member.commit_log.latest(GROUP, RecordKind.MEMBER_EPOCH)
    assert record is not None
    assert decode_member_epoch(record).member == left
    assert decode_member_epoch(record).has_left
    assert member.commit_log.latest(GROUP, RecordKind.HARD_STATE) is None
    assert member.replica_manager.first_unclaimed_segment is None


def test_an_isolated_leader_ends_no_move(world: MovingWorld) -> None:
    """Another node may lead by now, and may have cancelled the move."""
    world.balancers_paused = True
    world.propose_ends = False
    world.command(Move(PARTITION, world.info.members[2], world.spare()))
    world.until(lambda: bool(world.ended))
    leader = world.leader_of(GROUP)
    assert leader is not None
    world.isolate(leader)
    host, ended_there = world.members[leader].host, []
    world.moves[leader] = MoveTracker(host, ended_there.append)
    while host.replicas[GROUP].is_leader:
        world.tick()
    assert ended_there == []
    world.moves[leader] = MoveTracker(host, world.end)
    world.heal()
    world.propose_ends = True
    world.until_moved()


def test_removing_a_replica_completes_its_pending_requests(world: MovingWorld) -> None:
    leader = world.leader_of(GROUP)
    assert leader is not None
    world.isolate(leader)
    waiting = [
        world.put(b"key", b"value", at=leader),
        world.get(b"key", at=leader),
        world.session_get(b"key", leader, min_index=1 << 40),
        world.stale_get(b"key", leader, 0.0),
    ]
    world.run()
    assert {each.status for each in waiting} == {None}
    host = world.members[leader].host
    host.remove_replica(host.replicas[GROUP])
    written, *reads = [each.status for each in waiting]
    assert written is SectionStatus.UNKNOWN, "other replicas may have the entry"
    assert reads == [SectionStatus.NOT_LEADER, SectionStatus.BEHIND, SectionStatus.BEHIND]
    host.tick()
    world.run()
    assert world.problems() == []


def test_a_task_that_outlives_a_removed_leader_can_propose_nothing(world: MovingWorld) -> None:
    host = world.members[world.leader_of(GROUP)].host
    host.remove_replica(replica := host.replicas[GROUP])
    assert not replica.is_leader
    with pytest.raises(ProposalRefused):
        host.propose(replica, b"late")


@pytest.mark.parametrize("ticks", range(6))
def test_power_loss_soon_after_a_return_restores_no_data_of_the_earlier_member_epoch(
    ticks: int,
) -> None:
    world = MovingWorld(size=4, partitions=1, checkers=all_checkers())
    world.put_all(b"first ")
    old, new = world.info.replicas[1], world.spare()
    world.until(world.is_tidy)
    world.members[old].engine.flush()
    world.move(old, new)
    world.command(Move(PARTITION, world.member(new), old))
    world.tick(ticks)
    crashed = world.crash(old)
    assert crashed.engine.scan(*KEYS_OF_GROUP, limit=1, bytes_max=1).keys == []
    world.start(old, crashed.files, crashed.engine)
    world.until_moved()
    world.check_all(b"first ")


class MessageReplayer:
    """Replays old messages at any time, including those for an earlier member epoch."""

    def __init__(self, world: World, random: Random) -> None:
        self._heard: list[tuple[ReplicaId, ReplicaId, tuple[GroupMessage, ...]]] = []
        self._random = random
        self._deliver = world.deliver
        world.deliver = self.deliver  # type: ignore[method-assign]  # a tap on the wire

    def deliver(self, sender: ReplicaId, to: ReplicaId, messages: tuple[GroupMessage, ...]) -> None:
        if messages:
            self._heard.append((sender, to, messages))
        self._deliver(sender, to, messages)

    def repeat(self) -> None:
        for round_ in self._random.sample(self._heard, min(4, len(self._heard))):
            self._deliver(*round_)


@pytest.mark.parametrize("seed", range(16))
def test_no_write_is_lost_despite_crashes_and_replayed_messages(seed: int) -> None:
    """All nodes leave and return, so most members were known under an earlier member epoch."""
    random = Random(seed)
    world = MovingWorld(
        size=4,
        partitions=1,
        seed=seed,
        checkers=all_checkers(),
        compaction=POLICY,
        segment_bytes=4096,
    )
    echo = MessageReplayer(world, random)
    value = b""
    for number in range(6):
        value = b"%d of " % number
        world.put_all(value)
        world.propose(Move(PARTITION, random.choice(world.info.members), world.spare()))
        for _ in range(random.randrange(30)):
            world.tick()
            echo.repeat()
        for member in world.nodes:
            if random.random() < 0.5:
                member.engine.flush()
        me = random.choice(world.members_ids)
        crashed = world.crash(me, random)
        for _ in range(random.randrange(30)):
            world.tick()
            echo.repeat()
        world.start(me, crashed.files, crashed.engine)
        world.until(lambda: world.leader_of(META_GROUP) is not None)
        world.until_moved()
        world.until(world.serves)
    world.check_all(value)


@pytest.mark.parametrize("returns", [True, False])
def test_the_partial_snapshot_of_a_cancelled_move_is_resumed_or_expires(
    returns: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(partials, "KEPT_TICKS", LONG_TICKS)
    world = MovingWorld(
        size=4,
        partitions=1,
        checkers=all_checkers(),
        compaction=POLICY,
        segment_bytes=2048,
        snapshot_chunk_bytes=200,
        snapshot_bytes_per_tick=100,
    )
    for _ in range(3):
        world.put_all(bytes(200))
    old, new, wire = world.info.replicas[-1], world.spare(), NetworkTap(world)
    world.command(Move(PARTITION, world.member(old), new))
    world.until(lambda: len(wire.messages_of(SnapshotChunk)) > 10)
    world.command(CancelMove(PARTITION, world.info.coming))
    world.until(lambda: not world.info.is_moving and GROUP not in world.members[new].host.replicas)
    crashed = world.crash(new)
    world.start(new, crashed.files, crashed.engine)
    if returns:
        world.move(old, new)
        assert world.members[new].host.parts.receiver.resumed == 1
    else:
        assert not world.is_tidy()
        world.until(world.is_tidy, 2 * LONG_TICKS)
    world.check_all(bytes(200))


def test_a_move_ends_between_distant_nodes(world: MovingWorld) -> None:
    """Each round trip takes eight ticks, which is 400 ms at the default settings."""
    deliver, tick = world.deliver, world.tick_without_running
    on_the_way: deque[list[tuple[ReplicaId, ReplicaId, tuple[GroupMessage, ...]]]]
    on_the_way = deque([] for _ in range(4))

    def tick_and_deliver() -> None:
        tick()
        on_the_way.append([])
        for batch in on_the_way.popleft():
            deliver(*batch)

    world.deliver = lambda *batch: on_the_way[-1].append(batch)
    world.tick_without_running = tick_and_deliver
    world.move(world.info.replicas[1], world.spare())
    assert world.ended
