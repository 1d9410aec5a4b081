"""Checks that the recorded change stream explains every result of the mixed workload.

That stream is called the *reference*. It gives each key a timeline of states (writes.py). Each
call takes effect at a linearization point between its start and its end. The timelines, the
reads (reads.py) and the fencing tokens (fences.py) constrain the order of these points, and
that order must agree with real time (schedule.py). Session reads, stale reads and watches are
then compared with the timelines.

The stream gives each key's order of writes, so the judge needs no search.

A call is modeled as a list of reads and writes of single keys, plus a *scope* that says which
of them take effect atomically. A scan is modeled as a get of every key in its range. So a range
read in a transaction, or a snapshot of the whole cluster, needs no special rule: it is a list
of gets that all share one linearization point.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf
from typing import Final

from kvstore.proof.judge.call import MixedCall, RefusalReason
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.mixed.anonymous import is_anonymous, match_anonymous
from kvstore.proof.judge.mixed.authors import describe_change
from kvstore.proof.judge.mixed.fences import order_by_fences
from kvstore.proof.judge.mixed.reads import (
    KeyRead,
    check_any_matches,
    check_count,
    constrain_reads,
    reads_of,
    reads_of_refusal,
    with_linearization_points,
)
from kvstore.proof.judge.mixed.reference import RecordedCall, ReferenceStream
from kvstore.proof.judge.mixed.schedule import Contradiction, LinearizationPoint, OrderConstraints
from kvstore.proof.judge.mixed.sessions import check_sessions
from kvstore.proof.judge.mixed.writes import EarliestExpiry, WriteTimelines
from kvstore.proof.judge.operation import Operation
from kvstore.proof.judge.registers.decide import OutOfTime
from kvstore.proof.judge.stream import RecordedStream

_REFINEMENTS_MAX: Final = 3
"""The most refinement rounds. Each narrows the times of reads that match several key states."""
_STALE_NS_PER_S: Final = 2e9
"""A replica measures its age by its own clock, which a fault may slow to half speed."""


@dataclass(frozen=True, slots=True)
class MixedJudgement:
    """The result of checking the calls of the mixed workload."""

    finding: Finding | None
    """The first contradiction that was found, if any."""
    uncovered: int
    """The number of successful calls not judged, because the recorded stream ends earlier."""


def expiry_at_any_time(operation: Operation, _ttl_s: float) -> int:
    """Returns the start of `operation` as the earliest time at which its TTL can expire.

    This is the EarliestExpiry for histories whose clocks may have jumped.
    """
    return operation.invoked_ns


def judge_mixed(
    operations: Sequence[Operation],
    earliest_expiry: EarliestExpiry = expiry_at_any_time,
    should_stop: Callable[[], bool] = lambda: False,
) -> MixedJudgement:
    """Checks the mixed workload's calls among `operations` against the guarantees.

    Raises OutOfTime once `should_stop` returns True.
    """
    ordered = sorted(operations, key=lambda each: each.invoked_ns)
    calls = [(each, each.call) for each in ordered if each.call is not None]
    reference = ReferenceStream(calls)
    uncovered = sum(
        operation.is_ok and not call.is_reference and not reference.covers(operation)
        for operation, call in calls
    )
    try:
        _MixedJudge(calls, reference, earliest_expiry, should_stop).judge()
    except Contradiction as contradiction:
        return MixedJudgement(contradiction.finding, uncovered)
    return MixedJudgement(None, uncovered)


class _MixedJudge:
    """Checks the calls of the mixed workload against the recorded change stream.

    Its methods raise Contradiction for a violation, or OutOfTime.
    """

    def __init__(
        self,
        calls: Sequence[RecordedCall],
        reference: ReferenceStream,
        earliest_expiry: EarliestExpiry,
        should_stop: Callable[[], bool],
    ) -> None:
        self._calls = calls
        self._reference = reference
        self._should_stop = should_stop
        self._covered = [each for each in calls if reference.covers(each[0])]
        self._schedule = OrderConstraints()
        self._writes = WriteTimelines(reference, calls, self._schedule, earliest_expiry)

    def judge(self) -> None:
        order_by_fences(self._calls, self._writes, self._schedule)
        self._propagate_bounds()
        self._constrain_reads()
        anonymous = match_anonymous(self._calls, self._writes, self._reference)
        for operation, call in self._covered:
            if call.stream is not None:
                self._check_watch(operation, call, call.stream)
            elif call.count is not None and not call.writes:
                check_count(operation, call, self._writes)
            else:
                self._check_refused_or_stale(operation, call)
        plain = [each for each in self._covered if each[1].stream is None]
        check_sessions(plain, self._writes, anonymous)

    def _propagate_bounds(self) -> None:
        if self._should_stop():
            raise OutOfTime
        self._schedule.propagate_bounds()

    def _constrain_reads(self) -> None:
        """Narrows the linearization points of reads to the key states that explain them."""
        reads: list[tuple[KeyRead, LinearizationPoint]] = []
        waiting = self._calls
        for _ in range(_REFINEMENTS_MAX):
            ready = [each for each in waiting if self._is_fully_recorded(each[1])]
            waiting = [each for each in waiting if not self._is_fully_recorded(each[1])]
            reads += [read for each in ready for read in self._linearizable_reads(*each)]
            if not reads:
                return
            reads = constrain_reads(reads)
            self._propagate_bounds()

    def _is_fully_recorded(self, call: MixedCall) -> bool:
        """Returns whether the recorded change stream runs long enough to cover all of `call`."""
        placed = self._writes.effect_of(call)
        return placed is None or placed.moment.latest_ns < self._reference.complete_ns

    def _linearizable_reads(
        self, operation: Operation, call: MixedCall
    ) -> list[tuple[KeyRead, LinearizationPoint]]:
        """Returns the reads of `call` that must be linearizable, with linearization points.

        If `call` is an acknowledged write that is missing from the change stream, it is
        returned as a read that matches no state of its key, so that the check fails.
        """
        placed = self._writes.effect_of(call)
        if placed is not None:
            return [(each, placed.moment) for each in reads_of(operation, call, self._writes)]
        is_read = call.is_linearizable and call.stream is None and not is_anonymous(call)
        if not is_read or not self._reference.covers(operation):
            return []
        if call.refusal is None:
            reads = reads_of(operation, call, self._writes)
        else:
            reads = reads_of_refusal(operation, call, self._writes) if call.is_strict else []
        return list(with_linearization_points(reads, self._schedule))

    def _check_refused_or_stale(self, operation: Operation, call: MixedCall) -> None:
        """Checks that some state in the allowed period explains a refusal or a stale read."""
        start_ns, end_ns = operation.invoked_ns, operation.returned_ns or inf
        if call.refusal not in (None, RefusalReason.FENCED):
            check_any_matches(
                reads_of(operation, call, self._writes), start_ns, end_ns, "during the call"
            )
        elif call.staleness_s is not None:
            oldest_ns = start_ns - call.staleness_s * _STALE_NS_PER_S
            for read in reads_of(operation, call, self._writes):
                check_any_matches([read], oldest_ns, end_ns, "within the bound of staleness")

    def _check_watch(self, operation: Operation, call: MixedCall, stream: RecordedStream) -> None:
        """Checks that a watch delivered exactly its keys' changes, with their previous records."""
        keys = call.by_key()
        self._reference.check_watch(operation, stream, keys)
        for timeline in map(self._writes.timeline, keys):
            if timeline.partition in stream.after:
                skipped = timeline.states[timeline.at_revision(stream.after[timeline.partition])[0]]
                if skipped.change and skipped.moment.earliest_ns > operation.invoked_ns:
                    detail = (
                        f"a watch had begun before {describe_change(skipped.change)}, and"
                        f" skipped it"
                    )
                    raise Contradiction(detail, operation, skipped.moment.operation)
        for change in stream.changes:
            if change.previous is not None:
                timeline = self._writes.timeline(change.key)
                before = timeline.states[timeline.at_revision(change.revision - 1)[0]]
                if change.transaction is None and change.previous != (
                    before.revision,
                    before.value,
                ):
                    detail = f"a watch gave a wrong previous record with {describe_change(change)}"
                    raise Contradiction(detail, operation)
