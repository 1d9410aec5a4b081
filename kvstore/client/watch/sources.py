"""Decides which node to poll for each partition, and when. Does no I/O.

Any replica can serve events. The leader sees changes first, so it is preferred if it is known.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from random import Random
from typing import Final

from kvstore.client.dispatch.routing import Routing
from kvstore.client.transport.retry import backoff_s
from kvstore.cluster.ids import PartitionId, ReplicaId

IMMEDIATE_RETRIES: Final = 2
"""After a failure, this many other replicas are tried before the backoff begins."""


class PollTargets:
    """Chooses the replica to poll for each partition, and backs off after failures."""

    def __init__(self, routing: Routing, random: Random, now_s: Callable[[], float]) -> None:
        self._routing = routing
        self._random = random
        self._now_s = now_s
        self._failures: dict[int, int] = {}
        """The number of consecutive failed polls, by partition."""
        self._not_before_s: dict[int, float] = {}
        self.problem = "no node has answered yet"
        """The cause of the most recent poll failure."""

    def assign(self, partitions: Iterable[int]) -> tuple[dict[ReplicaId, list[int]], float]:
        """Groups `partitions` by the replica to poll, leaving out those that are backing off.

        Also returns the seconds until the first backoff ends, or 0 if there is none.
        """
        now_s = self._now_s()
        found: dict[ReplicaId, list[int]] = {}
        waits_s = 0.0
        for partition in partitions:
            left_s = self._not_before_s.get(partition, now_s) - now_s
            if left_s > 0:
                waits_s = min(waits_s or left_s, left_s)
            else:
                node = self._routing.presumed_leader(PartitionId(partition))
                found.setdefault(node.replica, []).append(partition)
        return found, waits_s

    def record_success(self, partition: int) -> None:
        """Records a successful poll of `partition`, which ends its backoff."""
        if partition in self._failures:
            del self._failures[partition]
            self._not_before_s.pop(partition, None)

    def is_failing(self, partition: int) -> bool:
        """Returns whether the last poll of `partition` failed."""
        return partition in self._failures

    def record_failure(self, partitions: Iterable[int], replica: ReplicaId, problem: str) -> None:
        """Records that `replica` did not serve `partitions`, so that others are tried first."""
        self.problem = problem
        for partition in partitions:
            self._routing.avoid_replica(PartitionId(partition), replica)
            self._back_off(partition, IMMEDIATE_RETRIES)

    def record_no_history(self, partition: int, problem: str) -> None:
        """Backs off because `partition` keeps no history yet. No replica is marked as failed."""
        self.problem = problem
        self._back_off(partition, 0)

    def _back_off(self, partition: int, immediate_retries: int) -> None:
        """Counts a failure, and backs off increasingly after the first `immediate_retries`."""
        failures = self._failures[partition] = self._failures.get(partition, 0) + 1
        if failures > immediate_retries:
            pause_s = backoff_s(failures - immediate_retries, self._random)
            self._not_before_s[partition] = self._now_s() + pause_s
