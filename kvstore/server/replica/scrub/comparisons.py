"""The leader's part of a scrub, in which a group's members compare hashes of their states.

The leader appends a marker entry (mark) to the log. Each member hashes its state as of that
entry, and the leader compares the hashes.

```
 due, or requested ──▶ mark proposed ──▶ hashes of all reachable members, ──▶ verdict
                                         or a timeout
```

A comparison ends without a verdict if its leader loses leadership. The next leader schedules its
comparisons based on the last verdict that it has received.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

from kvstore.cluster.errors import ProposalRefused
from kvstore.cluster.ids import GroupId, Index, MemberId, Term, replica_of
from kvstore.cluster.scrub import HashComparison, Outcome, compare_hashes
from kvstore.codec.peer.host_messages import ScrubHash, ScrubReply
from kvstore.codec.peer.scrub import encode_mark
from kvstore.server.replica.context import HostContext
from kvstore.server.replica.replica import Replica

REQUESTED_MAX: Final = 2
"""The limit on the operator-requested scrubs that a leader runs at once, since its peers also hash
for other leaders. A periodic scrub runs alone, and only while no scrub is requested."""
TIMEOUT_FACTOR: Final = 8
"""The timeout for members, as a multiple of the leader's own hashing time. Members may hash more
groups at the same time."""
GRACE_TICKS: Final = 100
"""Extra time for members, on top of that timeout."""
_CHECK_TICKS: Final = 10
"""Ticks between checks for due scrubs."""
_SPREAD: Final = 16


@dataclass(frozen=True, slots=True)
class ScrubResult:
    """The result of a finished comparison of a group's replicas (scrub)."""

    term: Term
    index: Index
    verdict: HashComparison
    hashes: Mapping[MemberId, int | None]
    """The hash of each member that responded; None if the member could not read its state."""
    members: tuple[MemberId, ...]
    """Sorted by id."""


@dataclass(slots=True)
class _Comparison:
    term: Term
    index: Index
    was_requested: bool
    hashes: dict[MemberId, int | None] = field(default_factory=dict)
    age_ticks: int = 0
    ticks_max: int | None = None
    """The comparison's timeout, set once the leader has finished its own hash."""


class ScrubComparisons:
    """Runs the replica comparisons (scrubs) of the groups led here. Time is measured in ticks."""

    def __init__(
        self,
        shared: HostContext,
        interval_ticks: int | None,
        on_verdict: Callable[[Replica, ScrubResult], None],
    ) -> None:
        """`interval_ticks` is the time between a group's scrubs; None scrubs only on request.

        `on_verdict` is called with each verdict, after the verdict is queued for the members.
        """
        self._interval_ticks = interval_ticks
        self._replicas = shared.replicas
        self._admission = shared.admission
        self._post = shared.outbox.post
        self._mark_dirty = shared.scheduler.mark_dirty
        self._on_verdict = on_verdict
        self._ticks = 0
        # Requested comparisons, in order of request.
        self._requested: dict[GroupId, None] = {}
        self._running: dict[GroupId, _Comparison] = {}
        self._due: dict[GroupId, int] = {}
        self._results: dict[GroupId, ScrubResult] = {}

    def request(self, group: GroupId) -> None:
        """Requests a scrub of `group`, which this node leads. The scrub starts when a
        slot is free."""
        self._requested[group] = None

    def is_in_progress(self, group: GroupId) -> bool:
        """Whether a scrub of `group` is requested or running."""
        return group in self._requested or group in self._running

    def result(self, group: GroupId) -> ScrubResult | None:
        """Returns the last verdict that this node reached as the leader of `group`."""
        return self._results.get(group)

    def schedule_next(self, group: GroupId) -> None:
        """Schedules the next scrub of `group`, after a scrub has ended on any node."""
        if self._interval_ticks is not None:
            self._due[group] = self._ticks + self._interval_ticks

    def drop(self, group: GroupId) -> None:
        """Forgets `group`, whose replica has closed."""
        for known in (self._requested, self._running, self._due, self._results):
            known.pop(group, None)

    def tick(self) -> None:
        """Ends replica comparisons (scrubs) that timed out, and starts requested or due ones."""
        self._ticks += 1
        for group, comparison in list(self._running.items()):
            if not self._still_leads(group, comparison.term):
                del self._running[group]
                continue
            comparison.age_ticks += 1
            self._end_if_complete(group, comparison)
        if self._requested:
            self._begin_requested()
        elif not self._running and self._ticks % _CHECK_TICKS == 0:
            self._begin_due()

    def on_hash(self, group: GroupId, message: ScrubHash) -> None:
        """Records and acknowledges the state hash of a member, which may be this node itself."""
        comparison, replica = self._running.get(group), self._replicas[group]
        if comparison is None or (comparison.term, comparison.index) != (
            message.term,
            message.index,
        ):
            if message.sender != replica.me:
                self._reply_to_late_hash(group, message)
            return
        if message.sender in replica.members:
            comparison.hashes[message.sender] = message.hash
        if message.sender == replica.me:
            self._set_timeout(comparison, replica.me)
        else:
            self._reply(group, message, Outcome.PENDING)
        self._end_if_complete(group, comparison)

    def skip_own_hash(self, group: GroupId) -> None:
        """Records that this node cannot hash its own replica of `group` in the running scrub."""
        comparison = self._running.get(group)
        if comparison is not None:
            self._set_timeout(comparison, self._replicas[group].me)

    def _set_timeout(self, comparison: _Comparison, me: MemberId) -> None:
        if comparison.hashes.get(me, 0) is None:
            # This node is about to stop.
            comparison.ticks_max = comparison.age_ticks
        elif comparison.ticks_max is None:
            comparison.ticks_max = TIMEOUT_FACTOR * comparison.age_ticks + GRACE_TICKS

    def _still_leads(self, group: GroupId, term: Term) -> bool:
        replica = self._replicas[group]
        return replica.is_leader and replica.core.term == term

    def _end_if_complete(self, group: GroupId, comparison: _Comparison) -> None:
        replica = self._replicas[group]
        ticks_max = comparison.ticks_max
        if ticks_max is None or (
            comparison.age_ticks < ticks_max
            and any(
                member not in comparison.hashes
                and not self._admission.is_silent(replica_of(member))
                for member in replica.members
            )
        ):
            return
        del self._running[group]
        found = compare_hashes(replica.core.configuration, comparison.hashes)
        members = tuple(sorted(replica.members))
        result = ScrubResult(comparison.term, comparison.index, found, comparison.hashes, members)
        self._results[group] = result
        for member in members:
            if member != replica.me:
                self._post(group, _reply_of(result, replica.me, member))
        self._on_verdict(replica, result)

    def _begin_requested(self) -> None:
        """Starts the requested scrubs. Each replaces any periodic scrub of its group."""
        for group in list(self._requested):
            in_flight = [
                each for each, comparison in self._running.items() if comparison.was_requested
            ]
            if not self._replicas[group].is_leader:
                del self._requested[group]
            elif len(in_flight) >= REQUESTED_MAX:
                return
            elif group not in in_flight and self._begin(group, was_requested=True):
                del self._requested[group]

    def _begin_due(self) -> None:
        if self._interval_ticks is not None:
            for group in self._due_groups(self._interval_ticks):
                if self._begin(group, was_requested=False):
                    return

    def _due_groups(self, interval: int) -> list[GroupId]:
        """Returns the groups led here that are due for a scrub, most overdue first."""
        led: list[tuple[int, GroupId]] = []
        for group, replica in self._replicas.items():
            due = self._due.get(group)
            if due is None:
                # Stagger the first scrubs after a start.
                share = len(self._due) % _SPREAD + 1
                due = self._due[group] = self._ticks + interval * share // _SPREAD
            if replica.is_leader and due <= self._ticks:
                led.append((due, group))
        return [group for _due, group in sorted(led)]

    def _begin(self, group: GroupId, *, was_requested: bool) -> bool:
        replica = self._replicas[group]
        if not self._admission.reaches_majority(replica):
            return False
        try:
            index = replica.core.propose(encode_mark(at_full_speed=was_requested))
        except ProposalRefused:
            return False
        self._running[group] = _Comparison(replica.core.term, index, was_requested)
        self._mark_dirty(replica)
        return True

    def _reply_to_late_hash(self, group: GroupId, message: ScrubHash) -> None:
        """Answers a hash that arrives after its scrub has ended, with the verdict if it is still
        known."""
        result = self._results.get(group)
        if result is not None and (result.term, result.index) == (message.term, message.index):
            self._post(group, _reply_of(result, message.to, message.sender))
        else:
            self._reply(group, message, Outcome.FORGOTTEN)

    def _reply(self, group: GroupId, message: ScrubHash, outcome: Outcome) -> None:
        """Replies without a verdict to a member that has reported its state hash.

        `outcome` says why: the scrub (replica comparison) is still running, or this node no
        longer knows its result.
        """
        me, to, term, index = message.to, message.sender, message.term, message.index
        self._post(group, ScrubReply(me, to, term, index, outcome, None, is_suspect=False))


def _reply_of(result: ScrubResult, me: MemberId, to: MemberId) -> ScrubReply:
    found = result.verdict
    return ScrubReply(
        me, to, result.term, result.index, found.outcome, found.hash, to in found.suspects
    )
