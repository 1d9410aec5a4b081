"""Very many parked calls: what events, idle time, leader changes and returning callers cost."""

import sys
from collections.abc import Callable
from random import Random
from types import FrameType
from typing import Any

import pytest

from kvstore.codec.scan import prefix_end
from kvstore.codec.watch.history import RetentionCommand
from kvstore.server.replica.watch import feeds, recent_changes
from kvstore.server.replica.watch.events_call import EventsStatus
from kvstore.server.replica.watch.feeds import (
    REDIRECTS_PER_TICK,
    RESPONSES_PER_TURN,
    PartitionFeeds,
)
from kvstore.server.replica.watch.history import PREVIOUS_MS, HistoryLimits
from kvstore.system.machine import COMPILED, installed_build
from tests.replica.watched import RecordedPoll, WatchWorld

LONG_WAIT_TICKS = 100_000


@pytest.fixture
def world() -> WatchWorld:
    return WatchWorld()


def prefix(number: int) -> bytes:
    return b"%05d/" % number


def watch(
    world: WatchWorld, number: int, after: int | None = None, ticks: int = LONG_WAIT_TICKS
) -> RecordedPoll:
    """Calls the leader for the keys with the prefix of `number`."""
    return world.poll(after, (prefix(number), prefix_end(prefix(number))), wait_ticks=ticks)


def feeds_of_leader(world: WatchWorld) -> PartitionFeeds:
    return world.members[world.leader].host.parts.feeds


def answered(calls: list[RecordedPoll]) -> int:
    return sum(call.has_response for call in calls)


def lines_run(action: Callable[[], object]) -> int:
    """Returns how many lines of the code for watches `action` runs."""
    if installed_build() == COMPILED:
        pytest.skip("compiled code cannot be traced")
    lines = 0

    def count(frame: FrameType, event: str, _argument: object) -> Any:
        nonlocal lines
        lines += event == "line"
        return count if "/watch/" in frame.f_code.co_filename.rpartition("kvstore")[2] else None

    before = sys.gettrace()
    sys.settrace(count)
    try:
        action()
    finally:
        sys.settrace(before)
    return lines


# --- costs


def cost_beside(idle: int, action: Callable[[WatchWorld], object]) -> int:
    world = WatchWorld()
    calls = [watch(world, number) for number in range(idle)]
    lines = lines_run(lambda: action(world))
    assert answered(calls) <= 1
    return lines


def put_one(world: WatchWorld) -> None:
    world.put(prefix(0) + b"key")
    world.run()


def trim(world: WatchWorld) -> None:
    world.put(b"unwanted")
    world.set_retention(RetentionCommand(is_enabled=True))
    world.set_retention(RetentionCommand(is_enabled=True, trim_through=world.revision()))


@pytest.mark.parametrize(
    "action",
    [put_one, trim, lambda world: world.tick(40), lambda world: watch(world, 99_999)],
    ids=["an event", "a truncation", "time", "a new call"],
)
def test_idle_calls_add_nothing_to_the_cost_of_other_work(
    action: Callable[[WatchWorld], object],
) -> None:
    assert cost_beside(1000, action) == cost_beside(10, action)


def test_callers_that_return_together_do_not_each_read_what_they_missed() -> None:
    def cost_after(events: int) -> int:
        world = WatchWorld()
        before = world.revision()
        world.put(*[b"unwanted/%d" % number for number in range(events)])
        for number in range(recent_changes.DEMAND_PER_REVISION):
            watch(world, number, before)
        return lines_run(lambda: [watch(world, number, before) for number in range(100)])

    assert cost_after(1000) == cost_after(10)


# --- bursts


def test_calls_that_time_out_together_return_over_several_turns(world: WatchWorld) -> None:
    calls = [watch(world, number, ticks=1) for number in range(3 * RESPONSES_PER_TURN)]
    feeds_of_leader(world).tick()
    assert answered(calls) == RESPONSES_PER_TURN
    world.run()
    assert answered(calls) == len(calls)


def test_calls_learn_of_a_new_leader_a_few_per_tick_and_get_events_meanwhile(
    world: WatchWorld,
) -> None:
    calls = [watch(world, number) for number in range(20 * REDIRECTS_PER_TICK)]
    after = world.follower
    world.members[world.leader].host.transfer_leadership(world.group, after)
    world.until(lambda: world.leader_of(world.group) == after)
    world.put(prefix(len(calls) - 1) + b"key")
    world.until(lambda: calls[-1].has_response)
    assert calls[-1].keys == [prefix(len(calls) - 1) + b"key"]
    assert answered(calls) < len(calls) / 2
    while (before := answered(calls)) < len(calls):
        world.tick()
        assert 0 < answered(calls) - before <= REDIRECTS_PER_TICK


def test_a_leaderless_replica_redirects_new_calls_while_older_ones_are_still_parked(
    world: WatchWorld,
) -> None:
    lonely = world.leader
    calls = [watch(world, number) for number in range(10 * REDIRECTS_PER_TICK)]
    world.isolate(lonely)
    world.until(lambda: answered(calls) > 0)
    for _ in range(2):
        assert world.poll(at=lonely).result.status is EventsStatus.ELSEWHERE


def test_calls_of_a_closed_replica_get_no_progress_from_its_successor(world: WatchWorld) -> None:
    calls = [watch(world, number) for number in range(2 * RESPONSES_PER_TURN)]
    feeds_of_leader(world).drop(world.group)
    assert answered(calls) == RESPONSES_PER_TURN
    later = watch(world, 0)
    world.run()
    assert {call.result.status for call in calls} == {EventsStatus.ELSEWHERE}
    assert not later.has_response


# --- the suggested wait


def crowded(world: WatchWorld, calls: int) -> PartitionFeeds:
    for number in range(calls):
        watch(world, number)
    world.tick()
    return feeds_of_leader(world)


@pytest.mark.parametrize(("calls", "wait_ms"), [(500, 0), (1000, 8000), (7000, 50_000)])
def test_the_suggested_wait_grows_with_the_calls(
    world: WatchWorld, calls: int, wait_ms: int
) -> None:
    assert crowded(world, calls).suggested_wait_ms(previous=False) == wait_ms


def test_the_suggested_wait_decays_slowly_after_the_calls_are_gone(world: WatchWorld) -> None:
    node = crowded(world, 1000)
    node.drop(world.group)
    world.tick(2)
    assert len(node) == 0
    assert node.suggested_wait_ms(previous=False) > 0
    for _ in range(200):
        node.tick()
    assert node.suggested_wait_ms(previous=False) == 0


@pytest.fixture
def one_is_a_crowd(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feeds, "MANY_CALLS_MIN", 1)
    monkeypatch.setattr(feeds, "WAIT_MS_PER_CALL", 60_000)


@pytest.mark.usefixtures("one_is_a_crowd")
def test_the_suggested_wait_is_well_within_the_history_retention() -> None:
    node = crowded(WatchWorld(history=HistoryLimits(age_ms=20_000)), 1)
    assert node.suggested_wait_ms(previous=False) == 5000
    node = crowded(WatchWorld(), 1)
    assert node.suggested_wait_ms(previous=True) == PREVIOUS_MS // 4


@pytest.mark.usefixtures("one_is_a_crowd")
def test_a_history_that_is_trimmed_early_shortens_the_suggested_wait(world: WatchWorld) -> None:
    node = crowded(world, 1)
    trim(world)
    world.tick(10)
    assert node.suggested_wait_ms(previous=False) == 0


# --- memory


def test_copies_of_a_large_entry_are_bounded_and_every_call_still_gets_its_events(
    world: WatchWorld,
) -> None:
    node = feeds_of_leader(world)
    node.limit_memory(8 * 5000)
    keys = [prefix(number) for number in range(100)]
    calls = {start: world.poll(None, (start, None)) for start in keys[1:]}
    world.put(*keys)
    world.until(lambda: answered(list(calls.values())) == len(calls))
    sizes = [sum(map(len, call.result.events)) for call in calls.values()]
    assert 5000 <= sum(sizes) <= 5000 + max(sizes)
    assert node.copies.used_bytes == 0
    for start, call in calls.items():
        rest = world.poll(call.result.through, (start, None), wait_ticks=0)
        assert call.keys + rest.keys == keys[keys.index(start) :]


def test_the_index_of_recent_changes_stays_within_its_memory(world: WatchWorld) -> None:
    node = feeds_of_leader(world)
    node.limit_memory(10_000)
    for number in range(30):
        before = world.revision()
        world.put(*[b"%064d" % (5 * number + each) for each in range(5)])
        for watcher in range(10):
            watch(world, 10_000 + watcher, before, ticks=0)
        changes = node.recent._indexes[world.group].changes
        parts = [part for change in changes for part in (change, *change)]
        assert 0 < sum(map(sys.getsizeof, [changes, *parts])) <= 10_000


# --- the index of recent changes


@pytest.mark.parametrize("revisions", [16, 1000])
def test_with_the_index_calls_get_exactly_their_events(
    world: WatchWorld, monkeypatch: pytest.MonkeyPatch, revisions: int
) -> None:
    monkeypatch.setattr(recent_changes, "REVISIONS", revisions)
    random, most = Random(1), 0
    written: list[bytes] = []
    stems = (b"a", b"b", b"c" * recent_changes.KEY_BYTES_MAX)

    def key() -> bytes:
        return random.choice(stems) + bytes(random.choices(b"xyz", k=random.randrange(3)))

    for _ in range(40):
        keys = [key() for _ in range(random.randint(1, 4))]
        world.put(*keys)
        written += keys
        for _ in range(20):
            first, second = sorted((key(), key()))
            ranges = [(first, first + b"\0"), (second + b"\0", second + b"y")]
            after = random.randint(max(0, len(written) - 30), len(written))
            call = world.poll(after, *ranges, wait_ticks=0)
            wanted = [each for each in written[after:] if any(a <= each < b for a, b in ranges)]
            assert (call.keys, call.result.through) == (wanted, len(written))
        most = max(most, len(feeds_of_leader(world).recent))
    assert 0 < most <= revisions + 4


def test_the_index_does_not_hide_that_the_history_was_trimmed(world: WatchWorld) -> None:
    before = world.revision()
    world.put(b"unwanted")
    for number in range(10):
        watch(world, number, before, ticks=0)
    trim(world)
    assert watch(world, 0, before, ticks=0).result.status is EventsStatus.GONE


def test_one_caller_builds_no_index_and_an_unused_index_is_discarded(world: WatchWorld) -> None:
    node = feeds_of_leader(world)
    for _ in range(10):
        before = world.revision()
        world.put(b"unwanted")
        watch(world, 0, before, ticks=0)
    assert len(node.recent) == 0
    for number in range(10):
        watch(world, number, 0, ticks=0)
    assert len(node.recent) == 10
    for _ in range(2 * recent_changes.UNUSED_TICKS):
        node.tick()
    assert len(node.recent) == 0
