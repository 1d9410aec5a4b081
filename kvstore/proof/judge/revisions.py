"""The revisions of partitions over time, as far as linearizable responses reveal them."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from itertools import accumulate
from math import inf
from typing import Final

from kvstore.proof.judge.operation import Operation


class RevisionBounds:
    """Bounds each partition's revision at any time, from the revisions that responses report."""

    def __init__(self, operations: Iterable[Operation]) -> None:
        responses: dict[int, list[Operation]] = {}
        for each in operations:
            if each.is_ok and each.is_linearizable and each.receipt and each.partition is not None:
                responses.setdefault(each.partition, []).append(each)
        self._partitions: Final = {
            partition: _PartitionRevisions(those) for partition, those in responses.items()
        }

    def at_least(self, partition: int, at_ns: int) -> int:
        """Returns the highest revision of `partition` in any response before `at_ns`, or 0.

        The partition had at least this revision at `at_ns`.
        """
        known = self._partitions.get(partition)
        position = 0 if known is None else bisect_left(known.ended_ns, at_ns)
        return known.highest_before[position - 1] if known is not None and position else 0

    def at_most(self, partition: int, at_ns: int) -> float:
        """Returns an upper bound on the revision that `partition` had at `at_ns`.

        The bound is the lowest revision reported to any request that began after `at_ns`, or
        inf if there was no such request.
        """
        known = self._partitions.get(partition)
        position = 0 if known is None else bisect_right(known.began_ns, at_ns)
        return (
            known.lowest_from[position]
            if known is not None and position < len(known.began_ns)
            else inf
        )


class _PartitionRevisions:
    """The revisions that one partition reported, indexed by the start and end of the requests."""

    def __init__(self, responses: list[Operation]) -> None:
        by_end = sorted(responses, key=lambda each: each.returned_ns or 0)
        self.ended_ns: Final = [each.returned_ns or 0 for each in by_end]
        self.highest_before: Final = list(accumulate(map(_revision, by_end), max))
        by_begin = sorted(responses, key=lambda each: each.invoked_ns)
        self.began_ns: Final = [each.invoked_ns for each in by_begin]
        self.lowest_from: Final = list(accumulate(map(_revision, reversed(by_begin)), min))[::-1]


def _revision(operation: Operation) -> int:
    return 0 if operation.receipt is None else operation.receipt.revision
