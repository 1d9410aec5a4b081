"""Progress: its state transitions, and an in-flight window that neither overflows nor leaks."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.cluster.raft.progress import Progress, ProgressState

PROBE, REPLICATE, SNAPSHOT = ProgressState
NOW = 5


def progress(next_index: int = 11, *, messages: int = 3, size: int = 100) -> Progress:
    return Progress(next_index=next_index, last_contact_at=0, messages_max=messages, bytes_max=size)


def replicating(match: int = 10, *, messages: int = 3, size: int = 100) -> Progress:
    peer = progress(match + 1, messages=messages, size=size)
    peer.on_sent(0, 0, NOW)
    assert peer.on_accepted(match)
    return peer


def window(peer: Progress) -> tuple[int, int]:
    return peer.inflight_messages, peer.inflight_bytes


def test_a_probe_is_not_repeated_until_the_follower_responds() -> None:
    peer = progress()
    assert peer.sendable_bytes() == 100
    peer.on_sent(2, 20, NOW)
    assert (peer.next, peer.sendable_bytes(), window(peer)) == (11, 0, (0, 0))
    assert not peer.needs_append(12)
    peer.on_heartbeat_response(12)
    assert peer.needs_append(12)
    assert peer.sendable_bytes() == 100


def test_an_accepted_probe_starts_replication_after_the_accepted_index() -> None:
    peer = progress()
    peer.on_sent(2, 20, NOW)
    assert peer.on_accepted(12)
    assert (peer.state, peer.match, peer.next, peer.is_request_due) == (REPLICATE, 12, 13, False)


def test_next_runs_ahead_of_match_while_replicating() -> None:
    peer = replicating(10)
    peer.on_sent(2, 30, NOW)
    peer.on_sent(1, 30, NOW)
    assert (peer.match, peer.next, window(peer)) == (10, 14, (2, 60))
    assert peer.on_accepted(12)
    assert (peer.match, peer.next, window(peer)) == (12, 14, (1, 30))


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
    peer = replicating()
    for size in sizes:
        peer.on_sent(1, size, NOW)
    assert peer.sendable_bytes() == room
    assert (peer.sendable_bytes() > 0 and peer.fits(10)) is fits_10
    assert peer.needs_append(99) is (room > 0)


def test_a_request_larger_than_the_window_is_sent_only_when_the_window_is_empty() -> None:
    peer = replicating()
    assert peer.fits(500)
    peer.on_sent(1, 1, NOW)
    assert not peer.fits(500)


def test_one_acknowledgement_frees_all_requests_below_it() -> None:
    peer = replicating(10)
    for _ in range(3):
        peer.on_sent(2, 5, NOW)
    peer.on_accepted(16)
    assert window(peer) == (0, 0)


@pytest.mark.parametrize("late", [0, 5, 9])
def test_match_never_moves_back(late: int) -> None:
    peer = replicating(10)
    assert not peer.on_accepted(late)
    assert (peer.state, peer.match, peer.next) == (REPLICATE, 10, 11)


def test_a_duplicate_acknowledgement_changes_nothing() -> None:
    peer = replicating(10)
    peer.on_sent(2, 5, NOW)
    assert not peer.on_accepted(10)
    assert (peer.match, peer.next, window(peer)) == (10, 13, (1, 5))


def test_a_late_acceptance_does_not_end_a_probe_below_it() -> None:
    peer = replicating(10)
    peer.on_sent(5, 5, NOW)
    assert peer.on_rejected(15, 12)
    assert not peer.on_accepted(9)
    assert (peer.state, peer.next) == (PROBE, 13)


@pytest.mark.parametrize(
    ("rejected", "could_match", "next_index"),
    [
        (15, 12, 13),  # the hint is used
        (15, 3, 11),  # but never below match
        (15, 40, 15),  # and never above what was rejected
    ],
)
def test_a_rejection_goes_back_to_probing(rejected: int, could_match: int, next_index: int) -> None:
    peer = replicating(10)
    peer.on_sent(5, 50, NOW)
    assert peer.on_rejected(rejected, could_match)
    assert (peer.state, peer.match, peer.next) == (PROBE, 10, next_index)
    assert peer.is_request_due
    assert window(peer) == (0, 0)


@pytest.mark.parametrize("index", [0, 9, 10])
def test_a_rejection_at_or_below_match_is_ignored_as_stale(index: int) -> None:
    peer = replicating(10)
    peer.on_sent(5, 50, NOW)
    assert not peer.on_rejected(index, 0)
    assert (peer.state, peer.next, window(peer)) == (REPLICATE, 16, (1, 50))


@pytest.mark.parametrize("index", [9, 11])
def test_a_rejection_of_another_probe_is_ignored_as_stale(index: int) -> None:
    peer = progress(11)
    peer.on_sent(0, 0, NOW)
    assert not peer.on_rejected(index, 0)
    assert (peer.next, peer.is_request_due) == (11, False)


def test_a_heartbeat_response_of_a_lagging_follower_triggers_an_append() -> None:
    peer = replicating(10)
    peer.on_heartbeat_response(10)
    assert not peer.needs_append(10)
    peer.on_sent(2, 5, NOW)
    peer.on_heartbeat_response(12)
    assert peer.is_request_due
    peer.on_sent(0, 0, NOW)
    assert (peer.is_request_due, peer.next, window(peer)) == (False, 13, (1, 5))


def test_a_heartbeat_response_triggers_no_append_while_acknowledgements_advance() -> None:
    peer = replicating(10)
    peer.on_sent(2, 5, NOW)
    peer.on_sent(2, 5, NOW)
    for acknowledged in (12, 14):
        peer.on_accepted(acknowledged)
        peer.on_heartbeat_response(16)
        assert not peer.is_request_due
    peer.on_heartbeat_response(16)
    assert peer.is_request_due


def test_sending_ticks_counts_each_tick_with_requests_once() -> None:
    peer = progress()
    for now in (5, 5, 6, 6, 6, 8):
        peer.on_sent(0, 0, now)
    assert peer.sending_ticks == 3


def test_an_acknowledgement_beyond_next_moves_next() -> None:
    """What was sent before a rejection may yet arrive and be accepted."""
    peer = replicating(10)
    peer.on_sent(5, 5, NOW)
    peer.on_rejected(14, 10)
    peer.on_sent(1, 1, NOW)
    peer.on_accepted(11)
    assert peer.next == 12
    assert peer.on_accepted(15)
    assert (peer.match, peer.next) == (15, 16)


# A snapshot in flight


def snapshotting(match: int = 10, index: int = 50) -> Progress:
    peer = replicating(match)
    peer.on_sent(2, 30, NOW)
    peer.on_snapshot_sent(index, now=7)
    return peer


def test_no_entries_are_sent_while_a_snapshot_is_in_flight() -> None:
    peer = snapshotting()
    assert (peer.state, peer.match, peer.next) == (SNAPSHOT, 10, 51)
    assert (peer.snapshot_index, peer.snapshot_at) == (50, 7)
    assert (window(peer), peer.sendable_bytes(), peer.needs_append(99)) == ((0, 0), 0, False)


def test_a_heartbeat_response_during_a_snapshot_triggers_only_an_empty_probe() -> None:
    peer = snapshotting()
    peer.on_heartbeat_response(99)
    assert (peer.needs_append(99), peer.sendable_bytes()) == (True, 0)
    peer.on_sent(0, 0, NOW)
    assert (peer.state, peer.next, peer.needs_append(99)) == (SNAPSHOT, 51, False)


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
    peer = snapshotting()
    assert peer.on_accepted(accepted) is moved
    assert (peer.state, peer.match, peer.next) == (state, match, next_index)
    assert peer.snapshot_index == (50 if state is SNAPSHOT else 0)


@pytest.mark.parametrize("index", [0, 10, 12, 50, 60])
def test_a_rejection_does_not_end_the_snapshot_state(index: int) -> None:
    peer = snapshotting()
    assert not peer.on_rejected(index, 0)
    assert (peer.state, peer.next, peer.is_request_due) == (SNAPSHOT, 51, False)


def test_after_a_failed_snapshot_nothing_is_sent_until_the_follower_responds() -> None:
    peer = snapshotting()
    peer.on_snapshot_failed()
    assert (peer.state, peer.next, peer.snapshot_index) == (PROBE, 11, 0)
    assert not peer.needs_append(99)
    peer.on_heartbeat_response(99)
    assert peer.needs_append(99)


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
    peer = progress(5)
    sent = 4
    for action, one, two in actions:
        before = peer.match
        if action == "send" and peer.sendable_bytes() > 0 and peer.fits(two):
            peer.on_sent(one, two, NOW)
            sent = max(sent, peer.next - 1)
        elif action == "accept":
            peer.on_accepted(min(one, sent))
        elif action == "reject":
            peer.on_rejected(one, two)
        elif action == "snapshot" and one > peer.match:
            peer.on_snapshot_sent(one, now=0)
            sent = max(sent, one)
        elif action == "fail" and peer.state is SNAPSHOT:
            peer.on_snapshot_failed()
        elif action == "heartbeat":
            peer.on_heartbeat_response(sent)
        assert before <= peer.match < peer.next
        assert (peer.state is SNAPSHOT) == (peer.snapshot_index > 0)
        assert peer.state is not SNAPSHOT or peer.match < peer.snapshot_index < peer.next
        messages, size = window(peer)
        assert messages <= 3
        assert size <= 100 or messages == 1
        assert (messages == 0) <= (size == 0)
    peer.on_accepted(max(sent, peer.match))
    assert window(peer) == (0, 0)
