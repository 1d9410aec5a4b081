"""Checks that each appearance and disappearance of a set's element has a write of its own.

A read or an acknowledged write *observes* an element as present or absent. If one observation
precedes an opposite one, an add or a remove took effect in between. Each write takes effect at most
once, also if its outcome is unknown. So a write that was read cannot be undone or repeated.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Sequence
from heapq import heappop, heappush
from operator import itemgetter
from typing import Final

from kvstore.codec.text import to_cell
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.operation import Operation

NEVER_NS: Final = 1 << 80
_OVERLAPPING_MAX: Final = 2
"""The most reads that are considered on each side of a change."""
_Observation = tuple[int, int, bool, Operation]
"""The times of return and invocation, whether the element was present, and the operation."""


class SetChanges:
    """Where the elements of a set appear and disappear, in reads sorted by invocation."""

    def __init__(self) -> None:
        self._reads: list[Operation] = []
        self._members: set[bytes] = set()
        self.positions: Final[defaultdict[bytes, list[int]]] = defaultdict(list)
        """For each element, the positions of the reads that differ from their predecessors."""

    def add_read(self, read: Operation, members: set[bytes]) -> None:
        """Adds the next read."""
        for value in members ^ self._members:
            self.positions[value].append(len(self._reads))
        self._reads.append(read)
        self._members = members

    def judge(
        self, value: bytes, adds: Sequence[Operation], removes: Sequence[Operation]
    ) -> Finding | None:
        """Returns a finding for the first change of an element that no write can have caused."""
        observations = self._reads_around_changes(value)
        for writes, is_present in ((adds, True), (removes, False)):
            observations += [
                (each.returned_ns, each.invoked_ns, is_present, each)
                for each in writes
                if each.returned_ns is not None
            ]
        observations.sort(key=itemgetter(0))
        for writes, is_present, verdict in (
            (removes, False, "lost: it was present, and no remove explains its absence"),
            (adds, True, "resurrected: it was absent, and no add explains its return"),
        ):
            if evidence := _unexplained_change(observations, writes, is_present):
                return Finding("set", f'"{to_cell(value)}" is {verdict}', evidence)
        return None

    def _reads_around_changes(self, value: bytes) -> list[_Observation]:
        """Returns the first and last few of each run of reads that agree about `value`."""
        reads, found = self._reads, []
        start, is_present = 0, False
        for end in (*self.positions[value], len(reads)):
            if end - start <= 2 * _OVERLAPPING_MAX:
                run = reads[start:end]
            else:
                run = reads[start : start + _OVERLAPPING_MAX] + reads[end - _OVERLAPPING_MAX : end]
            found += [(each.returned_ns or 0, each.invoked_ns, is_present, each) for each in run]
            start, is_present = end, not is_present
        return found


def _unexplained_change(
    observations: Iterable[_Observation], writes: Sequence[Operation], to_present: bool
) -> tuple[Operation, ...]:
    """Returns two observations with a change for which none of `writes` is left, or ().

    Takes the changes whose intervals do not overlap, and gives each the write that ends first.
    """
    waiting = sorted([(each.invoked_ns, end_ns(each)) for each in writes], reverse=True)
    unused_until_ns: list[int] = []
    # The opposite observations since the last change, each invoked later than the one before.
    returns_ns: list[int] = [-1] if to_present else []
    opposite: list[Operation | None] = [None] if to_present else []  # a set starts empty
    latest_ns = -1
    for returned_ns, invoked_ns, is_present, operation in observations:
        if is_present is not to_present:
            if invoked_ns > latest_ns:
                latest_ns = invoked_ns
                returns_ns.append(returned_ns)
                opposite.append(operation)
        elif returns_ns and returns_ns[0] < invoked_ns:
            before = opposite[bisect_left(returns_ns, invoked_ns) - 1]
            while waiting and waiting[-1][0] <= returned_ns:
                heappush(unused_until_ns, waiting.pop()[1])
            while before and unused_until_ns and unused_until_ns[0] < before.invoked_ns:
                heappop(unused_until_ns)
            if not unused_until_ns:
                return (before, operation) if before else (operation,)
            heappop(unused_until_ns)
            returns_ns, opposite, latest_ns = [], [], returned_ns
    return ()


def end_ns(operation: Operation) -> int:
    """Returns when `operation` ended. One without a response never does."""
    return NEVER_NS if operation.returned_ns is None else operation.returned_ns
