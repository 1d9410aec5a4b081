"""The CPU time of a simulated node, and a quota on it."""

from dataclasses import dataclass
from math import ceil
from typing import Final

from kvstore.generated.kvstore.v1.kv_pb2 import SECTION_KIND_SCAN_MERGED, BatchRequest
from kvstore.proof.simulation.runtime.kernel import NS_PER_S
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop

ROUND_NS: Final = 1_000_000
_SECTIONS_PER_MERGED_SCAN: Final = 4
"""A merged scan takes about as much CPU time as this many other sections."""


@dataclass(frozen=True, slots=True)
class WorkCosts:
    """The CPU time that a node is charged for each kind of work, and the period of its quota."""

    period_ns: int
    round_ns: int
    entry_ns: int = 0
    """For each log entry that a replica stores and applies."""
    call_ns: int = 0
    section_ns: int = 0
    """For each partition's share of a `Batch` call."""
    byte_ns: int = 0
    """For each byte of a request, so that batching does not make operations free."""
    ping_ns: int = 0
    connection_ns: int = 0


ONLY_ROUNDS: Final = WorkCosts(period_ns=100_000_000, round_ns=ROUND_NS)
"""A round costs far more than on real nodes, so that the few calls of a run exhaust a quota."""
ALL_WORK: Final = WorkCosts(
    period_ns=20_000_000,
    round_ns=700_000,
    entry_ns=120_000,
    call_ns=200_000,
    section_ns=120_000,
    ping_ns=60_000,
    connection_ns=600_000,
)
"""About the costs of an interpreted node. Needless calls then slow a node down, as in reality."""


class SimulatedCpu:
    """Counts a node's CPU time, and throttles the node as a cgroup does.

    A process that has used its `share` of a period stops until enough periods have begun to pay for
    that work. So the work of a busy node takes virtual time, and an idle node is not slow.
    """

    def __init__(self) -> None:
        self.share: float | None = None
        """The share of a core that the node may use; None if it has no limit."""
        self.costs = ONLY_ROUNDS
        self._used_ns = 0
        self._period = 0
        self._debt_ns = 0

    def limit(self, share: float | None, costs: WorkCosts = ONLY_ROUNDS) -> None:
        """Sets the quota, and what work costs from now on."""
        self.share, self.costs = share, costs
        self._period = self._debt_ns = 0

    def used_s(self) -> float:
        """Returns the CPU time so far."""
        return self._used_ns / NS_PER_S

    def charge_round(self, loop: ProcessLoop, entries: int = 0) -> None:
        """Charges a round that has committed `entries` log entries."""
        self.charge(loop, self.costs.round_ns + entries * self.costs.entry_ns)

    def charge_batch(self, loop: ProcessLoop, request: BatchRequest) -> None:
        """Charges the sections of a `Batch` call that starts. Its arrival has cost `call_ns`."""
        if self.costs.section_ns or self.costs.byte_ns:
            merged = request.kinds[:].count(SECTION_KIND_SCAN_MERGED)
            sections = len(request.kinds) + (_SECTIONS_PER_MERGED_SCAN - 1) * merged
            sections_ns = sections * self.costs.section_ns
            self.charge(loop, sections_ns + request.ByteSize() * self.costs.byte_ns)

    def charge(self, loop: ProcessLoop, cost_ns: int) -> None:
        """Charges work to the process of `loop`, and stops that process if it is over quota."""
        self._used_ns += cost_ns
        if self.share is None or not cost_ns:
            return
        now_ns, period_ns = loop.kernel.now_ns, self.costs.period_ns
        quota_ns, period = ceil(self.share * period_ns), now_ns // period_ns
        self._debt_ns = max(0, self._debt_ns - (period - self._period) * quota_ns) + cost_ns
        self._period = period
        if periods := self._debt_ns // quota_ns:
            loop.pause()
            loop.kernel.schedule_after(
                ((period + periods) * period_ns - now_ns + 1000) / NS_PER_S, loop.resume
            )
