"""Progress against a twin that remembers every request, with a follower behind a bad network.

The follower's log agrees with the leader's up to some index and has other entries beyond. Requests
and responses are lost, duplicated and reordered.
"""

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
from tests.cluster.raft.twins import STATEFUL_RUNS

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
class Response:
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
        self.responses: list[Response] = []
        self.in_flight: list[Request] = []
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
        progress = self.progress
        if progress.next < self.first:
            return self._send_snapshot()
        prev = progress.next - 1
        count = min(count, self.last - prev)
        if count == 0 or progress.sendable_bytes() <= 0 or not progress.fits(size):
            if not progress.is_request_due:
                return False
            count = size = 0
        replicating = progress.state is ProgressState.REPLICATE
        progress.on_sent(count, size, self.now)
        request = Request(prev, count, size)
        self.requests.append(request)
        if count and replicating:
            self.in_flight.append(request)
        assert not progress.is_request_due
        return True

    def _send_snapshot(self) -> bool:
        progress = self.progress
        if progress.state is ProgressState.SNAPSHOT or not progress.needs_append(self.last):
            return False
        self.now += 1
        progress.on_snapshot_sent(self.last, self.now)
        assert progress.snapshot_at == self.now
        self.snapshot = self.last
        self.in_flight = []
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
            self.responses.append(Response(request.prev, True))
            return
        if request.prev > self.same:
            could_match = max(self.same, min(request.prev - 1, self.length))
            self.responses.append(Response(request.prev, False, could_match))
            return
        if request.last > self.same:
            self.same = self.length = request.last
        self.responses.append(Response(request.last, True))

    @precondition(lambda self: self.responses)
    @rule(at=st.integers(0, 20), again=st.booleans())
    def deliver_response(self, at: int, again: bool) -> None:
        response = self.responses[at % len(self.responses)]
        if not again:
            self.responses.remove(response)
        progress = self.progress
        if response.accepted:
            moved = progress.on_accepted(response.index)
            assert moved is (response.index > self.match)
            self.match = max(self.match, response.index)
            self.in_flight = [r for r in self.in_flight if r.last > response.index]
            if response.index >= self.snapshot:
                self.snapshot = 0
        else:
            # A rejection counts only for the probe in flight, or for an index above match.
            is_current = {
                ProgressState.PROBE: response.index == progress.next - 1,
                ProgressState.REPLICATE: response.index > self.match,
                ProgressState.SNAPSHOT: False,
            }[progress.state]
            assert progress.on_rejected(response.index, response.could_match) is is_current
            if is_current:
                assert progress.state is ProgressState.PROBE
                self.in_flight = []

    @rule(requests=st.integers(0, 3), answers=st.integers(0, 3))
    def lose(self, requests: int, answers: int) -> None:
        """Drops the newest requests and responses."""
        del self.requests[len(self.requests) - requests :]
        del self.responses[len(self.responses) - answers :]

    @rule(
        counts=st.lists(st.integers(1, 4), min_size=1, max_size=4),
        size=st.integers(0, 60),
        ends=st.sampled_from(["sent", "received", "answered"]),
    )
    def exchange(self, counts: list[int], size: int, ends: str) -> None:
        """Exchanges some requests and responses in order, as is usual, or stops halfway."""
        self.heartbeat()
        sent = sum([self._send(count, size) for count in counts])
        if ends == "sent":
            return
        before = len(self.responses)
        for _ in range(sent):
            self.deliver_request(len(self.requests) - sent, again=False)
            sent -= 1
        while ends == "answered" and len(self.responses) > before:
            self.deliver_response(before, again=False)

    @rule()
    def heartbeat(self) -> None:
        self.progress.on_heartbeat_response(self.last)

    def teardown(self) -> None:
        """Heals the network and checks that the follower catches up, with nothing in flight."""
        self.requests.clear()
        self.responses.clear()
        if self.snapshot:  # it was lost, and the leader waits no longer
            self.report_failed()
        for _ in range(self.last + 3):
            self.heartbeat()
            while self.progress.needs_append(self.last) and self._send(4, 10):
                pass
            while self.requests:
                self.deliver_request(0, again=False)
            while self.responses:
                self.deliver_response(0, again=False)
            if self.progress.match == self.last:
                break
        assert self.progress.match == self.same == self.last
        assert self.in_flight == []
        assert not self.progress.needs_append(self.last)

    # Invariants

    @invariant()
    def the_window_matches_the_appends_in_flight(self) -> None:
        progress = self.progress
        assert progress.inflight_messages == len(self.in_flight) <= MESSAGES_MAX
        size = sum(request.size for request in self.in_flight)
        assert progress.inflight_bytes == size
        assert size <= BYTES_MAX or len(self.in_flight) == 1

    @invariant()
    def a_snapshot_in_flight_excludes_appends(self) -> None:
        progress = self.progress
        assert (progress.state is ProgressState.SNAPSHOT) is bool(self.snapshot)
        assert progress.snapshot_index == self.snapshot
        assert not (self.snapshot and self.in_flight)

    @invariant()
    def match_never_exceeds_the_followers_log(self) -> None:
        progress = self.progress
        assert progress.match == self.match <= self.same
        assert progress.match < progress.next <= self.last + 1


ProgressTwin.TestCase.settings = STATEFUL_RUNS
TestProgressTwin = ProgressTwin.TestCase
