"""Records all operations of a run for the history checker, and checks that reads are fresh.

All replicas of a partition apply the same log, so the log index that a response reports (in its
receipt) says exactly what it can have seen. A session read must include everything that its session
has seen. A stale read must include everything that was acknowledged before the age that it reports.
"""

from bisect import bisect_left
from collections.abc import Collection, Sequence
from typing import Final

from kvstore import Consistency, Receipt
from kvstore.proof.judge.finding import Violation
from kvstore.proof.judge.history import History
from kvstore.proof.judge.operation import READ_KINDS, Operation, OpKind, OpOutcome
from kvstore.proof.simulation.checkers.checker import CheckerHooks
from kvstore.proof.simulation.runtime.kernel import NS_PER_S, Kernel
from kvstore.proof.workloads.session import OperationJournal, RecordedResult

_INVARIANT: Final = "levels of reads"
_ROUNDING_NS: Final = 2_000_000
"""The partition's clock counts milliseconds."""

TtlWrite = tuple[Operation, float]
"""A write and its TTL in seconds. The write is a put, or a `cas` that keeps the value."""
ClockJumps = Sequence[tuple[int, float]]
"""The times at which clocks jumped ahead, in order, and by how many seconds."""


class FreshnessChecker:
    """Checks that each read was served from a state fresh enough for its consistency level.

    `clock_rate_min` is the rate of the slowest clock in the run. The check allows for it,
    because a slow clock makes a stale read report too low an age.
    """

    def __init__(self, clock_rate_min: float) -> None:
        self._clock_rate_min = clock_rate_min
        self._acknowledged: dict[int, tuple[list[int], list[int]]] = {}
        """By partition: when writes were acknowledged, and the highest index up to each time."""
        self._seen: dict[tuple[int, int], int] = {}
        """By client and partition: the highest index seen."""

    def on_write(self, client: int, receipt: Receipt, now_ns: int) -> None:
        """Records an acknowledged write. Must be called in chronological order."""
        times, indexes = self._acknowledged.setdefault(receipt.partition, ([], []))
        times.append(now_ns)
        indexes.append(max(receipt.index, indexes[-1] if indexes else 0))
        self._record_seen(client, receipt)

    def on_read(self, client: int, receipt: Receipt, invoked_ns: int) -> None:
        """Raises Violation if a read was served from a state that is too old for its level."""
        least, why = self._seen.get((client, receipt.partition), 0), "its session had seen"
        if receipt.level is Consistency.STALE:
            times, indexes = self._acknowledged.get(receipt.partition, ([], []))
            age_ns = int((receipt.age_s or 0.0) / self._clock_rate_min * NS_PER_S)
            position = bisect_left(times, invoked_ns - age_ns)
            least = indexes[position - 1] if position else 0
            why = f"{receipt.age_s} s before, as it said, there had been"
        if receipt.index < least:
            raise Violation(
                _INVARIANT,
                f"{receipt.node} served a {receipt.level.value} read of partition"
                f" {receipt.partition} from index {receipt.index}; {why} {least}",
            )
        self._record_seen(client, receipt)

    def _record_seen(self, client: int, receipt: Receipt) -> None:
        key = (client, receipt.partition)
        self._seen[key] = max(receipt.index, self._seen.get(key, 0))


class RunJournal(OperationJournal):
    """Records all operations of a run, in virtual time."""

    def __init__(
        self, kernel: Kernel, observers: CheckerHooks, freshness: FreshnessChecker
    ) -> None:
        super().__init__(lambda: kernel.now_ns)
        self.operations: Final[list[Operation]] = []
        self._kernel = kernel
        self._observers = observers
        self._freshness = freshness
        self._in_flight: dict[int, Operation] = {}
        self._ttl_writes: list[TtlWrite] = []
        self._ttl_keys: set[bytes] = set()
        """Keys with a TTL."""

    @property
    def in_flight(self) -> Collection[Operation]:
        """The operations in flight."""
        return self._in_flight.values()

    def begin(self, operation: Operation, ttl_s: float | None) -> None:
        """Records the start of an operation, and its TTL if it has one."""
        self.operations.append(operation)
        self._in_flight[id(operation)] = operation
        if ttl_s is not None:
            self._ttl_writes.append((operation, ttl_s))
            self._ttl_keys.add(operation.key)
        self._trace("invoke", operation, operation.input)

    def end(self, operation: Operation, result: RecordedResult, error: str | None) -> None:
        """Records the end of an operation, reports puts to checkers, and checks read freshness."""
        del self._in_flight[id(operation)]
        self._trace("return", operation, result.output, operation.outcome.value)
        if not operation.is_ok:
            return
        if operation.op is OpKind.PUT and operation.key not in self._ttl_keys:
            self._observers.notify("on_done", operation.key, operation.input)
        if result.receipt is not None:
            if operation.op in READ_KINDS:
                self._freshness.on_read(operation.client, result.receipt, operation.invoked_ns)
            else:
                self._freshness.on_write(
                    operation.client, result.receipt, operation.returned_ns or 0
                )

    def abandon(self, clients: Collection[int]) -> None:
        """Ends the operations of clients whose process died, leaving their outcomes unknown."""
        for operation in [each for each in self.in_flight if each.client in clients]:
            self.end(operation, RecordedResult(), None)

    def history(self, clock_rate_max: float, jumps: ClockJumps) -> History:
        """Returns all operations for the history checker, plus a delete for each possible expiry.

        The fastest clock's rate and the clock `jumps` determine how early a TTL can expire.
        """
        return History([*self.operations, *expiry_deletes(self._ttl_writes, clock_rate_max, jumps)])

    def _trace(self, kind: str, operation: Operation, value: bytes | None, *more: str) -> None:
        text = None if value is None else value[:16].decode()
        name, key = f"c{operation.client}", operation.key.decode()
        self._kernel.record(kind, name, operation.op.value, key, *more, text)


def expiry_deletes(
    ttls: Sequence[TtlWrite], clock_rate_max: float, jumps: ClockJumps
) -> list[Operation]:
    """Models the expiry of each value with a TTL as a delete of unknown outcome.

    The delete may take effect once, from the earliest expiry on, or never. The linearizability
    checker then detects keys that expired too early or came back.
    """
    writes: dict[tuple[bytes, bytes | None], list[TtlWrite]] = {}
    for operation, ttl_s in ttls:
        if operation.outcome is not OpOutcome.FAIL and operation.applied is not False:
            writes.setdefault((operation.key, operation.input), []).append((operation, ttl_s))
    return [
        Operation(
            client=0,
            op=OpKind.DELETE,
            key=key,
            invoked_ns=min(
                earliest_expiry_ns(*each, clock_rate_max, jumps)
                for each in _possibly_last_writes(of_value)
            ),
            outcome=OpOutcome.UNKNOWN,
        )
        for (key, _value), of_value in writes.items()
    ]


def _possibly_last_writes(ttls: Sequence[TtlWrite]) -> list[TtlWrite]:
    """Returns the writes that may have been the last to set the TTL of one value.

    `ttls` has the put of that value and the renewals of its TTL. A write is ruled out if a
    successful renewal is known to have come after it. Every renewal is known to have come
    after the put.
    """
    renewals = [each for each, _ttl_s in ttls if each.op is OpKind.CAS and each.applied]
    return [
        (each, ttl_s)
        for each, ttl_s in ttls
        if not (each.op is OpKind.PUT and renewals)
        and not any(
            each.returned_ns is not None and renewal.invoked_ns > each.returned_ns
            for renewal in renewals
        )
    ]


def earliest_expiry_ns(
    operation: Operation, ttl_s: float, clock_rate_max: float, jumps: ClockJumps
) -> int:
    """Returns the earliest time at which the TTL set by `operation` can expire.

    Assumes that the fastest clock measures the TTL, and that every clock jump counts against it.
    """
    at_ns, left_s = operation.invoked_ns, ttl_s
    for when_ns, ahead_s in jumps:
        if when_ns < at_ns:
            continue
        until_jump_s = (when_ns - at_ns) / NS_PER_S * clock_rate_max
        if until_jump_s >= left_s:
            break
        at_ns, left_s = when_ns, left_s - until_jump_s - ahead_s
        if left_s <= 0:
            break
    over_ns = at_ns + int(max(left_s, 0.0) / clock_rate_max * NS_PER_S)
    return max(operation.invoked_ns, over_ns - _ROUNDING_NS)
