"""Progress against a twin that remembers every request, with a follower behind a bad network.

The follower's log agrees with the leader's up to some index and has other entries beyond. Requests
and responses are lost, duplicated and reordered.
"""

from __future__ import annotations

from dataclasses import dataclass

from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
)

from kvstore.cluster.raft.progress import Progress, ProgressState
from tests.raft.twins import INCARNATIONS

MESSAGES_MAX = 3
BYTES_MAX = 100


@dataclass(frozen=True)
class Request:
    """An append of the entries after `prev`, or a snapshot up to `prev`."""

    prev: int
    count: int = 0
    size: int = 0
    is_snapshot: bool = False

    @property
    def last(self) -> int:
        return self.prev + self.count


@dataclass(frozen=True)
class Answer:
    index: int
    accepted: bool
    could_match: int = 0


class ProgressTwin(RuleBasedStateMachine):
    """A leader's view of one follower, and the truth."""

    @initialize(
        leader=st.integers(1, 12),
        first=st.integers(1, 13),
        same=st.integers(0, 12),
        other=st.integers(0, 5),
    )
    def begin(self, leader: int, first: int, same: int, other: int) -> None:
        self.last = leader
        self.same = min(same, leader)
        """Up to here the follower's log is the leader's, and persisted."""
        self.length = self.same + other
        self.progress = Progress(
            next_index=leader + 1, last_contact_at=0, messages_max=MESSAGES_MAX, bytes_max=BYTES_MAX
        )
        self.requests: list[Request] = []
        self.answers: list[Answer] = []
        self.under_way: list[Request] = []
        """The appends in flight: sent while replicating, not yet acknowledged or abandoned."""
        self.match = 0
        self.first = min(first, leader + 1)
        """The first index of the leader's log. Earlier entries were compacted."""
        self.snapshot = 0
        """The index of the snapshot in flight, or 0."""
        self.now = 0

    # The leader

    @rule(count=st.integers(1, 3))
    def append(self, count: int) -> None:
        self.last += count

    @rule(count=st.integers(1, 3))
    def compact(self, count: int) -> None:
        self.first = min(self.first + count, self.last + 1)

    @rule(count=st.integers(1, 4), size=st.sampled_from([0, 30, 60, 130]))
    def send(self, count: int, size: int) -> None:
        self._send(count, size)

    def _send(self, count: int, size: int) -> bool:
        """Sends what the window allows, or an empty append if one is due, as a leader does."""
        made = self.progress
        if made.next < self.first:
            return self._send_snapshot()
        prev = made.next - 1
        count = min(count, self.last - prev)
        if count == 0 or made.sendable_bytes() <= 0 or not made.fits(size):
            if not made.is_request_due:
                return False
            count = size = 0
        replicating = made.state is ProgressState.REPLICATE
        made.on_sent(count, size, self.now)
        request = Request(prev, count, size)
        self.requests.append(request)
        if count and replicating:
            self.under_way.append(request)
        assert not made.is_request_due
        return True

    def _send_snapshot(self) -> bool:
        made = self.progress
        if made.state is ProgressState.SNAPSHOT or not made.needs_append(self.last):
            return False
        self.now += 1
        made.on_snapshot_sent(self.last, self.now)
        assert made.snapshot_at == self.now
        self.snapshot = self.last
        self.under_way = []
        self.requests.append(Request(self.last, is_snapshot=True))
        return True

    @precondition(lambda self: self.snapshot)
    @rule()
    def report_failed(self) -> None:
        """Reports the snapshot as failed, although it may still arrive."""
        self.progress.on_snapshot_failed()
        self.snapshot = 0
        assert self.progress.state is ProgressState.PROBE
        assert not self.progress.needs_append(self.last), "only when the follower responds"

    # The network

    @precondition(lambda self: self.requests)
    @rule(at=st.integers(0, 20), again=st.booleans())
    def deliver_request(self, at: int, again: bool) -> None:
        request = self.requests[at % len(self.requests)]
        if not again:
            self.requests.remove(request)
        if request.is_snapshot:
            if request.prev > self.same:
                self.same = self.length = request.prev
            self.answers.append(Answer(request.prev, True))
            return
        if request.prev > self.same:
            could_match = max(self.same, min(request.prev - 1, self.length))
            self.answers.append(Answer(request.prev, False, could_match))
            return
        if request.last > self.same:
            self.same = self.length = request.last
        self.answers.append(Answer(request.last, True))

    @precondition(lambda self: self.answers)
    @rule(at=st.integers(0, 20), again=st.booleans())
    def deliver_answer(self, at: int, again: bool) -> None:
        answer = self.answers[at % len(self.answers)]
        if not again:
            self.answers.remove(answer)
        made = self.progress
        if answer.accepted:
            moved = made.on_accepted(answer.index)
            assert moved is (answer.index > self.match)
            self.match = max(self.match, answer.index)
            self.under_way = [r for r in self.under_way if r.last > answer.index]
            if answer.index >= self.snapshot:
                self.snapshot = 0
        else:
            # A rejection counts only for the probe in flight, or for an index above match.
            news = {
                ProgressState.PROBE: answer.index == made.next - 1,
                ProgressState.REPLICATE: answer.index > self.match,
                ProgressState.SNAPSHOT: False,
            }[made.state]
            assert made.on_rejected(answer.index, answer.could_match) is news
            if news:
                assert made.state is ProgressState.PROBE
                self.under_way = []

    @rule(requests=st.integers(0, 3), answers=st.integers(0, 3))
    def lose(self, requests: int, answers: int) -> None:
        """Drops the newest requests and responses."""
        del self.requests[len(self.requests) - requests :]
        del self.answers[len(self.answers) - answers :]

    @rule(
        counts=st.lists(st.integers(1, 4), min_size=1, max_size=4),
        size=st.integers(0, 60),
        ends=st.sampled_from(["sent", "received", "answered"]),
    )
    def replace_members(self, counts: list[int], size: int, ends: str) -> None:
        """Exchanges some requests and responses in order, as is usual, or stops halfway."""
        self.heartbeat()
        sent = sum([self._send(count, size) for count in counts])
        if ends == "sent":
            return
        before = len(self.answers)
        for _ in range(sent):
            self.deliver_request(len(self.requests) - sent, again=False)
            sent -= 1
        while ends == "answered" and len(self.answers) > before:
            self.deliver_answer(before, again=False)

    @rule()
    def heartbeat(self) -> None:
        self.progress.on_heartbeat_response(self.last)

    def teardown(self) -> None:
        """Heals the network and checks that the follower catches up, with nothing in flight."""
        self.requests.clear()
        self.answers.clear()
        if self.snapshot:  # it was lost, and the leader waits no longer
            self.report_failed()
        for _ in range(self.last + 3):
            self.heartbeat()
            while self.progress.needs_append(self.last) and self._send(4, 10):
                pass
            while self.requests:
                self.deliver_request(0, again=False)
            while self.answers:
                self.deliver_answer(0, again=False)
            if self.progress.match == self.last:
                break
        assert self.progress.match == self.same == self.last
        assert self.under_way == []
        assert not self.progress.needs_append(self.last)

    # Invariants

    @invariant()
    def the_window_holds_what_is_under_way(self) -> None:
        made = self.progress
        assert made.inflight_messages == len(self.under_way) <= MESSAGES_MAX
        size = sum(request.size for request in self.under_way)
        assert made.inflight_bytes == size
        assert size <= BYTES_MAX or len(self.under_way) == 1

    @invariant()
    def one_snapshot_is_under_way_and_then_nothing_else(self) -> None:
        made = self.progress
        assert (made.state is ProgressState.SNAPSHOT) is bool(self.snapshot)
        assert made.snapshot_index == self.snapshot
        assert not (self.snapshot and self.under_way)

    @invariant()
    def nothing_is_believed_that_is_not_so(self) -> None:
        made = self.progress
        assert made.match == self.match <= self.same
        assert made.match < made.next <= self.last + 1


ProgressTwin.TestCase.settings = INCARNATIONS
TestProgressTwin = ProgressTwin.TestCase
