"""Replicas compare their states at one applied index. A corrupt replica is detected, identified and
quarantined."""

from collections.abc import Callable

import pytest

from kvstore.cluster.ids import META_GROUP, GroupId, Index, ReplicaId
from kvstore.cluster.raft.messages import SnapshotRequest
from kvstore.cluster.scrub import Outcome
from kvstore.codec.peer.host_messages import ScrubHash, ScrubReply
from kvstore.codec.peer.scrub import is_mark
from kvstore.codec.record import HEADER_BYTES
from kvstore.errors import CorruptionError, Quarantined, ResourceExhausted
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine, MemoryView
from kvstore.server.replica.requests import SectionStatus
from kvstore.server.replica.scrub import comparisons, scrubber
from kvstore.server.replica.scrub.comparisons import ScrubResult
from kvstore.server.replica.scrub.scrubber import ScrubPolicy
from kvstore.server.replica.space import SpaceMonitor
from kvstore.server.storage.engine.engine import EnginePage
from kvstore.server.storage.engine.keys import Keyspace, keyspace_prefix
from kvstore.server.storage.state.position import encode_position
from kvstore.system.environment import GroupMessage
from tests.replica.snapshot.test_transfers import SnapshotScenario
from tests.replica.world import LONG_TICKS, TICK_MS, Member, World, value_of

GROUP = GroupId(1)
MANUAL_ONLY = ScrubPolicy(bytes_per_tick=0)
SLOW = ScrubPolicy(bytes_per_tick=1, full_bytes_per_tick=1)
KEYS = [b"key %d" % number for number in range(20)]
LARGE_BYTES = 1_000_000


def a_world(size: int = 3, policy: ScrubPolicy = MANUAL_ONLY, partitions: int = 1) -> World:
    """A cluster that serves and holds KEYS."""
    world = World(size=size, partitions=partitions, scrub=policy)
    world.until(world.serves)
    replies = [world.put(key, b"value of " + key) for key in KEYS]
    world.until(lambda: all(each.status is SectionStatus.OK for each in replies))
    world.tick(LONG_TICKS)
    return world


def make_it_large(world: World) -> None:
    """Writes more data than a scrub reads in one step."""
    for number in range(20):
        world.put(b"large %d" % number, bytes(LARGE_BYTES // 20))
        world.tick(3)


def views_of(member: Member) -> list[bytes]:
    """Returns a list that collects the start key of every view opened from now on."""
    opened: list[bytes] = []
    view = member.engine.view

    def noted(start: bytes, end: bytes) -> MemoryView:
        opened.append(start)
        return view(start, end)

    member.engine.view = noted  # type: ignore[method-assign]
    return opened


def leader(world: World, group: GroupId = GROUP) -> Member:
    found = world.leader_of(group)
    assert found is not None
    return world.members[found]


def a_follower(world: World, group: GroupId = GROUP) -> Member:
    led_by = world.leader_of(group)
    return next(member for me, member in world.members.items() if me != led_by)


def result_at(member: Member, group: GroupId = GROUP) -> ScrubResult:
    found = member.host.parts.scrubber.comparisons.result(group)
    assert found is not None
    return found


def scrub(world: World, group: GroupId = GROUP) -> ScrubResult:
    """Requests a scrub and waits for its result."""
    asked = leader(world, group)
    rounds = asked.host.parts.scrubber.comparisons
    rounds.request(group)
    world.until(lambda: not rounds.is_in_progress(group))
    world.run()
    return result_at(asked, group)


def change(member: Member, key: bytes, value: bytes | None) -> None:
    """Changes the engine behind the log's back, as faulty hardware or a bug would."""
    batch = member.engine.new_batch()
    if value is None:
        batch.delete(key)
    else:
        batch.put(key, value)
    member.engine.write(batch)


def data_key(member: Member, key: bytes) -> bytes:
    state = member.host.replicas[GROUP].state
    assert state is not None
    return state.data_prefix + key


def damage(member: Member, key: bytes = KEYS[0]) -> None:
    """Changes one bit of a value."""
    at = data_key(member, key)
    (record,) = member.engine.get_many([at])
    assert record is not None
    place = HEADER_BYTES + 1
    change(member, at, record[:place] + bytes((record[place] ^ 1,)) + record[place + 1 :])


def records(world: World, group: GroupId = GROUP) -> list[Outcome | None]:
    found = [member.host.parts.scrubber.records.get(group) for member in world.nodes]
    return [None if each is None else each.outcome for each in found]


def open_views(world: World) -> int:
    return sum(member.host.parts.scrubber.hashing for member in world.nodes)


@pytest.mark.parametrize("size", [1, 2, 3, 5])
@pytest.mark.parametrize("group", [META_GROUP, GROUP])
def test_identical_replicas_agree(size: int, group: GroupId) -> None:
    world = a_world(size)
    result = scrub(world, group)
    members = sorted(leader(world, group).host.replicas[group].members)
    assert result.verdict.outcome is Outcome.AGREED
    assert sorted(result.hashes) == members
    outcomes = [outcome for outcome in records(world, group) if outcome is not None]
    assert outcomes == [Outcome.AGREED] * len(members)
    assert open_views(world) == 0
    assert world.problems() == []


@pytest.mark.parametrize("what", ["value", "missing", "extra", "revision"])
def test_any_difference_is_found(what: str) -> None:
    world = a_world()
    damaged = a_follower(world)
    state = damaged.host.replicas[GROUP].state
    assert state is not None
    key, value = {
        "value": (data_key(damaged, KEYS[3]), b"other"),
        "missing": (data_key(damaged, KEYS[3]), None),
        "extra": (data_key(damaged, b"extra"), b"other"),
        # Applying the mark overwrites the stored position, so only the revision survives.
        "revision": (state.state_key, encode_position(state.applied_index, 99, state.term)),
    }[what]
    change(damaged, key, value)
    if what == "revision":
        state.reload()
    result = scrub(world)
    assert result.verdict.outcome is Outcome.DIVERGED
    assert result.verdict.suspects == (damaged.replica_id,)


def test_a_corrupt_follower_is_identified_and_stops_while_the_others_serve() -> None:
    world = a_world()
    damaged = a_follower(world)
    damage(damaged)
    result = scrub(world)
    assert result.verdict.suspects == (damaged.replica_id,)
    assert damaged.host.is_stopped
    world.tick(LONG_TICKS)
    problem = damaged.problem
    assert isinstance(problem, CorruptionError)
    own = result.hashes[damaged.replica_id]
    assert own is not None
    assert result.verdict.hash is not None
    for part in (
        "partition 0",
        f"index {result.index}",
        f"{own:016x}",
        f"{result.verdict.hash:016x}",
    ):
        assert part in str(problem)
    world.crash(damaged.replica_id)
    world.tick(LONG_TICKS)
    got = world.get(KEYS[0])
    world.tick()
    assert value_of(got) == b"value of " + KEYS[0]
    assert [member.host.parts.scrubber.mismatches for member in world.nodes] == [1, 1]


def test_a_corrupt_leader_identifies_itself_and_another_node_takes_over() -> None:
    world = a_world()
    damaged = leader(world)
    damage(damaged)
    assert scrub(world).verdict.suspects == (damaged.replica_id,)
    assert damaged.host.is_stopped
    world.tick(LONG_TICKS)
    assert isinstance(damaged.problem, CorruptionError)
    assert [member.host.parts.scrubber.mismatches for member in world.nodes] == [1, 1, 1]
    world.crash(damaged.replica_id)
    world.until(lambda: world.leader_of(GROUP) is not None)
    world.tick(LONG_TICKS)
    got = world.get(KEYS[0])
    world.tick()
    assert value_of(got) == b"value of " + KEYS[0]


def test_a_replica_found_corrupt_stops_serving_and_replicating_at_once() -> None:
    world = a_world()
    damaged = leader(world)
    damage(damaged)
    sent: list[GroupMessage] = []
    deliver = world.deliver

    def listen(sender: ReplicaId, to: ReplicaId, messages: tuple[GroupMessage, ...]) -> None:
        if sender == damaged.replica_id and damaged.problem is None and damaged.host.is_stopped:
            sent.extend(messages)
        deliver(sender, to, messages)

    world.deliver = listen  # type: ignore[method-assign]
    reads = [world.get(KEYS[0], at=damaged.replica_id)]
    scrub(world)
    reads.append(world.get(KEYS[0], at=damaged.replica_id))
    writes = world.put(KEYS[0], b"new", at=damaged.replica_id)
    world.tick(3)
    assert reads[1].status is SectionStatus.UNAVAILABLE
    assert writes.status is SectionStatus.UNAVAILABLE
    later = [message for _group, message in sent if not isinstance(message, ScrubReply | ScrubHash)]
    assert later == []
    assert not any(isinstance(message, SnapshotRequest) for message in later)


def test_a_state_in_quarantine_is_not_used_after_a_restart_either() -> None:
    world = a_world()
    damaged = a_follower(world)
    damage(damaged)
    scrub(world)
    world.tick(LONG_TICKS)
    crashed = world.crash(damaged.replica_id)
    with pytest.raises(Quarantined, match="a scrub has found the state of partition 0"):
        world.start(damaged.replica_id, crashed.files, crashed.engine)


def test_no_replica_is_quarantined_if_no_hash_has_a_majority() -> None:
    world = a_world(2)
    damage(a_follower(world))
    result = scrub(world)
    assert result.verdict.outcome is Outcome.UNDECIDED
    assert result.verdict.suspects == (1, 2)
    world.tick(LONG_TICKS)
    assert world.problems() == []
    assert [member.host.parts.scrubber.mismatches for member in world.nodes] == [1, 1]
    assert records(world) == [Outcome.UNDECIDED] * 2


class _Broken(MemoryEngine):
    """An engine with a corrupt table file: every scan fails with a checksum mismatch."""

    def scan(
        self,
        start: bytes,
        end: bytes | None,
        *,
        limit: int,
        bytes_max: int,
        keys_only: bool = False,
        reverse: bool = False,
    ) -> EnginePage:
        raise CorruptionError("block checksum mismatch")


@pytest.mark.parametrize("whose", ["leader", "follower"])
def test_an_unreadable_replica_counts_as_corrupt(whose: str) -> None:
    world = a_world()
    damaged = leader(world) if whose == "leader" else a_follower(world)
    asked = leader(world)
    damaged.engine.__class__ = _Broken
    result = scrub(world)
    assert result.hashes[damaged.replica_id] is None
    assert result.verdict.outcome is Outcome.DIVERGED
    assert result.verdict.suspects == (damaged.replica_id,)
    assert damaged.host.is_stopped
    world.tick(LONG_TICKS)
    assert isinstance(damaged.problem, CorruptionError)
    assert "could not read" in str(damaged.problem)
    assert [m.problem for m in world.nodes if m is not damaged] == [None, None]
    assert asked.host.parts.scrubber.mismatches == 1


def test_all_replicas_hash_the_same_index_however_their_entries_are_batched() -> None:
    world = a_world()
    late = a_follower(world)
    world.isolate(late.replica_id)
    asked = leader(world)
    asked.host.parts.scrubber.comparisons.request(GROUP)
    world.tick()
    # The late follower applies the mark and the entries around it in one bundle.
    for key in KEYS[:5]:
        world.put(key, b"written after the mark")
        world.tick()
    world.heal()
    world.until(lambda: not asked.host.parts.scrubber.comparisons.is_in_progress(GROUP))
    result = result_at(asked)
    assert result.verdict.outcome is Outcome.AGREED
    assert sorted(result.hashes) == [1, 2, 3]
    applied = [member.host.replicas[GROUP].core.applied for member in world.nodes]
    assert all(result.index < index for index in applied)


def test_a_replica_restored_from_a_snapshot_agrees_with_the_others() -> None:
    scene = SnapshotScenario()
    world = scene.world
    scene.fall_behind()
    scene.come_back()
    world.until(scene.is_caught_up, ticks=3000)
    assert scene.chunks
    world.tick(LONG_TICKS)  # leadership returns to the preferred leaders
    result = scrub(world)
    assert result.verdict.outcome is Outcome.AGREED
    assert sorted(result.hashes) == [1, 2, 3]


def test_the_configuration_record_is_not_hashed() -> None:
    """A replica gets this record with a snapshot, and lacks it if membership never changed."""
    world = a_world()
    other = a_follower(world)
    key = keyspace_prefix(GROUP, 0, Keyspace.CONFIGURATION)
    (found,) = leader(world).engine.get_many([key])
    change(other, key, None if found else b"\x01")
    assert scrub(world).verdict.outcome is Outcome.AGREED


def test_a_mark_replayed_after_a_restart_starts_no_hashing() -> None:
    world = a_world(policy=SLOW)
    make_it_large(world)
    follower = a_follower(world)
    me = follower.replica_id
    leader(world).host.parts.scrubber.comparisons.request(GROUP)
    world.tick(3)
    assert follower.host.parts.scrubber.hashing == 1
    crashed = world.crash(me)
    world.start(me, crashed.files, crashed.engine)
    again = world.members[me]
    replica = again.host.replicas[GROUP]
    log = replica.log
    world.until(lambda: replica.core.applied == log.last_index())
    entries = log.entries(log.first_index(), Index(log.last_index() + 1), 1 << 60)
    assert any(map(is_mark, entries))
    assert again.host.parts.scrubber.hashing == 0


def test_a_mark_that_overwrites_an_uncommitted_entry_is_hashed() -> None:
    world = a_world()
    old = leader(world).replica_id
    world.members[old].engine.flush()  # so that it knows the map when it starts again
    world.isolate(old)
    for key in KEYS:
        world.put(key, b"never committed", at=old)
        world.run()
    at_start = world.members[old].host.replicas[GROUP].core.last_index
    crashed = world.crash(old)
    world.heal()
    world.until(lambda: world.leader_of(GROUP) is not None)
    world.start(old, crashed.files, crashed.engine)
    world.tick(LONG_TICKS)
    result = scrub(world)
    assert result.index <= at_start
    assert result.verdict.outcome is Outcome.AGREED


def test_a_mark_of_a_former_leader_opens_no_view() -> None:
    world = a_world(policy=SLOW)
    make_it_large(world)
    old = leader(world)
    late = a_follower(world)
    world.cut |= {(old.replica_id, late.replica_id)}
    opened = views_of(late)
    old.host.parts.scrubber.comparisons.request(GROUP)
    world.tick()
    assert old.host.parts.scrubber.hashing == 1
    world.crash(old.replica_id)
    world.until(lambda: world.leader_of(GROUP) is not None)
    world.tick(LONG_TICKS)
    log = late.host.replicas[GROUP].log
    assert any(map(is_mark, log.entries(log.first_index(), Index(log.last_index() + 1), 1 << 60)))
    assert opened == []


def test_a_silent_replica_times_out_and_the_verdict_is_partial() -> None:
    world = a_world()
    gone = a_follower(world)
    world.crash(gone.replica_id)
    world.tick(LONG_TICKS)
    result = scrub(world)
    assert result.verdict.outcome is Outcome.PARTIAL
    assert result.verdict.silent == (gone.replica_id,)
    assert records(world) == [Outcome.PARTIAL] * 2


def lose(world: World, kind: type[object], count: int) -> Callable[[], int]:
    """Drops the first `count` messages of a kind. Returns a function that counts all of them."""
    seen = 0
    deliver = world.deliver

    def pass_on(sender: ReplicaId, to: ReplicaId, messages: tuple[GroupMessage, ...]) -> None:
        nonlocal seen
        kept: list[GroupMessage] = []
        for group, message in messages:
            if isinstance(message, kind):
                seen += 1
                if seen <= count:
                    continue
            kept.append((group, message))
        deliver(sender, to, tuple(kept))

    world.deliver = pass_on  # type: ignore[method-assign]
    return lambda: seen


@pytest.mark.parametrize("kind", [ScrubHash, ScrubReply])
def test_a_lost_message_delays_the_verdict_but_does_not_change_it(kind: type[object]) -> None:
    world = a_world()
    damaged = a_follower(world)
    damage(damaged)
    seen = lose(world, kind, 3)
    result = scrub(world)
    assert result.verdict.suspects == (damaged.replica_id,)
    world.tick(2 * scrubber.VERDICT_POLL_TICKS)
    assert seen() > 3
    assert isinstance(damaged.problem, CorruptionError)


def test_background_scrubs_cover_every_group_one_at_a_time() -> None:
    policy = ScrubPolicy(interval_ticks=300, bytes_per_tick=100)
    world = a_world(policy=policy, partitions=4)
    groups = [META_GROUP, *map(GroupId, range(1, 5))]
    most = 0
    for _ in range(2 * 300):
        world.tick()
        most = max(most, *(len(m.host.parts.scrubber.comparisons._running) for m in world.nodes))
    assert most == 1
    for group in groups:
        assert records(world, group) == [Outcome.AGREED] * 3
    ended = leader(world).host.parts.scrubber.finished
    assert 5 <= ended <= 15
    assert open_views(world) == 0


@pytest.mark.parametrize("is_written", [False, True])
def test_a_group_is_scrubbed_again_after_six_hours(is_written: bool) -> None:
    world = a_world(policy=ScrubPolicy())
    first = scrub(world)
    for minutes, is_scrubbed in ((6 * 60 - 1, False), (2, True)):
        for member in world.nodes:
            member.host.parts.scrubber.comparisons._ticks += minutes * 60_000 // TICK_MS
        for number in range(50):
            if is_written:
                world.put(b"key", b"%d" % number)
            world.tick()
        assert (result_at(leader(world)).index > first.index) is is_scrubbed
    assert records(world) == [Outcome.AGREED] * 3


def test_quiet_groups_are_left_alone_until_they_are_due() -> None:
    policy = ScrubPolicy(interval_ticks=100_000)
    world = a_world(policy=policy)
    before = [member.host.rounds for member in world.nodes]
    world.tick(1000)
    assert [member.host.rounds for member in world.nodes] == before


def test_background_scrubs_can_be_disabled_while_manual_ones_still_work() -> None:
    world = a_world(policy=ScrubPolicy(interval_ticks=50, bytes_per_tick=0))
    world.tick(500)
    assert records(world) == [None] * 3
    assert scrub(world).verdict.outcome is Outcome.AGREED


def test_a_scrub_reads_at_the_configured_rate() -> None:
    policy = ScrubPolicy(bytes_per_tick=1, full_bytes_per_tick=40_000)
    world = a_world(policy=policy)
    make_it_large(world)
    asked = leader(world)
    asked.host.parts.scrubber.comparisons.request(GROUP)
    begun = asked.host.ticks
    world.until(lambda: not asked.host.parts.scrubber.comparisons.is_in_progress(GROUP))
    ticks = asked.host.ticks - begun
    assert LARGE_BYTES / 40_000 <= ticks <= 2 * LARGE_BYTES / 40_000


@pytest.mark.parametrize(("hurry_ticks", "least", "most"), [(20, 60, 120), (1000, 280, 400)])
def test_a_background_scrub_speeds_up_and_finishes_however_long_it_takes(
    hurry_ticks: int, least: int, most: int
) -> None:
    policy = ScrubPolicy(
        interval_ticks=400, bytes_per_tick=LARGE_BYTES // 300, speedup_ticks=hurry_ticks
    )
    world = a_world(policy=policy)
    make_it_large(world)
    rounds = leader(world).host.parts.scrubber.comparisons
    world.until(lambda: not rounds.is_in_progress(GROUP), ticks=500)
    world.until(lambda: rounds.is_in_progress(GROUP), ticks=500)
    world.tick(least)
    assert rounds.is_in_progress(GROUP)
    world.until(lambda: not rounds.is_in_progress(GROUP), ticks=most - least)
    assert result_at(leader(world)).verdict.outcome is Outcome.AGREED


@pytest.mark.parametrize(
    ("is_short", "outcome"), [(False, Outcome.AGREED), (True, Outcome.PARTIAL)]
)
def test_a_long_scrub_is_given_up_only_if_disk_space_is_short(
    monkeypatch: pytest.MonkeyPatch, is_short: bool, outcome: Outcome
) -> None:
    monkeypatch.setattr(comparisons, "GRACE_TICKS", 5)
    world = a_world(
        policy=ScrubPolicy(bytes_per_tick=0, full_bytes_per_tick=10_000, speedup_ticks=2)
    )
    make_it_large(world)
    monkeypatch.setattr(SpaceMonitor, "is_short", is_short)
    assert scrub(world).verdict.outcome is outcome
    assert open_views(world) == 0
    assert world.problems() == []


@pytest.mark.parametrize(
    ("before_mb", "spare_mb", "views"), [(1000, 600, 3), (1000, 400, 0), (100, 30, 3)]
)
def test_a_scrub_is_given_up_before_the_files_that_it_keeps_fill_the_disk(
    monkeypatch, before_mb, spare_mb, views
):
    world = a_world(policy=SLOW)
    make_it_large(world)
    monkeypatch.setattr(SpaceMonitor, "spare_bytes", before_mb << 20)
    leader(world).host.parts.scrubber.comparisons.request(GROUP)
    world.until(lambda: open_views(world) == 3)
    monkeypatch.setattr(SpaceMonitor, "spare_bytes", spare_mb << 20)
    world.tick()
    assert open_views(world) == views
    assert world.problems() == []


@pytest.mark.parametrize("size", [1, 3])
def test_no_scrub_counts_as_completed_until_an_abandoned_one_is_repeated(monkeypatch, size):
    def reported() -> set[tuple[int, bool]]:
        scrubbers = [member.host.parts.scrubber for member in world.nodes]
        return {(each.finished, each.ticks_since_last is not None) for each in scrubbers}

    monkeypatch.setattr(comparisons, "GRACE_TICKS", 5)
    world = a_world(
        size, ScrubPolicy(bytes_per_tick=0, full_bytes_per_tick=10_000, speedup_ticks=2)
    )
    make_it_large(world)
    monkeypatch.setattr(SpaceMonitor, "is_short", True)
    assert not scrub(world).hashes
    monkeypatch.setattr(SpaceMonitor, "is_short", False)
    assert scrub(world, META_GROUP).verdict.outcome is Outcome.AGREED
    assert reported() == {(0, False)}
    scrub(world)
    assert reported() == {(1, True)}


def test_a_background_scrub_is_given_up_as_soon_as_disk_space_is_short(monkeypatch):
    world = a_world(policy=ScrubPolicy(interval_ticks=20, bytes_per_tick=1))
    make_it_large(world)
    world.until(lambda: open_views(world) > 0, ticks=500)
    monkeypatch.setattr(SpaceMonitor, "is_short", True)
    world.until(lambda: open_views(world) == 0, ticks=2)


def test_a_small_group_gets_all_hashes_while_its_followers_hash_a_large_one(monkeypatch):
    monkeypatch.setattr(comparisons, "GRACE_TICKS", 20)
    world = a_world(policy=ScrubPolicy(bytes_per_tick=0, full_bytes_per_tick=10_000))
    make_it_large(world)
    # The small group's leader takes no part in the large group's scrub, so it is done at once.
    quick = leader(world, META_GROUP).host.parts.scrubber
    leader(world).host.parts.scrubber.comparisons.request(GROUP)
    world.until(lambda: open_views(world) == 3)
    quick.close()
    assert scrub(world, META_GROUP).verdict.outcome is Outcome.AGREED
    assert open_views(world) == 2


def test_a_node_runs_no_more_hash_jobs_than_its_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scrubber, "HASH_JOBS_MAX", 1)
    world = a_world(policy=SLOW, partitions=4)
    for number in range(80):
        world.put(b"large %d" % number, bytes(50_000))
        world.tick(3)
    for member in world.nodes:
        for group, replica in member.host.replicas.items():
            if replica.is_leader:
                member.host.parts.scrubber.comparisons.request(group)
    for _ in range(100):
        world.tick()
        assert all(member.host.parts.scrubber.hashing <= 1 for member in world.nodes)


def test_a_new_mark_supersedes_the_scrub_in_progress() -> None:
    policy = ScrubPolicy(interval_ticks=20, bytes_per_tick=1)
    world = a_world(policy=policy)
    rounds = leader(world).host.parts.scrubber.comparisons
    world.until(lambda: rounds.is_in_progress(GROUP), ticks=500)
    result = scrub(world)
    assert result.verdict.outcome is Outcome.AGREED


def test_a_corrupt_replica_stops_even_if_its_disk_is_full(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = a_world()
    damaged = a_follower(world)
    damage(damaged)

    def full() -> None:
        raise ResourceExhausted("the disk is full")

    monkeypatch.setattr(damaged.engine, "flush", full)
    scrub(world)
    assert damaged.host.is_stopped
    world.tick(LONG_TICKS)
    assert isinstance(damaged.problem, CorruptionError)


def test_a_damaged_replica_waits_for_a_late_verdict_while_the_leader_replies(monkeypatch) -> None:
    monkeypatch.setattr(scrubber, "VERDICT_POLL_TICKS", 10)
    monkeypatch.setattr(scrubber, "SILENCE_TICKS_MAX", 30)
    world = a_world()
    damaged = a_follower(world)
    damage(damaged)
    deliver, delayed = world.deliver, []

    def delay_the_other_hash(sender, to, messages) -> None:
        if sender != damaged.replica_id:
            delayed.extend((sender, to, (m,)) for m in messages if isinstance(m[1], ScrubHash))
            messages = tuple(each for each in messages if not isinstance(each[1], ScrubHash))
        deliver(sender, to, messages)

    world.deliver = delay_the_other_hash
    leader(world).host.parts.scrubber.comparisons.request(GROUP)
    world.tick(2 * scrubber.SILENCE_TICKS_MAX)
    assert damaged.problem is None
    deliver(*delayed[0])
    world.tick(2 * scrubber.VERDICT_POLL_TICKS)
    assert isinstance(damaged.problem, CorruptionError)
