"""What a client has heard about the load of the nodes (cluster/overload.py).

A busy node reports its delay in its responses. The client's timers that take a slow call for a
failure grow with that delay, because their map refreshes, hedges and new connections would slow
the node down further. Without such reports, the timers keep their usual times, so that a failover
takes no longer.

A node may hang just after its report. So that report postpones the search for new leaders by about
half a timeout at most. Searching sooner, or ending the report of a silent node, would let the many
clients of one hot node overload all the others.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from functools import partial
from typing import Final, NamedTuple

from kvstore.net.http2.keep_alive import PeerDelay

REPORT_S_MAX: Final = 15.0
"""A report holds for this long, unless a newer response of the node replaces it."""
_DELAYS_PER_TIMER: Final = 3
_OVERLOAD_TIMER_S: Final = 2.5
FAILOVER_S: Final = 1.2
"""The other nodes have replaced a hung leader after about this long."""


class _Report(NamedTuple):
    delay_s: float
    is_overloaded: bool
    is_crowded: bool
    until_s: float


class NodeDelays:
    """The latest report of each node that has a delay. Only the event loop may change it."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self.reports: dict[str, _Report] = {}
        """By address. Empty in a healthy cluster, so the frequent paths test only this."""
        self.on_overload_end: Callable[[], object] = int
        """Called when a node no longer counts as overloaded."""

    def record(
        self, address: str, delay_ms: int, is_overloaded: bool, is_crowded: bool = False
    ) -> None:
        """Records what a response of the node at `address` has said."""
        now_s = self._now_s()
        if delay_ms or self.reports:
            reports = {
                at: each
                for at, each in self.reports.items()
                if at != address and each.until_s > now_s
            }
            if delay_ms:
                reports[address] = _Report(
                    delay_ms / 1000, is_overloaded, is_crowded, now_s + REPORT_S_MAX
                )
            before = self.reports.get(address)
            self.reports = reports  # other threads may be reading the former dict
            if before is not None and before.is_overloaded and not (delay_ms and is_overloaded):
                self.on_overload_end()

    def of_peer(self, address: str) -> PeerDelay:
        """Returns what a connection to the node at `address` needs."""
        return PeerDelay(
            partial(self.timer_s, address=address),
            partial(self.record, address, is_overloaded=True),
        )

    def overloaded(self) -> dict[str, float]:
        """Returns the delay of each overloaded node, by address."""
        now_s = self._now_s()
        return {
            address: each.delay_s
            for address, each in self.reports.items()
            if each.is_overloaded and each.until_s > now_s
        }

    def is_crowded(self) -> bool:
        """Returns whether a node has said that more clients wait than can get a ticket in time."""
        now_s = self._now_s()
        return any(each.is_crowded and each.until_s > now_s for each in self.reports.values())

    def delay_s(self, address: str = "") -> float:
        """Returns the delay of the node at `address`, or else the longest delay of any node.

        The delay of an overloaded node counts for all, because the others wait for that node too.
        """
        now_s, delay_s = self._now_s(), 0.0
        for at, each in self.reports.items():
            if (each.is_overloaded or address in ("", at)) and each.until_s > now_s:
                delay_s = max(delay_s, each.delay_s)
        return delay_s

    def timer_s(self, usual_s: float, address: str = "") -> float:
        """Returns how long to wait for the node at `address`, where `usual_s` would be normal."""
        return max(usual_s, _DELAYS_PER_TIMER * self.delay_s(address)) if self.reports else usual_s

    def retry_timer_s(self, usual_s: float, address: str, timeout_s: float) -> float:
        """Returns when a call with `timeout_s` counts as slow, where `usual_s` would be normal.

        At a busy node, the call keeps two thirds of its time for a retry. In an overload, the delay
        may have grown since its last report, and a retry would only add to the load.
        """
        timer_s = self.timer_s(usual_s, address)
        if self.reports and self.overloaded():
            return max(timer_s, min(timeout_s / 2, _OVERLOAD_TIMER_S))
        return max(usual_s, min(timer_s, timeout_s / 3))

    def failover_timer_s(self, timer_s: float, suspects: Container[str], timeout_s: float) -> float:
        """Returns when to ask other nodes about the leaders at the addresses `suspects`.

        That is after `timer_s`. If the suspects may have hung, a call with `timeout_s` keeps half
        of that time for a new leader.
        """
        if self.may_have_hung(suspects):
            return min(timer_s, max(FAILOVER_S, timeout_s / 2))
        return timer_s

    def may_have_hung(self, suspects: Container[str]) -> bool:
        """Returns whether the only signs of an overload are reports of the silent `suspects`."""
        overloaded = self.overloaded()
        are_all_suspects = all(address in suspects for address in overloaded)
        return bool(overloaded) and are_all_suspects and not self.is_crowded()

    def note(self, address: str) -> str:
        """Returns what an error adds to the `address` of a node, if the cluster is overloaded."""
        if not (self.reports and (overloaded := self.overloaded())):
            return ""
        return ", overloaded" if address in overloaded else ", in an overloaded cluster"
