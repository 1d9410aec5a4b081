"""The revisions of partitions over time, as far as linearizable responses reveal them."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from itertools import accumulate
from math import inf
from typing import Final

from kvstore.proof.judge.operation import Operation


class Revisions:
    """Bounds each partition's revision at any time, from the revisions that responses report."""

    def __init__(self, operations: Iterable[Operation]) -> None:
        answered: dict[int, list[Operation]] = {}
        for each in operations:
            if each.is_ok and each.is_linearizable and each.receipt and each.partition is not None:
                answered.setdefault(each.partition, []).append(each)
        self._of: Final = {partition: _Partition(those) for partition, those in answered.items()}

    def at_least(self, partition: int, at_ns: int) -> int:
        """Returns the highest revision of `partition` in any response before `at_ns`, or 0.

        The partition had at least this revision at `at_ns`.
        """
        of = self._of.get(partition)
        place = 0 if of is None else bisect_left(of.ended_ns, at_ns)
        return of.highest_before[place - 1] if of is not None and place else 0

    def at_most(self, partition: int, at_ns: int) -> float:
        """Returns the lowest revision of `partition` given to a request after `at_ns`, or inf.

        The partition had at most this revision at `at_ns`.
        """
        of = self._of.get(partition)
        place = 0 if of is None else bisect_right(of.began_ns, at_ns)
        return of.lowest_from[place] if of is not None and place < len(of.began_ns) else inf


class _Partition:
    """The revisions that one partition reported, indexed by the start and end of the requests."""

    def __init__(self, answered: list[Operation]) -> None:
        by_end = sorted(answered, key=lambda each: each.returned_ns or 0)
        self.ended_ns: Final = [each.returned_ns or 0 for each in by_end]
        self.highest_before: Final = list(accumulate(map(_revision, by_end), max))
        by_begin = sorted(answered, key=lambda each: each.invoked_ns)
        self.began_ns: Final = [each.invoked_ns for each in by_begin]
        self.lowest_from: Final = list(accumulate(map(_revision, reversed(by_begin)), min))[::-1]


def _revision(operation: Operation) -> int:
    return 0 if operation.receipt is None else operation.receipt.revision
