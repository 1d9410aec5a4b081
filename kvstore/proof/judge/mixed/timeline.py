"""The sequence of states of one key."""

from bisect import bisect_left, bisect_right
from dataclasses import dataclass
from math import inf
from typing import Final

from kvstore.proof.judge.mixed.model import ABSENT, ModelRecord
from kvstore.proof.judge.mixed.schedule import LinearizationPoint
from kvstore.proof.judge.stream import RecordedChange

NO_PARTITION: Final = -1
"""A placeholder for the partition of a never-written key, which the history does not record."""


@dataclass(frozen=True, slots=True, eq=False)
class KeyState:
    """The state of a key between two consecutive changes."""

    record: ModelRecord
    revision: int
    """The earliest revision of the partition at which the key may be in this state."""
    moment: LinearizationPoint
    """The linearization point at which the state began."""
    change: RecordedChange | None = None
    """The change that began this state.

    None for the initial state, and for a key that is hidden because its TTL ran out: the change
    stream reports such an expiry later. Before release 0.12.0, it never did if a put came first.
    """
    expires_ns: float = inf
    """The earliest time at which the TTL can run out."""
    hidden_ns: float = -inf
    """For an expired key: the earliest time at which a read can find the key absent."""

    @property
    def value(self) -> bytes | None:
        """The key's value, or None if the key is absent."""
        return self.record.value


class KeyTimeline:
    """The states of one key in order. Position 0 is the initial, absent state."""

    def __init__(self, beginning: LinearizationPoint) -> None:
        self.states = [KeyState(ABSENT, 0, beginning)]
        self.partition = NO_PARTITION

    def append(self, state: KeyState) -> None:
        """Appends the key's next state, which must begin after the current last one."""
        state.moment.must_follow(self.states[-1].moment)
        self.states.append(state)

    def end_of(self, position: int) -> LinearizationPoint | None:
        """Returns the point at which the state at `position` ended, or None if it is the last."""
        return self.states[position + 1].moment if position + 1 < len(self.states) else None

    def between(self, start_ns: float, end_ns: float) -> range:
        """Returns the positions of the states that the key may have had between two times."""
        first = bisect_left(self.states, start_ns, key=lambda each: each.moment.latest_ns)
        last = bisect_right(self.states, end_ns, key=lambda each: each.moment.earliest_ns)
        return range(max(first - 1, 0), last)

    def at_revision(self, revision: int) -> range:
        """Returns the positions of the states that the key may have had at a partition revision."""
        end = bisect_right(self.states, revision, key=_revision)
        return range(bisect_left(self.states, self.states[end - 1].revision, key=_revision), end)


def _revision(state: KeyState) -> int:
    return state.revision
