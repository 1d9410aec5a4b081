"""Decides whether one key's operations have a valid order: by a fast proof, or else by search."""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from kvstore.proof.judge.operation import Operation
from kvstore.proof.judge.registers.register import RegisterSteps, make_steps
from kvstore.proof.judge.registers.search import LinearizationSearch, RegisterVerdict, SearchResult

_BEFORE_ALL_NS: Final = -1


_POLL_EVERY = 256


def is_refuted_by_zones(steps: RegisterSteps) -> bool:
    """Returns whether two groups of operations prove that `steps` are not linearizable.

    A *step* is an operation on the register. If a value has a single writer, that write and
    the steps that observe the value form a *cluster*. The steps of a cluster are contiguous
    in any valid order. Every other write is a cluster by itself.

    In a cluster, let `first_end` be the earliest time at which a step ends, and
    `last_start` the latest time at which a step begins. A step that ends before another
    step begins must precede that step. So some step of cluster A must precede some step of
    cluster B if and only if `A.first_end < B.last_start`.

    If also `B.first_end < A.last_start`, then A and B conflict: neither can come first, so
    there is no valid order. (A compare-and-swap belongs to two clusters, as the last step
    of one and the first step of the next. The argument still holds, because the order of
    those two clusters is already fixed.)

    Call a cluster *forward* if its `first_end < last_start`. In every conflicting pair, at
    least one cluster is forward. Forward clusters that do not conflict do not overlap in
    time, so the conflicts can be found by sorting.
    """
    clusters = _clusters(steps)
    if clusters is None:
        return True
    forward = sorted(cluster for cluster in clusters if cluster[0] < cluster[1])
    if any(later[0] < earlier[1] for earlier, later in pairwise(forward)):
        return True
    first_ends = [first_end for first_end, _last_start in forward]
    for first_end, last_start in clusters:
        if last_start <= first_end:
            # Of the clusters that must precede this one, only the last can enclose it.
            before = bisect_left(first_ends, last_start) - 1
            if before >= 0 and first_end < forward[before][1]:
                return True
    return False


def is_decided_by_zones(steps: RegisterSteps) -> bool:
    """Returns whether `is_refuted_by_zones` alone decides if `steps` are linearizable.

    A *cluster* is a write together with the reads of its value. Two clusters conflict if
    each must precede the other. Suppose that all writes are unconditional, and that every
    value read has a single writer. Then a history without conflicting clusters is
    linearizable (Gibbons and Korach, "Testing Shared Memories", 1997).

    Proof: cluster A must precede cluster B if A's earliest end is before B's latest start,
    that is, `A.first_end < B.last_start`. Assume that this relation has a cycle, and take a
    shortest one. It has at least three clusters, because no two conflict. Let A be the
    cluster in the cycle with the earliest `first_end`, let P come just before A, and let Q
    come just before P. Then `A.first_end ≤ Q.first_end < P.last_start`, so A must precede
    P. But P must also precede A, so A and P conflict, which is a contradiction. Hence there
    is no cycle, and the clusters can be put in order, each with its write first.
    """
    if steps.certain_count < len(steps) or any(avoids >= 0 for avoids in steps.avoids):
        return False
    if any(r >= 0 and w >= 0 for r, w in zip(steps.requires, steps.writes, strict=True)):
        return False
    writer_counts = _count_writers(steps)
    return all(requires < 0 or writer_counts[requires] == 1 for requires in steps.requires)


def _count_writers(steps: RegisterSteps) -> list[int]:
    """Returns the number of writers of each value, counting the initial value as one."""
    writer_counts = [0] * steps.value_count
    writer_counts[steps.initial] = 1
    for writes in steps.writes:
        if writes >= 0:
            writer_counts[writes] += 1
    return writer_counts


def _clusters(steps: RegisterSteps) -> list[tuple[int, int]] | None:
    """Groups each write with the reads of its value, and returns each group's time bounds.

    The bounds are the earliest end and the latest start in the group. Returns None if a read ends
    before the write of its value begins.
    """
    writer_counts = _count_writers(steps)
    first_end = {steps.initial: _BEFORE_ALL_NS}
    last_start = {steps.initial: _BEFORE_ALL_NS}
    begun = {steps.initial: _BEFORE_ALL_NS}
    alone: list[tuple[int, int]] = []
    for position in range(steps.certain_count):
        writes = steps.writes[position]
        if writes > 0 and writer_counts[writes] == 1:
            begun[writes] = last_start[writes] = steps.invoked[position]
            first_end[writes] = steps.deadline[position]
        elif writes >= 0:
            alone.append((steps.deadline[position], steps.invoked[position]))
    for position in range(steps.certain_count):
        requires = steps.requires[position]
        if requires >= 0 and writer_counts[requires] == 1:
            if steps.deadline[position] < begun[requires]:
                return None
            first_end[requires] = min(first_end[requires], steps.deadline[position])
            last_start[requires] = max(last_start[requires], steps.invoked[position])
    if writer_counts[steps.initial] > 1:  # it may recur, so its readers need not be contiguous
        del first_end[steps.initial]
    return [*alone, *((end, last_start[value]) for value, end in first_end.items())]


class OutOfTime(Exception):
    """The checker was asked to stop before it had checked the whole history."""


def never_stop() -> bool:
    """Returns False: the default for `should_stop`."""
    return False


def interruptible[T](items: Iterable[T], should_stop: Callable[[], bool]) -> Iterator[T]:
    """Yields `items`, and raises OutOfTime once `should_stop` returns True."""
    for count, item in enumerate(items):
        if count % _POLL_EVERY == 0 and should_stop():
            raise OutOfTime
        yield item


@dataclass(frozen=True, slots=True)
class SearchLimits:
    """The effort that the linearizability search may spend on one key.

    It is counted in search states (positions), not in time, so that results are reproducible.
    """

    positions_max: int = 500_000
    should_stop: Callable[[], bool] = never_stop
    """Polled periodically, so that callers with a time limit can end the search early."""


def check_linearizable(operations: Sequence[Operation], limits: SearchLimits) -> SearchResult:
    """Decides whether the operations on one register are linearizable.

    The result has an order only if a search was needed, and is UNDECIDED if that hit its limit.
    """
    steps = make_steps(operations)
    if _is_impossible(steps) or is_refuted_by_zones(steps):
        return SearchResult(RegisterVerdict.VIOLATION, (), 0)
    if is_decided_by_zones(steps):
        return SearchResult(RegisterVerdict.LINEARIZABLE, (), 0)
    return LinearizationSearch(steps).run(limits.positions_max, limits.should_stop)


def _is_impossible(steps: RegisterSteps) -> bool:
    """Returns whether a value was read that was never written, or before it was written."""
    written = [False] * steps.value_count
    written[steps.initial] = True
    for writes in steps.writes:
        if writes >= 0:
            written[writes] = True
    for position in range(steps.certain_count):
        requires = steps.requires[position]
        if steps.deadline[position] < steps.invoked[position]:
            return True
        if requires >= 0 and not written[requires]:
            return True
    return False
