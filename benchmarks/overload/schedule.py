"""When calls arrive, and the figures that follow from their outcomes. Does no I/O."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from benchmarks.scale_out.callers import Call

FACTORS: Final = (0.5, 1, 2, 3, 5)
"""The offered rates, as multiples of the capacity."""
RECOVERY_FACTOR: Final = 0.6
LATE_SUCCESS: Final = "succeeded after the timeout"
_TIMEOUTS_OF_A_POINT: Final = 3
_TIMEOUTS_OF_RECOVERY: Final = 4
_RECOVERED_SHARE: Final = 0.99


@dataclass(frozen=True, slots=True)
class Point:
    """What a store made of one offered rate."""

    factor: float
    offered_per_s: float
    successful_per_s: float
    failures: Counter[str]
    """The failures of the calls that arrived at this rate, by kind."""
    unknown: int
    """How many of the failed calls may have been applied."""
    delay_s: float
    """The longest time by which the load began a call late."""


@dataclass(frozen=True, slots=True)
class Schedule:
    """Each of FACTORS in turn and then RECOVERY_FACTOR, without a pause."""

    capacity_per_s: float
    timeout_s: float

    @property
    def point_s(self) -> float:
        """How long each of FACTORS lasts."""
        return _TIMEOUTS_OF_A_POINT * self.timeout_s

    @property
    def drop_s(self) -> float:
        """When the overload ends."""
        return len(FACTORS) * self.point_s

    @property
    def end_s(self) -> float:
        """When the arrivals end."""
        return self.drop_s + _TIMEOUTS_OF_RECOVERY * self.timeout_s

    def _phases(self) -> list[tuple[float, float, float]]:
        """Returns the factor, the start and the end of each phase."""
        starts = [number * self.point_s for number in range(len(FACTORS) + 1)]
        ends = [*starts[1:], self.end_s]
        return list(zip((*FACTORS, RECOVERY_FACTOR), starts, ends, strict=True))

    def arrivals(self, random: Random) -> list[float]:
        """Returns the times at which calls are due: a Poisson process in each phase."""
        times = []
        for factor, due_s, end_s in self._phases():
            while (due_s := due_s + random.expovariate(factor * self.capacity_per_s)) < end_s:
                times.append(due_s)
        return times

    def points(self, calls: Sequence[Call]) -> list[Point]:
        """Returns a point for each of FACTORS, and last one for the recovery."""
        return [self._point(calls, *phase) for phase in self._phases()]

    def _point(self, calls: Sequence[Call], factor: float, start_s: float, end_s: float) -> Point:
        # The rates leave out the first timeout, in which calls of the phase before still end.
        from_s = start_s + self.timeout_s
        arrived = [each for each in calls if start_s <= each.due_s < end_s]
        successful = sum(
            from_s <= each.ended_s < end_s for each in calls if not self._failure(each)
        )
        return Point(
            factor,
            sum(each.due_s >= from_s for each in arrived) / (end_s - from_s),
            successful / (end_s - from_s),
            Counter(filter(None, map(self._failure, arrived))),
            sum(each.is_unknown for each in arrived),
            max([0.0, *(each.began_s - each.due_s for each in arrived)]),
        )

    def recovery_s(self, calls: Sequence[Call]) -> float | None:
        """Returns the time from the drop until calls succeed again, or None if they do not.

        That is the end of the first successful call from which on nearly all succeed, for at least
        a timeout. `calls` are in the order of their arrival.
        """
        later = [each for each in calls if each.due_s >= self.drop_s]
        successful = sum(not self._failure(each) for each in later)
        for position, call in enumerate(later):
            if call.due_s > self.end_s - self.timeout_s:
                break
            if not self._failure(call):
                if successful >= _RECOVERED_SHARE * (len(later) - position):
                    return call.ended_s - self.drop_s
                successful -= 1
        return None

    def _failure(self, call: Call) -> str:
        """Holds all calls to one deadline, although a scan's timeout applies to each page."""
        is_late = call.ended_s - call.began_s > self.timeout_s
        return call.failure or (LATE_SUCCESS if is_late else "")
