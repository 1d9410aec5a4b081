"""Splits scans into reads of single keys.

A scan reveals the presence and value of every key with its prefix. So it counts as a `get` of each
key that it found, lasting from the scan's invocation to its end. It also counts as a `get` of each
key that it missed, where that adds information (`ScanIndex`). The checkers of single keys then
check these reads. Errors that no `get` can express, such as a duplicate key or a key outside the
prefix, are detected here.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import accumulate

from kvstore.codec.text import to_cell
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.operation import Operation, OpKind
from kvstore.proof.judge.registers.decide import interruptible, never_stop

TimeInterval = tuple[int, int]
"""The interval from an operation's invocation to its return."""
_NEVER_NS = 1 << 80


EQUALS = b"="
"""Separates key and value in a scan's output. Scanned keys never contain it."""


class ScanIndex:
    """The successful scans of one prefix, indexed by their start and end times.

    A scan that did not return a key counts as a read that found the key absent. With many
    scans and many short-lived keys, there are too many such reads to check, and nearly all
    of them are redundant.

    In the gap between two operations on a key, nothing is known to change the key. Among
    the scans that lie entirely within such a gap and did not return the key, only the first
    to end needs checking. Any order that explains this scan can place the other scans right
    next to it. If a write of unknown outcome falls between the scans, it can just as well
    take effect after all of them.
    """

    def __init__(self, scans: Iterable[Operation]) -> None:
        self._scans = sorted(scans, key=lambda scan: scan.invoked_ns)
        self._begins_ns = [scan.invoked_ns for scan in self._scans]
        ends = [(scan.returned_ns or 0, position) for position, scan in enumerate(self._scans)]
        self._latest_end_ns = list(accumulate([end_ns for end_ns, _place in ends], max))
        """The latest end among the scans up to each position."""
        self._first_to_end = list(accumulate(reversed(ends), min))[::-1]
        """The end time and position of the first scan to end, from each position on."""

    def relevant_scans(self, busy: Iterable[TimeInterval]) -> list[Operation]:
        """Returns the scans that are worth checking against one key; the rest are redundant.

        `busy` has the time intervals of the operations on that key.
        """
        positions: set[int] = set()
        quiet_from_ns = -1
        for begin_ns, end_ns in (*_merge_intervals(busy), (_NEVER_NS, _NEVER_NS)):
            begun_after = bisect_right(self._begins_ns, quiet_from_ns)
            if begun_after < len(self._scans):
                first_end_ns, first = self._first_to_end[begun_after]
                if first_end_ns < begin_ns:
                    positions.add(first)
            positions.update(self._overlapping(begin_ns, end_ns))
            quiet_from_ns = end_ns
        return [self._scans[position] for position in sorted(positions)]

    def _overlapping(self, begin_ns: int, end_ns: int) -> Iterator[int]:
        """Yields the positions of the scans that overlap `begin_ns` to `end_ns`."""
        position = bisect_right(self._begins_ns, end_ns) - 1
        while position >= 0 and self._latest_end_ns[position] >= begin_ns:
            if (self._scans[position].returned_ns or 0) >= begin_ns:
                yield position
            position -= 1


def intervals_of(operations: Sequence[Operation]) -> list[TimeInterval]:
    """Returns the intervals of operations that got a response. The rest may not have happened."""
    return [
        (each.invoked_ns, each.returned_ns) for each in operations if each.returned_ns is not None
    ]


def _merge_intervals(times: Iterable[TimeInterval]) -> Iterator[TimeInterval]:
    """Yields the intervals in order, merging those that touch or overlap."""
    begin_ns, end_ns = -1, -1
    for next_begin_ns, next_end_ns in sorted(times):
        if next_begin_ns <= end_ns:
            end_ns = max(end_ns, next_end_ns)
        else:
            if end_ns >= 0:
                yield begin_ns, end_ns
            begin_ns, end_ns = next_begin_ns, next_end_ns
    if end_ns >= 0:
        yield begin_ns, end_ns


def judge_scans(scans: Iterable[Operation]) -> list[Finding]:
    """Returns the findings that a single scan proves, such as a duplicate key."""
    findings = []
    for scan in scans:
        seen = set()
        for item in scan.outputs or ():
            key, equals, _value = item.partition(EQUALS)
            name = f'"{to_cell(key)}"'
            if not equals:
                findings.append(Finding("scan", f"{name} has no value", (scan,)))
            elif not key.startswith(scan.key):
                detail = f'{name} does not begin with "{to_cell(scan.key)}"'
                findings.append(Finding("scan", detail, (scan,)))
            elif key in seen:
                findings.append(Finding("scan", f"{name} is there twice", (scan,)))
            seen.add(key)
    return findings


def gets_of_scans(
    scans: Iterable[Operation],
    objects: Mapping[bytes, Sequence[Operation]],
    should_stop: Callable[[], bool] = never_stop,
) -> list[Operation]:
    """Converts `scans` into gets of single keys, for the keys that they found or missed.

    `objects` holds the operations on every known key. Raises OutOfTime once `should_stop` returns
    True.
    """
    gets: list[Operation] = []
    busy = {key: intervals_of(of_key) for key, of_key in objects.items()}
    found: dict[int, dict[bytes, bytes]] = {}
    by_prefix: dict[bytes, list[Operation]] = {}
    for scan in interruptible(scans, should_stop):
        if scan.outputs is None or not scan.is_linearizable:
            continue
        by_prefix.setdefault(scan.key, []).append(scan)
        found[id(scan)] = _contents(scan)
        for key, value in found[id(scan)].items():
            gets.append(_as_get(scan, key, value))
            if key in busy:
                busy[key] += intervals_of((scan,))
    known = sorted(objects)
    for prefix, successful in by_prefix.items():
        of_prefix = ScanIndex(successful)
        for key in interruptible(_keys_with_prefix(prefix, known), should_stop):
            relevant = of_prefix.relevant_scans(busy[key])
            gets.extend(
                [_as_get(scan, key, None) for scan in relevant if key not in found[id(scan)]]
            )
    return gets


def _contents(scan: Operation) -> dict[bytes, bytes]:
    parts = [item.partition(EQUALS) for item in scan.outputs or ()]
    return {key: value for key, equals, value in parts if equals and key.startswith(scan.key)}


def _keys_with_prefix(prefix: bytes, known: Sequence[bytes]) -> Iterable[bytes]:
    for position in range(bisect_left(known, prefix), len(known)):
        if not known[position].startswith(prefix):
            return
        yield known[position]


def _as_get(scan: Operation, key: bytes, value: bytes | None) -> Operation:
    """Returns a get of `key` that read `value`, with the client and the times of `scan`."""
    return Operation(
        scan.client,
        OpKind.GET,
        key,
        scan.invoked_ns,
        scan.outcome,
        scan.returned_ns,
        output=value,
        node=scan.node,
        partition=scan.partition,
        receipt=scan.receipt,
    )
