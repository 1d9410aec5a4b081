"""Judges sets: finds elements that are lost, duplicated, made up or resurrected.

Each read of a set is checked against the adds and removes of each element. An operation *precedes*
another if it returned before the other was invoked.

- **Lost**: an acknowledged add precedes the read, no remove can have taken effect since, and the
  element is missing.
- **Resurrected**: an acknowledged remove precedes the read and follows every add, and the element
  is present.
- **Made up**: the element is present, but no add of it was invoked before the read returned.
- **Duplicated**: the element is present more than once.

`set_changes.py` then compares the reads with each other.

Whether an element must be present or absent changes at only a few moments. Reads are processed in
order of invocation, so the work is proportional to what was written and read.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from typing import Final

from kvstore.codec.text import to_cell
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome
from kvstore.proof.judge.registers.decide import interruptible, never_stop
from kvstore.proof.judge.set_changes import NEVER_NS, SetChanges, end_ns


def judge_set(
    operations: Sequence[Operation], should_stop: Callable[[], bool] = never_stop
) -> list[Finding]:
    """Checks the history of one set, and returns the violations.

    Each lost element is reported once, for the first read that lacks it. Raises OutOfTime once
    `should_stop` returns True.
    """
    elements = _elements(operations)
    intervals = sorted(
        [interval for value, element in elements.items() for interval in element.intervals(value)],
        key=lambda interval: interval.since_ns,
    )
    reads = [each for each in operations if each.op is OpKind.MEMBERS and each.is_linearizable]
    findings = []
    begun, changes = 0, SetChanges()
    expected: dict[bytes, _PresenceInterval] = {}
    for read in interruptible(sorted(reads, key=lambda each: each.invoked_ns), should_stop):
        if read.outputs is None:
            continue
        while begun < len(intervals) and intervals[begun].since_ns < read.invoked_ns:
            interval = intervals[begun]
            begun += 1
            known = expected.get(interval.value)
            if known is None or known.until_ns < interval.until_ns:
                expected[interval.value] = interval
        members = set(read.outputs)
        changes.add_read(read, members)
        findings.extend(_judge_present(read, members, elements))
        findings.extend(_judge_absent(read, members, expected))
    if findings:
        return findings
    for value, element in interruptible(list(elements.items()), should_stop):
        may_differ = element.removes or len(changes.positions[value]) > 1
        if may_differ and (found := changes.judge(value, element.adds, element.removes)):
            findings.append(found)
    return findings


@dataclass(slots=True)
class _PresenceInterval:
    """An interval during which an element is certainly in the set."""

    value: bytes
    add: Operation
    since_ns: int
    until_ns: int


class _OperationsByEnd:
    """Operations sorted by end time. Those without a response never end."""

    def __init__(self, operations: Sequence[Operation]) -> None:
        self.sorted = sorted(operations, key=end_ns)
        self.ends_ns = [*map(end_ns, self.sorted), NEVER_NS]
        begun_ns = [each.invoked_ns for each in reversed(self.sorted)]
        self._first_begun_ns = [*accumulate(begun_ns, min, initial=NEVER_NS)][::-1]

    def count_ended_before(self, moment_ns: int) -> int:
        """Returns the number of operations that ended before `moment_ns`."""
        return bisect_left(self.ends_ns, moment_ns)

    def first_begun_ns(self, moment_ns: int) -> int:
        """Returns the earliest start among the operations that had not ended before `moment_ns`."""
        return self._first_begun_ns[self.count_ended_before(moment_ns)]


_NO_OPERATIONS: Final = _OperationsByEnd(())


@dataclass(slots=True)
class _ElementOperations:
    """The adds and removes of one element of a set, except those that certainly failed."""

    adds: list[Operation] = field(default_factory=list)
    removes: list[Operation] = field(default_factory=list)
    first_begun_ns: int = NEVER_NS
    """When the element's first add was invoked."""
    allowed_until_ns: int = NEVER_NS
    """No remove rules out the element for a read that is invoked by then."""
    _removed: _OperationsByEnd | None = None
    _gone_until_ns: list[int] = field(default_factory=list)
    """By the number of completed removes: the time until which the element must stay absent."""

    def intervals(self, value: bytes) -> list[_PresenceInterval]:
        """Returns the intervals in which the element must be in the set.

        Each lasts from the end of an add to the start of the first remove that may follow it.
        """
        removes = _OperationsByEnd(self.removes) if self.removes else _NO_OPERATIONS
        intervals = []
        for add in self.adds:
            until_ns = removes.first_begun_ns(add.invoked_ns)
            if add.returned_ns is not None and add.returned_ns < until_ns:
                intervals.append(_PresenceInterval(value, add, add.returned_ns, until_ns))
        return intervals

    def definitive_remove(self, read: Operation) -> Operation | None:
        """Returns a remove that precedes `read` and that no add can have undone, or None.

        Reads must come in order of invocation.
        """
        if self._removed is None:
            adds, self._removed = _OperationsByEnd(self.adds), _OperationsByEnd(self.removes)
            until_ns = [adds.first_begun_ns(each.invoked_ns) for each in self._removed.sorted]
            self._gone_until_ns = [*accumulate(until_ns, max, initial=0)]
        ended = self._removed.count_ended_before(read.invoked_ns)
        gone_until_ns = self._gone_until_ns[ended]
        if gone_until_ns <= read.invoked_ns:
            self.allowed_until_ns = self._removed.ends_ns[ended]
        if gone_until_ns <= end_ns(read):
            return None
        return self._removed.sorted[bisect_left(self._gone_until_ns, gone_until_ns) - 1]


def _elements(operations: Sequence[Operation]) -> dict[bytes, _ElementOperations]:
    elements: dict[bytes, _ElementOperations] = {}
    for each in operations:
        if each.input is None or each.outcome is OpOutcome.FAIL:
            continue
        element = elements.get(each.input)
        if element is None:
            element = elements[each.input] = _ElementOperations()
        if each.op is OpKind.ADD:
            element.adds.append(each)
            element.first_begun_ns = min(element.first_begun_ns, each.invoked_ns)
        elif each.op is OpKind.REMOVE:
            element.removes.append(each)
            element.allowed_until_ns = min(element.allowed_until_ns, end_ns(each))
    return elements


_NEVER_ADDED: Final = _ElementOperations()


def _judge_present(
    read: Operation, members: set[bytes], elements: dict[bytes, _ElementOperations]
) -> list[Finding]:
    """Returns findings for elements of a read that are duplicated, never added, or resurrected."""
    findings = []
    read_end_ns = end_ns(read)
    values = read.outputs or ()
    counts = Counter(values) if len(members) < len(values) else None
    for value in counts or values:
        element = elements.get(value, _NEVER_ADDED)
        if counts and counts[value] > 1:
            findings.append(Finding("set", f'"{to_cell(value)}" is duplicated', (read,)))
        elif element.first_begun_ns > read_end_ns:
            detail = f'"{to_cell(value)}" is made up: nobody had added it'
            findings.append(Finding("set", detail, (read,)))
        elif element.allowed_until_ns < read.invoked_ns and (
            remove := element.definitive_remove(read)
        ):
            detail = f'"{to_cell(value)}" is resurrected: it was removed'
            adds = [add for add in element.adds if add.invoked_ns <= read_end_ns]
            findings.append(Finding("set", detail, (*adds, remove, read)))
    return findings


def _judge_absent(
    read: Operation, members: set[bytes], expected: dict[bytes, _PresenceInterval]
) -> list[Finding]:
    """Returns findings for the elements that `read` should have seen in the set but did not.

    Removes those elements from `expected`, so that each is reported only once. Also removes
    the absent elements that may have been deleted before the read began.
    """
    findings = []
    for interval in [interval for value, interval in expected.items() if value not in members]:
        is_lost = interval.until_ns > end_ns(read)
        if is_lost:
            detail = f'"{to_cell(interval.value)}" is lost: it was added, and nobody removed it'
            findings.append(Finding("set", detail, (interval.add, read)))
        if is_lost or interval.until_ns <= read.invoked_ns:
            del expected[interval.value]
    return findings
