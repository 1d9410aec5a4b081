"""Which node to ask for the events of which partition, and when. It does no I/O.

Any replica can tell. The leader hears of changes first, so it is asked where it is known.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from random import Random
from typing import Final

from kvstore.client.dispatch.routing import Routing
from kvstore.client.transport.retry import backoff_s
from kvstore.cluster.ids import PartitionId, ReplicaId

AT_ONCE: Final = 2
"""So many other replicas are asked without a pause when one did not answer."""


class Sources:
    """See the module."""

    def __init__(self, routing: Routing, random: Random, now_s: Callable[[], float]) -> None:
        self._routing = routing
        self._random = random
        self._now_s = now_s
        self._failures: dict[int, int] = {}
        """By partition, how many answers in a row were of no help."""
        self._not_before_s: dict[int, float] = {}
        self.problem = "no node has answered yet"
        """Why the last answer was of no help."""

    def of(self, partitions: Iterable[int]) -> tuple[dict[ReplicaId, list[int]], float]:
        """What to ask each node for now, and how long the rest has to wait."""
        now_s = self._now_s()
        found: dict[ReplicaId, list[int]] = {}
        waits_s = 0.0
        for partition in partitions:
            left_s = self._not_before_s.get(partition, now_s) - now_s
            if left_s > 0:
                waits_s = min(waits_s or left_s, left_s)
            else:
                node = self._routing.target(PartitionId(partition))
                found.setdefault(node.replica, []).append(partition)
        return found, waits_s

    def served(self, partition: int) -> None:
        """A node has answered for `partition`."""
        if partition in self._failures:
            del self._failures[partition]
            self._not_before_s.pop(partition, None)

    def is_in_doubt(self, partition: int) -> bool:
        """Whether the last node that was asked for `partition` did not answer."""
        return partition in self._failures

    def failed(self, partitions: Iterable[int], replica: ReplicaId, problem: str) -> None:
        """`replica` was of no help for `partitions`: others are asked first."""
        self.problem = problem
        for partition in partitions:
            self._routing.blame(PartitionId(partition), replica)
            self._pause(partition, AT_ONCE)

    def not_yet(self, partition: int, problem: str) -> None:
        """The right node was asked, and cannot tell before something has happened there."""
        self.problem = problem
        self._pause(partition, 0)

    def _pause(self, partition: int, free: int) -> None:
        """Has `partition` wait, longer each time, but for the first `free` times."""
        failures = self._failures[partition] = self._failures.get(partition, 0) + 1
        if failures > free:
            pause_s = backoff_s(failures - free, self._random)
            self._not_before_s[partition] = self._now_s() + pause_s
