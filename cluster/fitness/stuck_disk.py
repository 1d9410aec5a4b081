"""Detects a stuck disk by timing log writes in ticks. handover.py says how a leader reacts.

```
            a write takes stuck_ticks            the write ends
 HEALTHY ───────────────────────────────▶ STUCK ─────────────────▶ RECOVERING
     ▲                                      ▲                       │ │
     │                                      └─ another write stalls ┘ │
     └────────────── no write stalls for recovery_ticks ──────────────┘
```

A leader applies only entries that its own disk has, and accepts no proposals while its own write is
in progress. So a stuck disk stalls the leader's writes.

A leader whose disk hangs gives up its leadership, after two to four election timeouts. If no other
node could lead, the leader keeps its role, because reads need no disk.
"""

from dataclasses import dataclass
from enum import Enum, auto, unique


@unique
class DiskState(Enum):
    """The health of a node's disk, judged by how long log writes take."""

    HEALTHY = auto()
    STUCK = auto()
    """A write has been in progress for too long, so this node cannot send votes or
    acknowledgements."""
    RECOVERING = auto()
    """The disk was stuck recently."""


@dataclass(frozen=True, slots=True)
class DiskTimeout:
    """Three timeouts, in ticks, for handling a disk whose writes hang.

    They say when the disk counts as stuck, when the node's leaders step down, and when the
    disk is trusted again. Raises ValueError unless the three are in ascending order.
    """

    stuck_ticks: int
    """How long a write may take before the disk counts as stuck."""
    step_down_ticks: int
    """How long a write may take before a leader that could not transfer leadership steps down."""
    recovery_ticks: int
    """How long the disk must go without a stuck write to be trusted again."""

    def __post_init__(self) -> None:
        if not 1 <= self.stuck_ticks < self.step_down_ticks <= self.recovery_ticks:
            raise ValueError(f"the timeouts of {self} must be in ascending order")

    @classmethod
    def from_election_timeout(cls, election_ticks_max: int) -> DiskTimeout:
        """Derives the disk timeouts from the maximum election timeout.

        A write counts as stuck after 2 election timeouts, and leaders step down after 4. The
        disk is trusted again after 8 election timeouts without a stuck write.
        """
        return cls(2 * election_ticks_max, 4 * election_ticks_max, 8 * election_ticks_max)


class DiskWatch:
    """Derives the `DiskState` from the number of ticks that each log write takes."""

    __slots__ = ("_recovery_ticks_left", "_timeout", "_write", "_writing_ticks")

    def __init__(self, timeout: DiskTimeout) -> None:
        self._timeout = timeout
        self._write: int | None = None
        self._writing_ticks = 0
        self._recovery_ticks_left = 0

    @property
    def state(self) -> DiskState:
        """The disk's state as of the last tick."""
        if self._writing_ticks >= self._timeout.stuck_ticks:
            return DiskState.STUCK
        return DiskState.RECOVERING if self._recovery_ticks_left else DiskState.HEALTHY

    @property
    def writing_ticks(self) -> int:
        """How many ticks the current write has taken so far."""
        return self._writing_ticks

    def tick(self, write: int | None) -> None:
        """Advances by one tick. `write` is the number of the write in progress, if any."""
        if write is not None and write == self._write:
            self._writing_ticks += 1
        else:
            self._write, self._writing_ticks = write, 0
        if self._writing_ticks >= self._timeout.stuck_ticks:
            self._recovery_ticks_left = self._timeout.recovery_ticks
        elif self._recovery_ticks_left:
            self._recovery_ticks_left -= 1
