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
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome

OperationAmount = tuple[Operation, int]
"""An operation and a number: the value that a read returned, or the amount of an increment."""

_INCREMENTS_SHOWN_MAX: Final = 30


_EXPLAINED_MAX: Final = 10
"""The most wrong reads per counter that get a detailed explanation."""


def explain_read(
    read: OperationAmount, reads: Sequence[OperationAmount], increments: Sequence[OperationAmount]
) -> Finding | None:
    """Returns a short proof that a counter `read` is wrong, or None if none is found.

    The general check of a read depends on all increments, so it makes a poor explanation.
    But most wrong reads also contradict a recent read, and then a handful of operations
    shows the error. This function therefore compares `read` with the last of `reads` that
    ended before `read` began. The amounts of all increments must be positive.
    """
    operation, found = read
    earlier = max(
        [each for each in reads if _precedes(each[0], operation)],
        key=lambda each: each[0].invoked_ns,
        default=None,
    )
    if earlier is None:
        return None
    before, value = earlier
    possible = [
        each
        for each in increments
        if not _precedes(each[0], before) and not _precedes(operation, each[0])
    ]
    certain = [
        each for each in possible if _precedes(before, each[0]) and _precedes(each[0], operation)
    ]
    most, least = value + _sum(possible), value + _sum(certain)
    head = f"it held {found} after it had held {value}"
    if found > most and len(possible) <= _INCREMENTS_SHOWN_MAX:
        detail = f"{head}; the increments in between add up to at most {most - value}"
        return Finding("counter", detail, _evidence(before, possible, operation))
    if found < least and len(certain) <= _INCREMENTS_SHOWN_MAX:
        detail = f"{head}; the increments in between add up to at least {least - value}"
        return Finding("counter", detail, _evidence(before, certain, operation))
    return None


def _evidence(
    before: Operation, between: Sequence[OperationAmount], read: Operation
) -> tuple[Operation, ...]:
    """Returns two reads and the increments between them, in order of invocation."""
    every = (before, *[each for each, _amount in between], read)
    return tuple(sorted(every, key=lambda each: each.invoked_ns))


def _sum(increments: Sequence[OperationAmount]) -> int:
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
        if each.op is OpKind.INCREMENT and not _has_failed(each)
    ]
    bounds = CounterBounds(increments)
    totals = [
        (each, amount, _reported_total(each))
        for each, amount in increments
        if each.output is not None
    ]
    findings = _judge_totals(totals, bounds)
    reads: list[OperationAmount] = []
    explained = 0
    for read in operations:
        if read.op is not OpKind.GET or not read.is_ok or not read.is_linearizable:
            continue
        found = 0 if read.output is None else parse_number(read.output)
        low, high = bounds.during(read)
        if found is not None and low <= found <= high:
            reads.append((read, found))
            continue
        finding = None
        if found is not None and not bounds.may_decrease and explained < _EXPLAINED_MAX:
            explained += 1
            finding = explain_read((read, found), reads, increments)
        value = to_cell(read.output or b"") if found is None else found
        detail = f"it held {value}; it must have held {low} to {high}"
        findings.append(finding or Finding("counter", detail, (read,)))
    if not bounds.may_decrease:
        findings.extend(
            _judge_monotonic_reads([*reads, *((each, total) for each, _delta, total in totals)])
        )
    return findings


def _judge_totals(
    totals: Sequence[tuple[Operation, int, int]], bounds: CounterBounds
) -> list[Finding]:
    """Checks the totals that increments reported. `totals` holds (increment, amount, total)."""
    findings = []
    for each, amount, total in totals:
        low, high = bounds.during(each)
        low, high = low + max(amount, 0), high + min(amount, 0)
        if not low <= total <= high:
            detail = f"an increment returned {total}; it must have returned {low} to {high}"
            findings.append(Finding("counter", detail, (each,)))
    if not bounds.may_decrease:
        for one, other in pairwise(sorted(totals, key=lambda each: each[2])):
            if other[2] - other[1] < one[2]:
                detail = f"increments returned {one[2]} and {other[2]}: one of them is lost"
                findings.append(Finding("counter", detail, (one[0], other[0])))
    return findings


def _reported_total(increment: Operation) -> int:
    """Returns the new total that an increment reported. Raises ConfigurationError if invalid."""
    number = parse_number(increment.output or b"")
    if number is None:
        raise ConfigurationError(
            f'output of increment is "{to_cell(increment.output or b"")}", not a number'
        )
    return number


def _has_failed(operation: Operation) -> bool:
    return operation.outcome is OpOutcome.FAIL


def _judge_monotonic_reads(reads: Sequence[OperationAmount]) -> list[Finding]:
    """Returns findings for reads that returned less than a read that ended before they began."""
    findings = []
    by_end = sorted(reads, key=lambda read: read[0].returned_ns or 0)
    ended = 0
    most: OperationAmount | None = None
    for read, found in sorted(reads, key=lambda read: read[0].invoked_ns):
        while (by_end[ended][0].returned_ns or 0) < read.invoked_ns:
            if most is None or by_end[ended][1] > most[1]:
                most = by_end[ended]
            ended += 1
        if most is not None and found < most[1]:
            detail = f"it held {found} after it had held {most[1]}, and nothing lowers it"
            findings.append(Finding("counter", detail, (most[0], read)))
    return findings


class _PrefixSums:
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


class CounterBounds:
    """Computes the lowest and highest value that a counter can have had during a read.

    The counter starts at 0. Increments acknowledged before the read began must count, and others
    that began before it ended may count.
    """

    def __init__(self, increments: Sequence[OperationAmount]) -> None:
        self.may_decrease = any(n < 0 for _each, n in increments)
        ends = [(each.returned_ns, n) for each, n in increments if each.returned_ns is not None]
        self._acked_up = _PrefixSums([(end_ns, n) for end_ns, n in ends if n > 0])
        self._acked_down = _PrefixSums([(end_ns, n) for end_ns, n in ends if n < 0])
        self._begun_up = _PrefixSums([(each.invoked_ns, n) for each, n in increments if n > 0])
        self._begun_down = _PrefixSums([(each.invoked_ns, n) for each, n in increments if n < 0])

    def during(self, read: Operation) -> tuple[int, int]:
        """Returns the lowest and highest possible result of the completed `read`."""
        begin_ns, end_ns = read.invoked_ns, read.returned_ns or read.invoked_ns
        low = self._acked_up.before(begin_ns) + self._begun_down.until(end_ns)
        high = self._begun_up.until(end_ns) + self._acked_down.before(begin_ns)
        return low, high


def _amount(increment: Operation) -> int:
    """Returns the amount that an increment adds. Raises ConfigurationError if it is invalid."""
    number = parse_number(increment.input or b"0")
    if number is None:
        raise ConfigurationError(
            f'input of increment is "{to_cell(increment.input or b"")}", not a decimal number'
        )
    return number


def parse_number(value: bytes) -> int | None:
    """Parses `value` as a decimal number. Returns None if it is not one."""
    try:
        return int(value)
    except ValueError:
        return None
