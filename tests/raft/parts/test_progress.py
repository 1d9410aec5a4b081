"""Progress: its state transitions, and an in-flight window that neither overflows nor leaks."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.cluster.raft.progress import Progress, ProgressState

PROBE, REPLICATE, SNAPSHOT = ProgressState
NOW = 5


def progress(next_index: int = 11, *, messages: int = 3, size: int = 100) -> Progress:
    return Progress(next_index=next_index, last_contact_at=0, messages_max=messages, bytes_max=size)


def replicating(match: int = 10, *, messages: int = 3, size: int = 100) -> Progress:
    made = progress(match + 1, messages=messages, size=size)
    made.on_sent(0, 0, NOW)
    assert made.on_accepted(match)
    return made


def window(made: Progress) -> tuple[int, int]:
    return made.inflight_messages, made.inflight_bytes


def test_a_probe_is_not_repeated_until_the_follower_responds() -> None:
    made = progress()
    assert made.sendable_bytes() == 100
    made.on_sent(2, 20, NOW)
    assert (made.next, made.sendable_bytes(), window(made)) == (11, 0, (0, 0))
    assert not made.needs_append(12)
    made.on_heartbeat_response(12)
    assert made.needs_append(12)
    assert made.sendable_bytes() == 100


def test_an_accepted_probe_starts_replication_after_the_accepted_index() -> None:
    made = progress()
    made.on_sent(2, 20, NOW)
    assert made.on_accepted(12)
    assert (made.state, made.match, made.next, made.is_request_due) == (REPLICATE, 12, 13, False)


def test_next_runs_ahead_of_match_while_replicating() -> None:
    made = replicating(10)
    made.on_sent(2, 30, NOW)
    made.on_sent(1, 30, NOW)
    assert (made.match, made.next, window(made)) == (10, 14, (2, 60))
    assert made.on_accepted(12)
    assert (made.match, made.next, window(made)) == (12, 14, (1, 30))


@pytest.mark.parametrize(
    ("sizes", "room", "fits_10"),
    [
        ([], 100, True),
        ([50], 50, True),
        ([50, 45], 5, False),
        ([50, 50], 0, False),
        ([1, 1, 1], 0, False),
        ([500], -400, False),
    ],
)
def test_the_window_is_bounded_by_messages_and_by_bytes(
    sizes: list[int], room: int, fits_10: bool
) -> None:
    made = replicating()
    for size in sizes:
        made.on_sent(1, size, NOW)
    assert made.sendable_bytes() == room
    assert (made.sendable_bytes() > 0 and made.fits(10)) is fits_10
    assert made.needs_append(99) is (room > 0)


def test_a_request_larger_than_the_window_is_sent_only_when_the_window_is_empty() -> None:
    made = replicating()
    assert made.fits(500)
    made.on_sent(1, 1, NOW)
    assert not made.fits(500)


def test_one_acknowledgement_frees_all_requests_below_it() -> None:
    made = replicating(10)
    for _ in range(3):
        made.on_sent(2, 5, NOW)
    made.on_accepted(16)
    assert window(made) == (0, 0)


@pytest.mark.parametrize("late", [0, 5, 9])
def test_match_never_moves_back(late: int) -> None:
    made = replicating(10)
    assert not made.on_accepted(late)
    assert (made.state, made.match, made.next) == (REPLICATE, 10, 11)


def test_a_duplicate_acknowledgement_changes_nothing() -> None:
    made = replicating(10)
    made.on_sent(2, 5, NOW)
    assert not made.on_accepted(10)
    assert (made.match, made.next, window(made)) == (10, 13, (1, 5))


def test_a_late_acceptance_does_not_end_a_probe_below_it() -> None:
    made = replicating(10)
    made.on_sent(5, 5, NOW)
    assert made.on_rejected(15, 12)
    assert not made.on_accepted(9)
    assert (made.state, made.next) == (PROBE, 13)


@pytest.mark.parametrize(
    ("rejected", "could_match", "next_index"),
    [
        (15, 12, 13),  # the hint is used
        (15, 3, 11),  # but never below match
        (15, 40, 15),  # and never above what was rejected
    ],
)
def test_a_rejection_goes_back_to_probing(rejected: int, could_match: int, next_index: int) -> None:
    made = replicating(10)
    made.on_sent(5, 50, NOW)
    assert made.on_rejected(rejected, could_match)
    assert (made.state, made.match, made.next) == (PROBE, 10, next_index)
    assert made.is_request_due
    assert window(made) == (0, 0)


@pytest.mark.parametrize("index", [0, 9, 10])
def test_a_rejection_at_or_below_match_is_ignored_as_stale(index: int) -> None:
    made = replicating(10)
    made.on_sent(5, 50, NOW)
    assert not made.on_rejected(index, 0)
    assert (made.state, made.next, window(made)) == (REPLICATE, 16, (1, 50))


@pytest.mark.parametrize("index", [9, 11])
def test_a_rejection_of_another_probe_is_ignored_as_stale(index: int) -> None:
    made = progress(11)
    made.on_sent(0, 0, NOW)
    assert not made.on_rejected(index, 0)
    assert (made.next, made.is_request_due) == (11, False)


def test_a_heartbeat_response_of_a_lagging_follower_triggers_an_append() -> None:
    made = replicating(10)
    made.on_heartbeat_response(10)
    assert not made.needs_append(10)
    made.on_sent(2, 5, NOW)
    made.on_heartbeat_response(12)
    assert made.is_request_due
    made.on_sent(0, 0, NOW)
    assert (made.is_request_due, made.next, window(made)) == (False, 13, (1, 5))


def test_a_heartbeat_response_triggers_no_append_while_acknowledgements_advance() -> None:
    made = replicating(10)
    made.on_sent(2, 5, NOW)
    made.on_sent(2, 5, NOW)
    for acknowledged in (12, 14):
        made.on_accepted(acknowledged)
        made.on_heartbeat_response(16)
        assert not made.is_request_due
    made.on_heartbeat_response(16)
    assert made.is_request_due


def test_sending_ticks_counts_each_tick_with_requests_once() -> None:
    made = progress()
    for now in (5, 5, 6, 6, 6, 8):
        made.on_sent(0, 0, now)
    assert made.sending_ticks == 3


def test_an_acknowledgement_beyond_next_moves_next() -> None:
    """What was sent before a rejection may yet arrive and be accepted."""
    made = replicating(10)
    made.on_sent(5, 5, NOW)
    made.on_rejected(14, 10)
    made.on_sent(1, 1, NOW)
    made.on_accepted(11)
    assert made.next == 12
    assert made.on_accepted(15)
    assert (made.match, made.next) == (15, 16)


# A snapshot in flight


def snapshotting(match: int = 10, index: int = 50) -> Progress:
    made = replicating(match)
    made.on_sent(2, 30, NOW)
    made.on_snapshot_sent(index, now=7)
    return made


def test_no_entries_are_sent_while_a_snapshot_is_in_flight() -> None:
    made = snapshotting()
    assert (made.state, made.match, made.next) == (SNAPSHOT, 10, 51)
    assert (made.snapshot_index, made.snapshot_at) == (50, 7)
    assert (window(made), made.sendable_bytes(), made.needs_append(99)) == ((0, 0), 0, False)


def test_a_heartbeat_response_during_a_snapshot_triggers_only_an_empty_probe() -> None:
    made = snapshotting()
    made.on_heartbeat_response(99)
    assert (made.needs_append(99), made.sendable_bytes()) == (True, 0)
    made.on_sent(0, 0, NOW)
    assert (made.state, made.next, made.needs_append(99)) == (SNAPSHOT, 51, False)


@pytest.mark.parametrize(
    ("accepted", "state", "match", "next_index", "moved"),
    [
        (5, SNAPSHOT, 10, 51, False),  # late
        (12, SNAPSHOT, 12, 51, True),  # what was sent before the snapshot
        (49, SNAPSHOT, 49, 51, True),
        (50, REPLICATE, 50, 51, True),
        (60, REPLICATE, 60, 61, True),  # a newer snapshot was sent
    ],
)
def test_only_an_acknowledgement_of_the_snapshot_ends_the_snapshot_state(
    accepted: int, state: ProgressState, match: int, next_index: int, moved: bool
) -> None:
    made = snapshotting()
    assert made.on_accepted(accepted) is moved
    assert (made.state, made.match, made.next) == (state, match, next_index)
    assert made.snapshot_index == (50 if state is SNAPSHOT else 0)


@pytest.mark.parametrize("index", [0, 10, 12, 50, 60])
def test_a_rejection_does_not_end_the_snapshot_state(index: int) -> None:
    made = snapshotting()
    assert not made.on_rejected(index, 0)
    assert (made.state, made.next, made.is_request_due) == (SNAPSHOT, 51, False)


def test_after_a_failed_snapshot_nothing_is_sent_until_the_follower_responds() -> None:
    made = snapshotting()
    made.on_snapshot_failed()
    assert (made.state, made.next, made.snapshot_index) == (PROBE, 11, 0)
    assert not made.needs_append(99)
    made.on_heartbeat_response(99)
    assert made.needs_append(99)


ACTIONS = st.one_of(
    st.tuples(st.just("snapshot"), st.integers(1, 40), st.just(0)),
    st.tuples(st.just("fail"), st.just(0), st.just(0)),
    st.tuples(st.just("send"), st.integers(1, 4), st.integers(0, 60)),
    st.tuples(st.just("accept"), st.integers(0, 40), st.just(0)),
    st.tuples(st.just("reject"), st.integers(0, 40), st.integers(0, 40)),
    st.tuples(st.just("heartbeat"), st.just(0), st.just(0)),
)


@given(st.lists(ACTIONS, max_size=60))
def test_the_window_stays_bounded_and_match_monotonic_under_any_events(
    actions: list[tuple[str, int, int]],
) -> None:
    made = progress(5)
    sent = 4
    for action, one, two in actions:
        before = made.match
        if action == "send" and made.sendable_bytes() > 0 and made.fits(two):
            made.on_sent(one, two, NOW)
            sent = max(sent, made.next - 1)
        elif action == "accept":
            made.on_accepted(min(one, sent))
        elif action == "reject":
            made.on_rejected(one, two)
        elif action == "snapshot" and one > made.match:
            made.on_snapshot_sent(one, now=0)
            sent = max(sent, one)
        elif action == "fail" and made.state is SNAPSHOT:
            made.on_snapshot_failed()
        elif action == "heartbeat":
            made.on_heartbeat_response(sent)
        assert before <= made.match < made.next
        assert (made.state is SNAPSHOT) == (made.snapshot_index > 0)
        assert made.state is not SNAPSHOT or made.match < made.snapshot_index < made.next
        messages, size = window(made)
        assert messages <= 3
        assert size <= 100 or messages == 1
        assert (messages == 0) <= (size == 0)
    made.on_accepted(max(sent, made.match))
    assert window(made) == (0, 0)
