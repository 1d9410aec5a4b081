"""Detects a node that is short of CPU: its ticks are late, although its peers get more CPU time.

A node that is merely busy has late ticks too, but uses more CPU time than its peers. Handing its
groups over would only pass the load around. On a busy host, the ticks of all nodes are late.

Periods are measured by the clock, because a node that is short of CPU skips ticks. A single pause
is one period, however long it is. Nodes tell each other their figures in link probes (../links.py).
"""

from collections.abc import Sequence
from typing import Final

from kvstore.cluster.fitness.verdict import SLOWER_FACTOR, SlowVerdict
from kvstore.cluster.links import CpuFigures

LAG_S_MAX: Final = 0.01
"""A node whose ticks are on average no later than this is never short of CPU."""


class SlowCpuWatch:
    """Measures a node's ticks and CPU time, and compares them with those of its peers."""

    def __init__(self, period_s: float) -> None:
        self._period_s = period_s
        self._verdict = SlowVerdict(6, 8)
        self._began: tuple[float, float] | None = None
        """The time and the CPU time at which the present period began."""
        self._work_s = 0.0
        self._ticks = 0
        self._lag_s = 0.0
        self._waited_s = 0.0
        self.figures: CpuFigures | None = None
        """The figures of the last period; None before it has ended."""
        self.wait_s = 0.0
        """The mean lag in the last period, without the lag that the node's own work explains."""
        self.slow_figures = CpuFigures(0.0, 0.0)
        """The figures of the last bad period."""

    @property
    def is_slow(self) -> bool:
        """Whether the node counts as short of CPU."""
        return self._verdict.is_slow

    def tick(self, now_s: float, lag_s: float, cpu_s: float, read_s: float = 0.0) -> bool:
        """Records a tick that is `lag_s` late, and returns whether it has ended a period.

        `cpu_s` is the total CPU time of the thread that runs the ticks, and `read_s` its total
        time in reads from the engine, which may wait for a disk.
        """
        worked_s, self._work_s = cpu_s + read_s - self._work_s, cpu_s + read_s
        if self._began is None:
            self._began = (now_s, cpu_s)
            return False
        self._ticks += 1
        self._lag_s += max(0.0, lag_s)
        self._waited_s += lag_s if lag_s > worked_s else 0.0
        took_s = now_s - self._began[0]
        if took_s < self._period_s:
            return False
        self.figures = CpuFigures(self._lag_s / self._ticks, (cpu_s - self._began[1]) / took_s)
        self.wait_s = self._waited_s / self._ticks
        self._began, self._ticks, self._lag_s, self._waited_s = (now_s, cpu_s), 0, 0.0, 0.0
        return True

    def review(self, peers: Sequence[CpuFigures]) -> None:
        """Judges the last period, given the figures of the live peers that report any."""
        own = self.figures
        if own is None:
            return
        is_bad = self.wait_s > LAG_S_MAX
        if peers:
            # Of two middle values, take the one that speaks for this node.
            lag_s = sorted([each.lag_s for each in peers])[len(peers) // 2]
            share = sorted([each.share for each in peers])[(len(peers) - 1) // 2]
            is_bad &= self.wait_s > SLOWER_FACTOR * lag_s
            if is_bad and own.share >= share:
                if self.is_slow:
                    return  # it catches up, or its peers are idle
                is_bad = False
        elif is_bad:
            return  # the other nodes may be just as late
        if is_bad:
            self.slow_figures = own
        self._verdict.record(is_bad=is_bad)
