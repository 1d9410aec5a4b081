"""Bounds the staleness of a replica's state by requesting a read index from the leader.

```
 replica  at time s ── request ──▶ leader: ReadIndex ── index ──▶ applied ≥ index: fresh as of s
```

Once the replica has applied that index, its staleness is at most the time since s, on its own clock
(docs/internals/protocols.md, invariant R7).

A replica sends requests only while reads need them, when its state has reached half of a read's
maximum age. A request also helps session reads that are waiting for the replica to reach some
index, because ReadIndex makes the leader announce its commit index.
"""

import math
from collections import deque
from collections.abc import Callable
from random import Random
from typing import Final

from kvstore.cluster.ids import GroupId, Index
from kvstore.codec.peer.host_messages import ReadIndexRequest, ReadIndexResponse
from kvstore.server.replica.context import HostContext
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.requests import ReadRequest, SectionResult, SectionStatus

RESEND_TICKS: Final = 2
"""After this many ticks without a response, the replica repeats its request."""
REQUESTS_MAX: Final = 8
"""A leader ignores a replica's read index requests while it is answering this many."""
PENDING_MAX: Final = 48
"""A replica waits for the responses to its newest requests. This many cover the two round trips
that a response takes, even between the most distant nodes."""

SubmitRead = Callable[[GroupId, ReadRequest, int], None]
"""Submits a linearizable read on the leader, which answers within the given number of ticks."""


class FreshnessTracker:
    """Tracks how up to date a replica is, to bound the staleness of its reads.

    A replica that has applied a read index has everything committed before it requested that index.
    """

    def __init__(self) -> None:
        self._pending: dict[int, float] = {}
        self._requested_tick = 0
        self._unapplied: deque[tuple[float, Index]] = deque()
        self.requested_s: float | None = None
        """When the latest applied read index was requested; None if there is none yet."""
        self.index = Index(0)
        """The read index that was requested at `requested_s`."""

    def has_pending_request(self, tick: int) -> bool:
        """Whether a read index request sent shortly before `tick` still awaits its response."""
        return bool(self._pending) and tick - self._requested_tick < RESEND_TICKS

    def record_request(self, number: int, now_s: float, tick: int) -> None:
        """Records that the read index request with this `number` is about to be sent.

        The caller must read the time `now_s` before it sends the request.
        """
        self._pending[number] = now_s
        self._requested_tick = tick
        if len(self._pending) > PENDING_MAX:
            del self._pending[next(iter(self._pending))]

    def record_response(self, number: int, index: Index | None) -> bool:
        """Records the read index that the leader returned for request `number`; None if it failed.

        Returns False if the request is unknown or was superseded.

        Enforces invariant R7 of docs/internals/protocols.md.
        """
        requested_s = self._pending.get(number)
        if requested_s is None:
            return False
        # This response supersedes those to earlier requests.
        for earlier in [each for each in self._pending if self._pending[each] <= requested_s]:
            del self._pending[earlier]
        if index is not None:
            self._unapplied.append((requested_s, index))
            if len(self._unapplied) > REQUESTS_MAX:
                self._unapplied.popleft()
        return True

    def advance(self, applied: Index) -> None:
        """Updates how fresh the replica is known to be, now that it has applied index `applied`.

        The replica is up to date as of the latest request whose read index it has applied.
        """
        waiting: deque[tuple[float, Index]] = deque()
        for requested_s, index in self._unapplied:
            if index > applied:
                waiting.append((requested_s, index))
            elif self.requested_s is None or requested_s > self.requested_s:
                self.requested_s, self.index = requested_s, index
        self._unapplied = waiting

    @property
    def newest_s(self) -> float:
        """The time at which the latest answered read index request was sent, even if the replica
        has not applied that index yet."""
        asked = [requested_s for requested_s, _ in self._unapplied]
        return max(asked, default=-math.inf if self.requested_s is None else self.requested_s)

    def as_of_s(self, applied: Index) -> float | None:
        """Returns a time as of which a state at index `applied` is up to date; None if unknown."""
        return self.requested_s if applied >= self.index else None


class ReadIndexExchange:
    """Sends and answers read index requests for all groups of a node."""

    def __init__(
        self,
        shared: HostContext,
        random: Random,
        read: SubmitRead,
        on_response: Callable[[GroupId, ReadIndexResponse], None],
    ) -> None:
        self._admission = shared.admission
        self._replicas = shared.replicas
        self._random = random
        self._read = read
        self._response_ticks = shared.config.round_trip_ticks_max
        self._post = shared.outbox.post
        self._on_response = on_response
        self._number: int | None = None
        self._open: dict[int, tuple[GroupId, ReadIndexRequest]] = {}
        """The requests that this node is answering, by the slot of the read that serves each."""
        self._slot = 0

    def request_index(
        self, replica: Replica, freshness: FreshnessTracker, now_s: float, tick: int
    ) -> bool:
        """Requests a read index unless one is pending; returns False if no leader is reachable."""
        leader, at = replica.core.leader, replica.leader
        if leader is None or at is None or self._admission.is_silent(at):
            return False
        if not freshness.has_pending_request(tick):
            request = ReadIndexRequest(replica.me, leader, self._next_number())
            freshness.record_request(request.number, now_s, tick)
            if leader == replica.me:
                self.receive(replica.group, request)
            else:
                self._post(replica.group, request)
        return True

    def _next_number(self) -> int:
        # Start at a random number, so that a late response to a request from before a crash matches
        # no new request. The number is drawn only on first use.
        if self._number is None:
            self._number = self._random.getrandbits(63)
        self._number += 1
        return self._number

    def receive(self, group: GroupId, message: ReadIndexRequest | ReadIndexResponse) -> None:
        """Starts confirming leadership for a read index request, or passes a response to its
        callback. The sender is a replica of `group`, and may be the local one."""
        if isinstance(message, ReadIndexResponse):
            self._on_response(group, message)
            return
        replica = self._replicas.get(group)
        asked = [(at, each.sender) for at, each in self._open.values()]
        if asked.count((group, message.sender)) >= REQUESTS_MAX:
            return
        if replica is None or message.sender not in replica.members:
            self._respond(group, message, None)
            return
        self._slot += 1
        self._open[self._slot] = group, message
        self._read(group, ReadRequest(self, self._slot, []), self._response_ticks)

    def settle(self, slot: int, result: SectionResult) -> None:
        """Implements `ResponseSink.settle`: answers a read index request once its read completes.

        The read's index covers everything that was committed when the request arrived.
        """
        group, request = self._open.pop(slot)
        index = Index(result.index) if result.status is SectionStatus.OK else None
        self._respond(group, request, index)

    def _respond(self, group: GroupId, request: ReadIndexRequest, index: Index | None) -> None:
        response = ReadIndexResponse(request.to, request.sender, request.number, index)
        if request.sender == request.to:
            self._on_response(group, response)
        else:
            self._post(group, response)
