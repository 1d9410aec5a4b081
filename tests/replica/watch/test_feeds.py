"""Long polls for events on real hosts: when they return, which events they get, and through which
revision those are complete."""

import pytest

from kvstore.cluster.ids import group_of
from kvstore.codec.command import OperationKind, encode_command
from kvstore.codec.watch.events import decode_events
from kvstore.codec.watch.history import RetentionCommand, encode_retention
from kvstore.errors import ResourceExhausted
from kvstore.server.control.compactor import CompactionPolicy
from kvstore.server.replica.log.log_pipeline import STUCK_TICKS
from kvstore.server.replica.requests import SectionResult, WriteRequest
from kvstore.server.replica.watch.events_call import EventsCall, EventsStatus
from kvstore.server.replica.watch.key_ranges import WatchedRanges
from kvstore.server.storage.state.history import ChangeHistory, HistoryPage
from tests.replica.watched import KEY, PUT, Ranges, WatchWorld
from tests.replica.world import LONG_TICKS, RAFT, World

ALL = WatchedRanges(())


@pytest.fixture
def world() -> WatchWorld:
    return WatchWorld()


# --- when there are events


def test_a_call_gets_all_events_after_its_revision_at_once(world: WatchWorld) -> None:
    world.put(b"before")
    here = world.revision()
    world.put(b"one")
    world.put(b"two", b"three")
    call = world.poll(here)
    assert call.keys == [b"one", b"two", b"three"]
    assert call.result.through == world.revision() == here + 3


def test_without_events_a_call_waits_for_the_first(world: WatchWorld) -> None:
    call = world.poll()
    assert not call.has_response
    world.put(b"one")
    world.run()
    assert call.keys == [b"one"]
    assert call.result.through == world.revision()


def test_a_writer_gets_its_response_before_watchers_do(world: WatchWorld) -> None:
    order: list[str] = []

    class Writer:
        def settle(self, _slot: int, _answer: SectionResult) -> None:
            world.soon.append(lambda: order.append("writer"))  # as a future does

    host = world.members[world.leader].host
    position = {world.group: world.revision()}
    host.parts.feeds.poll(EventsCall(position, ALL, lambda: order.append("watcher")), LONG_TICKS)
    command = encode_command(bytes((PUT,)), [KEY], [b""])
    host.write(world.group, WriteRequest(Writer(), 0, command), LONG_TICKS)
    world.until(lambda: len(order) == 2)
    assert order == ["writer", "watcher"]


def test_many_watchers_of_one_key_are_notified_over_several_turns(
    world: WatchWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvstore.server.replica.watch.feeds.RESPONSES_PER_TURN", 2)
    calls = [world.poll() for _ in range(9)]
    here = world.revision()
    for value in (b"one", b"two"):
        world.write(world.group, encode_command(bytes((PUT,)), [KEY], [value]), world.leader)
    answered = 0
    while world.soon:
        world.soon.popleft()()
        before, answered = answered, sum(call.has_response for call in calls)
        assert answered <= before + 2
    for call in calls:
        assert len(call.keys) == call.result.through - here >= 1


def test_new_calls_do_not_make_a_parked_call_miss_an_event(world: WatchWorld) -> None:
    parked = world.poll()
    world.write(world.group, encode_command(bytes((PUT,)), [KEY], [b""]), world.leader)
    while world.soon:
        world.soon.popleft()()
        world.poll()
    assert parked.keys == [KEY]


def test_a_call_gets_the_events_of_its_ranges_only(world: WatchWorld) -> None:
    here = world.revision()
    ranges = (b"b", b"c"), (b"x", None)
    parked = world.poll(here, *ranges)
    world.put(b"a", b"b1", b"b2", b"c", b"x", b"y")
    world.run()
    assert parked.keys == world.poll(here, *ranges).keys == [b"b1", b"b2", b"x", b"y"]


def test_a_keys_only_call_gets_no_values(world: WatchWorld) -> None:
    here = world.revision()
    parked = world.poll(here, keys_only=True)
    world.put(b"a", b"b")
    world.run()
    for call in (parked, world.poll(here, keys_only=True)):
        assert call.keys == [b"a", b"b"]
        assert decode_events(call.result.events[0]).arguments == [b"", b""]


def test_new_events_are_read_once_for_all_parked_calls(
    world: WatchWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = [world.poll(None, (key, key + b"\0")) for key in (b"a", b"b", b"c")]
    reads: list[int] = []
    read = ChangeHistory.read

    def counted(self: ChangeHistory, after: int, bytes_max: int) -> HistoryPage:
        reads.append(after)
        return read(self, after, bytes_max)

    monkeypatch.setattr(ChangeHistory, "read", counted)
    world.put(b"a", b"b", b"c")
    world.run()
    assert [call.keys for call in calls] == [[b"a"], [b"b"], [b"c"]]
    assert len(reads) == 1


def test_a_follower_with_a_parked_call_applies_committed_entries_at_once(world: WatchWorld) -> None:
    call = world.poll(at=world.follower)
    world.put(b"one")
    world.put(b"two")  # its append carries the commit index of the first write
    world.run()
    assert call.keys[0] == b"one"


# --- progress


def test_a_call_that_times_out_reports_its_progress_revision(world: WatchWorld) -> None:
    call = world.poll(None, (b"a", b"b"), wait_ticks=5)
    world.put(b"x")
    world.tick(2)
    assert not call.has_response
    world.tick(3)
    assert call.result.events == []
    assert call.result.through == world.revision()
    assert call.result.index == world.members[world.leader].host.replicas[world.group].core.applied


def test_a_call_that_times_out_gets_the_events_that_await_delivery(world: WatchWorld) -> None:
    before = world.revision()
    call = world.poll(wait_ticks=1)
    world.write(world.group, encode_command(bytes((PUT,)), [KEY], [b""]), world.leader)
    while world.revision() == before:
        world.soon.popleft()()
    assert not call.has_response
    call.feeds.tick()
    assert (call.keys, call.result.through) == ([KEY], before + 1)


@pytest.mark.parametrize("ranges", [(), ((b"a", b"z"),)])
def test_a_caller_ahead_of_a_replica_gets_no_event_twice(world: WatchWorld, ranges: Ranges) -> None:
    world.isolate(behind := world.follower)
    here = world.revision(behind)
    world.put(b"a", b"b")
    world.put(b"c")
    ahead = world.revision()
    call = world.poll(ahead, *ranges, at=behind, wait_ticks=RAFT.election_ticks_min - 1)
    assert not call.has_response
    assert world.revision(behind) == here
    world.heal()
    world.until(lambda: call.has_response)
    assert call.result.events == []
    assert call.result.through == ahead


def test_a_long_history_is_paginated(world: WatchWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvstore.server.replica.watch.feeds.FILTERED_READ_BYTES", 200)
    position = world.revision()
    keys = [b"key %d" % number for number in range(20)]
    for key in keys:
        world.put(key)
    found: list[bytes] = []
    responses = 0
    while position < world.revision():
        call = world.poll(position, (b"key 1", b"key 2"))
        assert (call.result.index == 0) is (call.result.through < world.revision())
        found += call.keys
        position = call.result.through
        responses += 1
    assert found == [key for key in keys if b"key 1" <= key < b"key 2"]
    assert responses > 3


def test_events_over_the_response_limit_are_left_for_the_next_call(
    world: WatchWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvstore.server.replica.watch.events_call.RESPONSE_BYTES_MAX", 200)
    call = world.poll()
    keys = [b"key %d" % number for number in range(10)]
    command = [encode_command(bytes((PUT,)), [key], [b""]) for key in keys]
    for each in command:
        world.write(world.group, each, world.leader)
    world.run()
    assert 1 <= len(call.keys) < 10
    assert call.result.index == 0
    assert call.keys + world.poll(call.result.through).keys == keys


def test_a_large_entry_that_does_not_fit_after_events_of_another_partition_is_not_skipped() -> None:
    world = World(size=1, partitions=2)
    world.until(world.serves)
    (member,) = world.nodes
    keys = {group_of(world.partition_of(key)): key for key in (b"%d" % n for n in range(20))}
    small, large = keys

    def write(group, kind, key, values):
        command = encode_command(bytes([kind] * len(values)), [key] * len(values), values)
        reply = world.write(group, command, member.replica_id)
        world.until(lambda: reply.response is not None)

    for group in keys:
        enable = encode_retention(RetentionCommand(is_enabled=True))
        write(group, OperationKind.HISTORY, b"", [enable])
    after = member.host.parts.feeds.revisions(keys)
    write(small, PUT, keys[small], [bytes(500_000)])
    write(large, PUT, keys[large], [bytes(1_000_000)] * 4)
    write(large, PUT, keys[large], [b"last"])
    counts = []
    for _ in range(3):
        call = EventsCall(after, ALL, lambda: None)
        member.host.parts.feeds.poll(call, 0)
        after = {group: each.through for group, each in zip(after, call.response, strict=True)}
        counts += [len(decode_events(data).keys) for each in call.response for data in each.events]
    assert counts == [1, 4, 1]


def test_a_history_read_that_the_engine_refuses_neither_stops_the_node_nor_skips_events(
    world: WatchWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> HistoryPage:
        raise ResourceExhausted("too many open files")

    here, parked = world.revision(), world.poll()
    with monkeypatch.context() as patch:
        patch.setattr(ChangeHistory, "read", refuse)
        world.put(b"one")
        world.run()
        assert world.problems() == []
        assert (parked.keys, parked.result.through) == ([], here)
        assert world.poll(here).result.status is EventsStatus.ELSEWHERE
        assert world.problems() == []
    assert world.poll(here).keys == [b"one"]


# --- when waiting is pointless


def test_a_call_returns_when_the_leader_changes(world: WatchWorld) -> None:
    calls = [world.poll(at=me) for me in world.members]
    after = world.follower
    world.members[world.leader].host.transfer_leadership(world.group, after)
    world.until(lambda: world.leader == after)
    world.run()
    for call in calls:
        assert call.result.status is EventsStatus.OK
        assert call.result.leader in {None, after}


def test_an_isolated_leader_ends_its_calls_and_names_no_leader(world: WatchWorld) -> None:
    call = world.poll()
    world.isolate(world.leader)
    world.until(lambda: call.has_response)
    assert call.result.leader is None


def test_a_replica_without_a_leader_redirects_calls_at_once(world: WatchWorld) -> None:
    lonely = world.follower
    world.isolate(lonely)
    host = world.members[lonely].host
    world.until(lambda: host.replicas[world.group].leader is None)
    assert world.poll(at=lonely).result.status is EventsStatus.ELSEWHERE


def test_a_follower_whose_disk_hangs_redirects_calls(world: WatchWorld) -> None:
    hung, here = world.follower, world.revision()
    world.members[hung].worker.is_holding = True
    world.put(b"never applied there")
    world.tick(STUCK_TICKS + 1)
    redirected = world.poll(here, at=hung).result
    assert (redirected.status, redirected.leader) == (EventsStatus.ELSEWHERE, world.leader)


def test_a_call_is_redirected_when_the_replica_is_removed(world: WatchWorld) -> None:
    me = world.follower
    call = world.poll(at=me)
    host = world.members[me].host
    host.remove_replica(host.replicas[world.group])
    assert call.result.status is EventsStatus.ELSEWHERE
    assert world.poll(0, at=me).result.status is EventsStatus.ELSEWHERE


def test_a_call_is_redirected_when_the_node_stops(world: WatchWorld) -> None:
    me = world.leader
    call = world.poll()
    world.members[me].host.stop()
    assert call.result.status is EventsStatus.ELSEWHERE
    assert world.poll(0, at=me).result.status is EventsStatus.ELSEWHERE


def test_a_call_for_trimmed_history_gets_the_status_gone(world: WatchWorld) -> None:
    here = world.revision()
    world.put(b"a")
    world.set_retention(RetentionCommand(is_enabled=True))
    world.set_retention(RetentionCommand(is_enabled=True, trim_through=world.revision()))
    call = world.poll(here)
    assert call.result.status is EventsStatus.GONE
    assert call.result.since == world.revision() > here


def test_a_parked_call_continues_after_a_snapshot_is_installed() -> None:
    world = WatchWorld(segment_bytes=1 << 10, compaction=CompactionPolicy(0, 1, 5))
    behind = world.follower
    world.isolate(behind)
    for _ in range(50):
        world.put(b"not wanted")
    world.put(b"wanted")
    world.tick(40)
    world.heal()
    replica = world.members[behind].host.replicas[world.group]
    assert replica.state is not None
    old = replica.state.generation
    world.until(lambda: replica.leader is not None)
    call = world.poll(0, (b"w", None), at=behind)
    assert not call.has_response
    world.until(lambda: call.has_response)
    assert call.keys == [b"wanted"]
    assert replica.state.generation > old, "the replica got a snapshot, not log entries"
