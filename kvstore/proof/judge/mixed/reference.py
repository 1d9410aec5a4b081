"""The recorded change stream of the mixed workload's keys, ordered within each partition.

It is the reference against which the workload's calls are checked.
"""

from bisect import bisect_right
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

from kvstore.proof.judge.call import MixedCall
from kvstore.proof.judge.mixed.schedule import Contradiction
from kvstore.proof.judge.operation import Operation
from kvstore.proof.judge.stream import RecordedChange, RecordedStream

RecordedCall = tuple[Operation, MixedCall]
"""A call of the mixed workload, and the operation that holds its times and outcome."""


@dataclass(frozen=True, slots=True)
class ReferenceEntry:
    """One change in the recorded change stream."""

    change: RecordedChange
    seen_ns: int
    """A time by which the change had happened."""


class ReferenceStream:
    """The complete change stream of the mixed workload's keys, by partition.

    The history checker compares each call with this stream. The workload records the stream
    in parts, which this class joins.
    """

    def __init__(self, calls: Sequence[RecordedCall]) -> None:
        self.complete_ns = 0
        """Every write that took effect before this time is in the recorded stream."""
        found: dict[tuple[int, int], ReferenceEntry] = {}
        for operation, call in calls:
            if call.is_reference and call.stream is not None and operation.returned_ns is not None:
                self.complete_ns = max(self.complete_ns, operation.invoked_ns)
                for change in call.stream.changes:
                    entry = ReferenceEntry(change, operation.returned_ns)
                    found.setdefault((change.partition, change.revision), entry)
        self.partitions: dict[int, list[ReferenceEntry]] = {}
        for (partition, _revision), entry in sorted(found.items()):
            self.partitions.setdefault(partition, []).append(entry)

    def covers(self, operation: Operation) -> bool:
        """Returns whether `operation` succeeded before the end of the recorded change stream."""
        return operation.is_ok and (operation.returned_ns or 0) < self.complete_ns

    def between(self, partition: int, after: int, through: int) -> list[RecordedChange]:
        """Returns the changes of `partition` with after < revision ≤ through."""
        entries = self.partitions.get(partition, [])
        first, end = (bisect_right(entries, each, key=_revision) for each in (after, through))
        return [each.change for each in entries[first:end]]

    def check_watch(
        self, operation: Operation, stream: RecordedStream, keys: Collection[bytes]
    ) -> None:
        """Raises Contradiction unless a watch of `keys` delivered exactly their changes, in order.

        Empty `keys` means all keys.
        """
        for partition in sorted({*stream.through, *(each.partition for each in stream.changes)}):
            bounds = stream.after.get(partition, 0), stream.through.get(partition, 0)
            expected = [x for x in self.between(partition, *bounds) if not keys or x.key in keys]
            delivered = [each for each in stream.changes if each.partition == partition]
            if list(map(_without_previous, delivered)) != list(map(_without_previous, expected)):
                raise Contradiction(
                    f"a watch did not deliver the changes of partition {partition}",
                    operation,
                    reasons=[
                        f"delivered revisions: {[each.revision for each in delivered]}",
                        f"due revisions: {[each.revision for each in expected]}",
                    ],
                )


def _revision(entry: ReferenceEntry) -> int:
    return entry.change.revision


def _without_previous(change: RecordedChange) -> RecordedChange:
    """Returns `change` without its previous record, which only some watches request."""
    return replace(change, previous=None)
