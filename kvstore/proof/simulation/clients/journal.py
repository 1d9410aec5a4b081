"""The operations of all clients of a run, for the judge, and checks that need more than the judge.

All replicas of a partition apply one log. So the index in a receipt says all that an answer can
have seen: a session read lacks nothing that its session had seen, and a stale read nothing that was
acknowledged before the age that it states.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Sequence
from typing import Final

from kvstore.client import Consistency, Receipt
from kvstore.proof.judge.finding import Violation
from kvstore.proof.judge.history import History
from kvstore.proof.judge.operation import READS, Ending, Kind, Operation
from kvstore.proof.simulation.checkers.checker import Observers
from kvstore.proof.simulation.runtime.kernel import NS_PER_S, Kernel
from kvstore.proof.workloads.session import Answer, Journal

_INVARIANT: Final = "levels of reads"
_ROUNDING_NS: Final = 2_000_000
"""The partition's clock counts milliseconds."""

Ttl = tuple[Operation, float]
"""A write with the seconds that it gives its key: a put, or a `cas` that leaves the value."""
Jumps = Sequence[tuple[int, float]]
"""When clocks went ahead, in the order of time, and by how many seconds."""


class Levels:
    """Checks receipts. `slowest` is the rate of the slowest clock: an age by it is longer."""

    def __init__(self, slowest: float) -> None:
        self._slowest = slowest
        self._acknowledged: dict[int, tuple[list[int], list[int]]] = {}
        """By partition: when writes were acknowledged, and the greatest index up to then."""
        self._seen: dict[tuple[int, int], int] = {}
        """By client and partition: the greatest index."""

    def on_write(self, client: int, receipt: Receipt, now_ns: int) -> None:
        """A client hears that its write was done; to be called in the order of time."""
        times, indexes = self._acknowledged.setdefault(receipt.partition, ([], []))
        times.append(now_ns)
        indexes.append(max(receipt.index, indexes[-1] if indexes else 0))
        self._see(client, receipt)

    def on_read(self, client: int, receipt: Receipt, invoked_ns: int) -> None:
        """A client is answered; raises Violation."""
        least, why = self._seen.get((client, receipt.partition), 0), "its session had seen"
        if receipt.level is Consistency.STALE:
            times, indexes = self._acknowledged.get(receipt.partition, ([], []))
            age_ns = int((receipt.age_s or 0.0) / self._slowest * NS_PER_S)
            place = bisect_left(times, invoked_ns - age_ns)
            least = indexes[place - 1] if place else 0
            why = f"{receipt.age_s} s before, as it said, there had been"
        if receipt.index < least:
            raise Violation(
                _INVARIANT,
                f"{receipt.node} served a {receipt.level.value} read of partition"
                f" {receipt.partition} from index {receipt.index}; {why} {least}",
            )
        self._see(client, receipt)

    def _see(self, client: int, receipt: Receipt) -> None:
        key = (client, receipt.partition)
        self._seen[key] = max(receipt.index, self._seen.get(key, 0))


class RunJournal(Journal):
    """Keeps all operations of a run. Its times are virtual."""

    def __init__(self, kernel: Kernel, observers: Observers, levels: Levels) -> None:
        super().__init__(lambda: kernel.now_ns)
        self.operations: Final[list[Operation]] = []
        self._kernel = kernel
        self._observers = observers
        self._levels = levels
        self._under_way: dict[int, Operation] = {}
        self._expirer: list[Ttl] = []
        self._mortals: set[bytes] = set()
        """Keys with a lifetime."""

    @property
    def under_way(self) -> Collection[Operation]:
        """Those that have not ended."""
        return self._under_way.values()

    def begin(self, operation: Operation, ttl_s: float | None) -> None:
        """See Journal."""
        self.operations.append(operation)
        self._under_way[id(operation)] = operation
        if ttl_s is not None:
            self._expirer.append((operation, ttl_s))
            self._mortals.add(operation.key)
        self._note("invoke", operation, operation.input)

    def end(self, operation: Operation, answer: Answer, error: str | None) -> None:
        """See Journal."""
        del self._under_way[id(operation)]
        self._note("return", operation, answer.output, operation.outcome.value)
        if not operation.is_ok:
            return
        if operation.op is Kind.PUT and operation.key not in self._mortals:
            self._observers.tell("on_done", operation.key, operation.input)
        if answer.receipt is not None:
            if operation.op in READS:
                self._levels.on_read(operation.client, answer.receipt, operation.invoked_ns)
            else:
                self._levels.on_write(operation.client, answer.receipt, operation.returned_ns or 0)

    def abandon(self, clients: Collection[int]) -> None:
        """The process of these clients has ended: nobody hears how their operations end."""
        for operation in [each for each in self.under_way if each.client in clients]:
            self.end(operation, Answer(), None)

    def history(self, fastest: float, jumps: Jumps) -> History:
        """All of it for the judge. `fastest` is the rate of the fastest clock."""
        return History([*self.operations, *ends_of(self._expirer, fastest, jumps)])

    def _note(self, kind: str, operation: Operation, value: bytes | None, *more: str) -> None:
        text = None if value is None else value[:16].decode()
        name, key = f"c{operation.client}", operation.key.decode()
        self._kernel.note(kind, name, operation.op.value, key, *more, text)


def ends_of(ttls: Sequence[Ttl], fastest: float, jumps: Jumps) -> list[Operation]:
    """The ends of all values with a lifetime, as deletes that may happen once from then on, or not.

    The judge of registers then finds a key that ended too early, and one that came back.
    """
    writes: dict[tuple[bytes, bytes | None], list[Ttl]] = {}
    for operation, ttl_s in ttls:
        if operation.outcome is not Ending.FAIL and operation.applied is not False:
            writes.setdefault((operation.key, operation.input), []).append((operation, ttl_s))
    return [
        Operation(
            client=0,
            op=Kind.DELETE,
            key=key,
            invoked_ns=min(
                earliest_expiry_ns(*each, fastest, jumps) for each in _may_be_last(of_value)
            ),
            outcome=Ending.UNKNOWN,
        )
        for (key, _value), of_value in writes.items()
    ]


def _may_be_last(ttls: Sequence[Ttl]) -> list[Ttl]:
    """Those which may be the one that holds: none is known to have come after them. A new lifetime
    for a value comes after its put."""
    renewals = [each for each, _ttl_s in ttls if each.op is Kind.CAS and each.applied]
    return [
        (each, ttl_s)
        for each, ttl_s in ttls
        if not (each.op is Kind.PUT and renewals)
        and not any(
            each.returned_ns is not None and renewal.invoked_ns > each.returned_ns
            for renewal in renewals
        )
    ]


def earliest_expiry_ns(operation: Operation, ttl_s: float, fastest: float, jumps: Jumps) -> int:
    """When the lifetime that `operation` gave can be over, if the fastest clock counts, and each
    that went ahead counted then."""
    at_ns, left_s = operation.invoked_ns, ttl_s
    for when_ns, ahead_s in jumps:
        if when_ns < at_ns:
            continue
        until_jump_s = (when_ns - at_ns) / NS_PER_S * fastest
        if until_jump_s >= left_s:
            break
        at_ns, left_s = when_ns, left_s - until_jump_s - ahead_s
        if left_s <= 0:
            break
    over_ns = at_ns + int(max(left_s, 0.0) / fastest * NS_PER_S)
    return max(operation.invoked_ns, over_ns - _ROUNDING_NS)
