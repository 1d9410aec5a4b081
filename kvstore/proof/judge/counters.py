"""Judges counters: finds increments that were lost or applied twice.

A read of a counter must return at least the sum of the increments acknowledged before it began, and
at most the sum of those that had begun by its end. Negative amounts widen these bounds in the other
direction. Without negative amounts, a read must not return less than any read that ended before it
began.

An increment that reports the new total also counts as a read. The totals of any two increments must
be far enough apart for both to have been applied.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from itertools import accumulate, pairwise
from typing import Final

from kvstore.codec.text import to_cell
from kvstore.errors import ConfigurationError
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.operation import Ending, Kind, Operation

Valued = tuple[Operation, int]
"""An operation and a number: the value that a read returned, or the amount of an increment."""

_BETWEEN_MAX: Final = 30


_EXPLAINED_MAX: Final = 10
"""The most wrong reads per counter that get a detailed explanation."""


def explain_read(
    read: Valued, reads: Sequence[Valued], increments: Sequence[Valued]
) -> Finding | None:
    """Returns a short proof that a counter `read` is wrong, or None if there is no such proof.

    The proof compares `read` with the last of `reads` that ended before it. All amounts must be
    positive. The general bounds depend on all increments, which makes a poor explanation. Most
    wrong reads also contradict a recent read, and then a handful of operations shows the error.
    """
    operation, found = read
    earlier = max(
        [each for each in reads if _precedes(each[0], operation)],
        key=lambda each: each[0].invoked_ns,
        default=None,
    )
    if earlier is None:
        return None
    before, held = earlier
    possible = [
        each
        for each in increments
        if not _precedes(each[0], before) and not _precedes(operation, each[0])
    ]
    certain = [
        each for each in possible if _precedes(before, each[0]) and _precedes(each[0], operation)
    ]
    most, least = held + _sum(possible), held + _sum(certain)
    head = f"it held {found} after it had held {held}"
    if found > most and len(possible) <= _BETWEEN_MAX:
        detail = f"{head}; the increments in between add up to at most {most - held}"
        return Finding("counter", detail, _shown(before, possible, operation))
    if found < least and len(certain) <= _BETWEEN_MAX:
        detail = f"{head}; the increments in between add up to at least {least - held}"
        return Finding("counter", detail, _shown(before, certain, operation))
    return None


def _shown(before: Operation, between: Sequence[Valued], read: Operation) -> tuple[Operation, ...]:
    """Returns two reads and the increments between them, in order of invocation."""
    every = (before, *[each for each, _amount in between], read)
    return tuple(sorted(every, key=lambda each: each.invoked_ns))


def _sum(increments: Sequence[Valued]) -> int:
    return sum([amount for _each, amount in increments])


def _precedes(first: Operation, second: Operation) -> bool:
    return first.returned_ns is not None and first.returned_ns < second.invoked_ns


def judge_counter(operations: Sequence[Operation]) -> list[Finding]:
    """Checks the history of one counter, and returns the violations found.

    A read is wrong if it is too low, too high, or lower than an earlier read. Raises
    ConfigurationError if an increment's amount is not a decimal number.
    """
    increments = [
        (each, _amount(each))
        for each in operations
        if each.op is Kind.INCREMENT and not _has_failed(each)
    ]
    bounds = Bounds(increments)
    sums = [(each, by, _came_to(each)) for each, by in increments if each.output is not None]
    findings = _judge_sums(sums, bounds)
    reads: list[Valued] = []
    explained = 0
    for read in operations:
        if read.op is not Kind.GET or not read.is_ok or not read.is_linearizable:
            continue
        found = 0 if read.output is None else number_of(read.output)
        low, high = bounds.of(read)
        if found is not None and low <= found <= high:
            reads.append((read, found))
            continue
        finding = None
        if found is not None and not bounds.may_fall and explained < _EXPLAINED_MAX:
            explained += 1
            finding = explain_read((read, found), reads, increments)
        held = to_cell(read.output or b"") if found is None else found
        detail = f"it held {held}; it must have held {low} to {high}"
        findings.append(finding or Finding("counter", detail, (read,)))
    if not bounds.may_fall:
        findings.extend(_fallen([*reads, *((each, came_to) for each, _by, came_to in sums)]))
    return findings


def _judge_sums(sums: Sequence[tuple[Operation, int, int]], bounds: Bounds) -> list[Finding]:
    """Checks the totals that increments reported. `sums` holds (increment, amount, total)."""
    findings = []
    for each, by, came_to in sums:
        low, high = bounds.of(each)
        low, high = low + max(by, 0), high + min(by, 0)
        if not low <= came_to <= high:
            detail = f"an increment returned {came_to}; it must have returned {low} to {high}"
            findings.append(Finding("counter", detail, (each,)))
    if not bounds.may_fall:
        for one, other in pairwise(sorted(sums, key=lambda each: each[2])):
            if other[2] - other[1] < one[2]:
                detail = f"increments returned {one[2]} and {other[2]}: one of them is lost"
                findings.append(Finding("counter", detail, (one[0], other[0])))
    return findings


def _came_to(increment: Operation) -> int:
    """Returns the new total that an increment reported. Raises ConfigurationError if invalid."""
    number = number_of(increment.output or b"")
    if number is None:
        raise ConfigurationError(
            f'output of increment is "{to_cell(increment.output or b"")}", not a number'
        )
    return number


def _has_failed(operation: Operation) -> bool:
    return operation.outcome is Ending.FAIL


def _fallen(reads: Sequence[Valued]) -> list[Finding]:
    """Returns findings for reads that returned less than a read that ended before they began."""
    findings = []
    by_end = sorted(reads, key=lambda read: read[0].returned_ns or 0)
    ended = 0
    most: Valued | None = None
    for read, found in sorted(reads, key=lambda read: read[0].invoked_ns):
        while (by_end[ended][0].returned_ns or 0) < read.invoked_ns:
            if most is None or by_end[ended][1] > most[1]:
                most = by_end[ended]
            ended += 1
        if most is not None and found < most[1]:
            detail = f"it held {found} after it had held {most[1]}, and nothing lowers it"
            findings.append(Finding("counter", detail, (most[0], read)))
    return findings


class _Steps:
    """Prefix sums over timestamped amounts."""

    def __init__(self, amounts: list[tuple[int, int]]) -> None:
        amounts.sort()
        self._moments = [moment for moment, _amount in amounts]
        self._sums = [0, *accumulate(amount for _moment, amount in amounts)]

    def before(self, moment: int) -> int:
        """Returns the sum of the amounts before `moment`."""
        return self._sums[bisect_left(self._moments, moment)]

    def until(self, moment: int) -> int:
        """Returns the sum of the amounts up to and including `moment`."""
        return self._sums[bisect_right(self._moments, moment)]


class Bounds:
    """Computes the lowest and highest value that a counter can have had during a read.

    The counter starts at 0. Increments acknowledged before the read began must count, and others
    that began before it ended may count.
    """

    def __init__(self, rises: Sequence[Valued]) -> None:
        self.may_fall = any(n < 0 for _each, n in rises)
        ends = [(each.returned_ns, n) for each, n in rises if each.returned_ns is not None]
        self._sure_up = _Steps([(end_ns, n) for end_ns, n in ends if n > 0])
        self._sure_down = _Steps([(end_ns, n) for end_ns, n in ends if n < 0])
        self._begun_up = _Steps([(each.invoked_ns, n) for each, n in rises if n > 0])
        self._begun_down = _Steps([(each.invoked_ns, n) for each, n in rises if n < 0])

    def of(self, read: Operation) -> tuple[int, int]:
        """Returns the lowest and highest possible result of the completed `read`."""
        begin_ns, end_ns = read.invoked_ns, read.returned_ns or read.invoked_ns
        low = self._sure_up.before(begin_ns) + self._begun_down.until(end_ns)
        high = self._begun_up.until(end_ns) + self._sure_down.before(begin_ns)
        return low, high


def _amount(increment: Operation) -> int:
    """Returns the amount that an increment adds. Raises ConfigurationError if it is invalid."""
    number = number_of(increment.input or b"0")
    if number is None:
        raise ConfigurationError(
            f'input of increment is "{to_cell(increment.input or b"")}", not a decimal number'
        )
    return number


def number_of(value: bytes) -> int | None:
    """Parses `value` as a decimal number. Returns None if it is not one."""
    try:
        return int(value)
    except ValueError:
        return None
