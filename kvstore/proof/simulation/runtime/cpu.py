"""The CPU time of a simulated node, and a quota on it."""

from __future__ import annotations

from math import ceil
from typing import Final

from kvstore.proof.simulation.runtime.kernel import NS_PER_S
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop

ROUND_NS: Final = 1_000_000
"""The CPU time that a round is charged. It is far more than on real nodes, so that the few calls of
a simulation exhaust a quota."""
_PERIOD_NS: Final = NS_PER_S // 10


class SimulatedCpu:
    """Counts a node's CPU time, and throttles the node as a cgroup does.

    Work takes no virtual time. But a process that has used its `share` of a period of 100 ms stops
    until enough periods have begun to pay for that work. So an idle node is not slow.
    """

    def __init__(self) -> None:
        self.share: float | None = None
        """The share of a core that the node may use; None if it has no limit."""
        self._used_ns = 0
        self._period = 0
        self._debt_ns = 0

    def used_s(self) -> float:
        """Returns the CPU time so far."""
        return self._used_ns / NS_PER_S

    def charge_round(self, loop: ProcessLoop) -> None:
        """Charges a round to the process of `loop`, and stops that process if it is over quota."""
        self._used_ns += ROUND_NS
        if self.share is None:
            return
        now_ns, quota_ns = loop.kernel.now_ns, ceil(self.share * _PERIOD_NS)
        period = now_ns // _PERIOD_NS
        self._debt_ns = max(0, self._debt_ns - (period - self._period) * quota_ns) + ROUND_NS
        self._period = period
        if periods := self._debt_ns // quota_ns:
            loop.pause()
            loop.kernel.schedule_after(
                ((period + periods) * _PERIOD_NS - now_ns + 1000) / NS_PER_S, loop.resume
            )
