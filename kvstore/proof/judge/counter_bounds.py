"""Computes the lowest and highest value that a counter can have had during each read.

A counter is the difference of two sums that only grow: that of its applied increments, and that of
its applied decrements. Each sum is at most what has been invoked, and at least what has been
acknowledged. A read may prove that more was applied, and later reads must then include that too.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import accumulate
from operator import itemgetter
from typing import NamedTuple

from kvstore.proof.judge.operation import Operation

OperationAmount = tuple[Operation, int]
"""An operation and a number: the value that a read returned, or the amount of an increment."""
CounterStep = tuple[Operation, int, int | None]
"""An operation, the amount that it adds, and the value that it saw afterwards, if any."""


class WrongValue(NamedTuple):
    """A value outside the bounds `low` and `high`."""

    operation: Operation
    value: int
    low: int
    high: int
    earlier: OperationAmount | None
    """The read from which the broken bound follows; None if it follows from the writes alone."""


class _Sum:
    """What is known at one moment about the sum of the applied increments, or decrements."""

    __slots__ = (
        "acknowledged",
        "invoked",
        "invoked_unknown",
        "least",
        "proof",
        "proven_ns",
        "unknown",
    )

    def __init__(self) -> None:
        self.invoked = self.invoked_unknown = self.acknowledged = self.least = 0
        self.unknown = 0
        """The least that writes of unknown outcome have added."""
        self.proof: OperationAmount | None = None
        """The last read that has raised `least`."""
        self.proven_ns = -1

    def acknowledge(self, amount: int, invoked_ns: int) -> None:
        """Counts a write that has just returned."""
        self.acknowledged += amount
        if invoked_ns > self.proven_ns:
            self.least += amount
        else:  # `proof` may have seen this write already
            self.least = max(self.least, self.acknowledged + self.unknown)

    def prove(self, least: int, read: OperationAmount, now_ns: int) -> None:
        """Records that `read`, which has just returned, needs a sum of `least` or more."""
        self.least, self.proof, self.proven_ns = least, read, now_ns
        self.unknown = max(self.unknown, least - self.invoked + self.invoked_unknown)


def find_wrong_values(steps: Sequence[CounterStep]) -> Iterator[WrongValue]:
    """Yields the impossible values in `steps`, which must not include failed operations."""
    up, down = _Sum(), _Sum()
    # The sort is stable, so at equal times an invocation comes before a return.
    times_ns = [step[0].invoked_ns for step in steps] + [step[0].returned_ns or 0 for step in steps]
    count = len(steps)
    at_start = {}
    for event in sorted(range(2 * count), key=times_ns.__getitem__):
        operation, amount, value = steps[event - count]
        own, size = (up, amount) if amount > 0 else (down, -amount)
        if event < count:
            own.invoked += size
            if operation.returned_ns is None:
                own.invoked_unknown += size
            elif value is not None:
                at_start[event] = (
                    up.least,
                    up.acknowledged,
                    up.proof,
                    down.least,
                    down.acknowledged,
                    down.proof,
                )
            continue
        if operation.returned_ns is None:
            continue
        if size:
            own.acknowledge(size, operation.invoked_ns)
        if value is None:
            continue
        ups, acked_ups, up_proof, downs, acked_downs, down_proof = at_start.pop(event - count)
        own_up, own_down = (size, 0) if amount > 0 else (0, size)
        lowest, highest = own_up - down.invoked, up.invoked - own_down
        if lowest + ups <= value <= highest - downs:
            if (least := value + downs + own_down) > up.least:
                up.prove(least, (operation, value), operation.returned_ns)
            if (least := ups + own_up - value) > down.least:
                down.prove(least, (operation, value), operation.returned_ns)
        elif lowest + acked_ups <= value <= highest - acked_downs:
            proof = up_proof if value < lowest + ups else down_proof
            yield WrongValue(operation, value, lowest + ups, highest - downs, proof)
        else:
            yield WrongValue(operation, value, lowest + acked_ups, highest - acked_downs, None)


class CounterBounds:
    """The bounds of a counter's value during a read that follow from the writes alone.

    The counter starts at 0. Increments acknowledged before the read began must count, and others
    that began before it ended may count.
    """

    def __init__(self, increments: Sequence[OperationAmount]) -> None:
        self._ends_ns, self._acked_up, self._acked_down = _running_sums(
            [(each.returned_ns, n) for each, n in increments if each.returned_ns is not None]
        )
        self._starts_ns, self._begun_up, self._begun_down = _running_sums(
            [(each.invoked_ns, n) for each, n in increments]
        )

    def during(self, read: Operation) -> tuple[int, int]:
        """Returns the lowest and highest possible result of the completed `read`."""
        acked = bisect_left(self._ends_ns, read.invoked_ns)
        begun = bisect_right(self._starts_ns, read.returned_ns or read.invoked_ns)
        low = self._acked_up[acked] + self._begun_down[begun]
        return low, self._begun_up[begun] + self._acked_down[acked]


def _running_sums(amounts: list[tuple[int, int]]) -> tuple[list[int], list[int], list[int]]:
    """Returns the sorted times of `amounts`, and the sums of positive and of negative amounts."""
    amounts.sort(key=itemgetter(0))
    ups = accumulate([n if n > 0 else 0 for _moment, n in amounts], initial=0)
    downs = accumulate([n if n < 0 else 0 for _moment, n in amounts], initial=0)
    return [moment for moment, _n in amounts], list(ups), list(downs)
