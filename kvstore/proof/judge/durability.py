"""Counts the acknowledged writes of a history, and how many of them were checked for loss.

The other checkers can find a lost write only if its key was read after the write had returned.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from kvstore.proof.judge.judgement import Guarantee
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome

GUARANTEE_OF_WRITE: Final = {
    OpKind.PUT: Guarantee.REGISTERS,
    OpKind.CAS: Guarantee.REGISTERS,
    OpKind.DELETE: Guarantee.REGISTERS,
    OpKind.INCREMENT: Guarantee.COUNTERS,
    OpKind.APPEND: Guarantee.LISTS,
    OpKind.ADD: Guarantee.SETS,
    OpKind.REMOVE: Guarantee.SETS,
    OpKind.TRANSFER: Guarantee.BANKS,
    OpKind.TXN: Guarantee.TRANSACTIONS,
    OpKind.MIXED: Guarantee.MIXED,
}


@dataclass(slots=True)
class WriteCounts:
    """The acknowledged writes of a history."""

    acknowledged: Counter[Guarantee] = field(default_factory=Counter)
    unread: int = 0
    """The writes with a key that was not read afterwards."""
    checked: int = 0
    """The other writes, except those with a TTL, whose loss looks like an expiry."""


def count_writes(operations: Sequence[Operation]) -> WriteCounts:
    """Counts the acknowledged writes among all `operations` of a history."""
    reads, counts = _LastReads(operations), WriteCounts()
    expiries = {
        (each.client, each.invoked_ns)
        for each in operations
        if each.op is OpKind.DELETE and each.outcome is OpOutcome.UNKNOWN
    }
    for each in operations:
        if each.is_ok and (keys := _written_keys(each)):
            counts.acknowledged[GUARANTEE_OF_WRITE[each.op]] += 1
            if min(map(reads.began_ns, keys)) < (each.returned_ns or 0):
                counts.unread += 1
            elif (each.client, each.invoked_ns) not in expiries:
                counts.checked += 1
    return counts


class _LastReads:
    """When the last successful, linearizable read of each key began."""

    def __init__(self, operations: Sequence[Operation]) -> None:
        self._of_key: dict[bytes, int] = {}
        self._of_prefix: dict[bytes, int] = {}
        for each in operations:
            if each.is_ok and each.is_linearizable:
                last = self._of_prefix if each.op is OpKind.SCAN else self._of_key
                for key in _read_keys(each):
                    last[key] = max(last.get(key, 0), each.invoked_ns)
        self._prefix_lengths = set(map(len, self._of_prefix))

    def began_ns(self, key: bytes) -> int:
        """Returns the start of the last read or scan of `key`, or -1 if there was none."""
        scans = [self._of_prefix.get(key[:length], -1) for length in self._prefix_lengths]
        return max([self._of_key.get(key, -1), *scans])


def _read_keys(operation: Operation) -> list[bytes]:
    if operation.steps is not None:
        return [step.key for step in operation.steps if step.op is OpKind.GET]
    # The reference stream of the mixed workload covers all keys of its prefix.
    is_read = operation.is_read if operation.call is None else operation.call.is_reference
    return [operation.key] if is_read else []


def _written_keys(operation: Operation) -> list[bytes]:
    if operation.steps is not None:
        return [step.key for step in operation.steps if step.op is not OpKind.GET]
    if operation.call is not None:
        is_write = bool(operation.call.writes) and operation.call.refusal is None
    else:
        is_write = operation.op in GUARANTEE_OF_WRITE and operation.applied is not False
    return [operation.key] if is_write else []
