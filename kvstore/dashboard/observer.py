"""Polls a cluster's status, metrics and hot keys, and keeps the last minutes of activity."""

import asyncio
import time
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from kvstore import AsyncClient, Caller
from kvstore.client.admin.health import (
    HealthSummary,
    NodeState,
    Severity,
    node_state,
    summarize_health,
)
from kvstore.client.admin.hot_keys import HotBy, HotKey
from kvstore.client.admin.status import ClusterStatus, NodeStatus, denies_access
from kvstore.client.gateway_hooks import require_own_cluster
from kvstore.dashboard.activity import ClusterActivity, MetricsSample, activity_between
from kvstore.errors import ClusterReplaced, KVStoreError, PermissionDenied, Unauthenticated

INTERVALS_KEPT: Final = 450
"""How many poll intervals are kept: 15 minutes, at one poll every two seconds."""
_COOLED_AFTER_S: Final = 6.0
"""A partition no longer counts as hot once its load has been ordinary for this long."""
_TIMEOUT_S: Final = 1.5
"""The timeout of a poll. A paused node delays each poll by this long."""


@dataclass(frozen=True, slots=True)
class PollResult:
    """The result of one poll of a cluster: its status and hot keys, or why they are missing."""

    at_s: float
    """The time of the poll, by this machine's clock."""
    status: ClusterStatus | None
    """The cluster's status; the last known status if `problem` is set. None before any response."""
    problem: str | None
    """Why no node responded to this poll; None if at least one did."""
    hot_keys: Sequence[HotKey]
    hot_keys_problem: str | None
    """Why hot keys are not known, such as a missing permission."""
    known_at_s: float | None = None
    """When a node last responded."""
    is_refused: bool = False
    """Whether the `problem` is that this user is not authorized."""
    callers: Sequence[Caller] = ()
    callers_problem: str | None = None
    """Why the callers are not known, such as an unfinished upgrade."""
    draining: frozenset[str] = frozenset()
    """The nodes that were draining when the meta group last had a leader to say so."""
    is_replaced: bool = False
    """Whether the `problem` is that another cluster responds at the nodes' addresses."""

    @property
    def verdict(self) -> HealthSummary:
        """The cluster's state in a sentence."""
        if self.is_replaced:
            advice = "The figures below are from the former cluster. Run this command again."
            return HealthSummary(Severity.UNKNOWN, "Another cluster runs here now", (advice,))
        return summarize_health(self.status, self.problem, is_refused=self.is_refused)

    def state_of(self, node: NodeStatus) -> NodeState:
        """Returns what this poll has shown of the state of `node`, which is one of `status`."""
        if self.is_refused or self.is_replaced:
            return "unknown"
        if self.status is None or self.problem is not None:
            return "down"
        state = node_state(self.status, node)
        return "draining" if state == "up" and node.node_id in self.draining else state


class ClusterObserver:
    """Polls a cluster, and keeps its latest state and recent activity.

    One task polls, and any task may read.
    """

    def __init__(
        self, client: AsyncClient, *, hot_by: HotBy = "reads", hot_limit: int = 10
    ) -> None:
        self.hot_by: HotBy = hot_by
        self.hot_limit = hot_limit
        self.intervals: Final[deque[ClusterActivity]] = deque(maxlen=INTERVALS_KEPT)
        """The recent poll intervals, oldest first. Periods without responses are omitted."""
        self.latest: PollResult | None = None
        """The result of the last poll; None before the first."""
        self._client = client
        self._last_sample: MetricsSample | None = None

    async def poll(self) -> PollResult:
        """Fetches the status, metrics and hot keys of all nodes, and stores and returns the result.

        Does not raise if they fail to respond: the result says what is missing.
        """
        status = self.latest.status if self.latest else None
        fetched, (hot_keys, hot_keys_problem), callers = await asyncio.gather(
            self._fetch_status_and_metrics(),
            self.fetch_hot_keys(self.hot_by),
            self._fetch_callers(),
        )
        if isinstance(fetched, KVStoreError):
            problem: str | None = str(fetched)
            is_refused = isinstance(fetched, PermissionDenied | Unauthenticated)
        else:
            found, metrics = fetched
            self._record_sample(metrics)
            problem, is_refused = _problem_of_all(found)
            if problem is None or status is None:
                status = self._without_cooled_spots(found)
        if problem is not None:
            self._last_sample = None  # no rates are computed across the gap
            hot_keys, hot_keys_problem = callers = (), None
        now_s = time.time()
        known_at_s = self.latest.known_at_s if self.latest else None
        if problem is None:
            known_at_s = now_s
        self.latest = PollResult(
            now_s,
            status,
            problem,
            hot_keys,
            hot_keys_problem,
            known_at_s,
            is_refused,
            *callers,
            draining=self._draining(status),
            is_replaced=problem is not None and self._is_replaced(),
        )
        return self.latest

    async def _fetch_status_and_metrics(self) -> tuple[ClusterStatus, MetricsSample] | KVStoreError:
        """Returns the nodes' status and metrics, or the error that prevented fetching them."""
        try:
            status, metrics = await asyncio.gather(
                self._client.status(timeout_s=_TIMEOUT_S),
                self._client.node_metrics(timeout_s=_TIMEOUT_S),
            )
        except KVStoreError as error:
            return error
        by_node = {each.node_id: each for each in metrics if each.problem is None}
        return status, MetricsSample(time.monotonic(), by_node, len(status.partitions))

    async def _fetch_callers(self) -> tuple[Sequence[Caller], str | None]:
        try:
            return await self._client.callers(limit=self.hot_limit, timeout_s=_TIMEOUT_S), None
        except KVStoreError as error:
            return (), str(error)

    def _is_replaced(self) -> bool:
        try:
            require_own_cluster(self._client)
        except ClusterReplaced:
            return True
        return False

    def _draining(self, status: ClusterStatus | None) -> frozenset[str]:
        if status is None or status.shape is None:
            return self.latest.draining if self.latest else frozenset()
        return frozenset(name for name, each in status.shape.nodes.items() if each.is_draining)

    def _without_cooled_spots(self, status: ClusterStatus) -> ClusterStatus:
        """Drops the hot spots whose load has ended. The nodes report them for up to two minutes."""
        since_s = time.time() - _COOLED_AFTER_S
        recent = [each.hot_partitions for each in self.intervals if each.at_s > since_s]
        if not recent:
            return status
        spots = (spot for spot in status.hot_spots if any(spot.partition in hot for hot in recent))
        return replace(status, hot_spots=tuple(spots))

    def _record_sample(self, sample: MetricsSample) -> None:
        if self._last_sample is not None:
            activity = activity_between(self._last_sample, sample, time.time())
            if activity.nodes:
                self.intervals.append(activity)
        self._last_sample = sample

    async def fetch_hot_keys(self, by: HotBy) -> tuple[Sequence[HotKey], str | None]:
        """Returns the hottest keys and None, or no keys and the reason why they are unknown.

        Omits keys that are so rarely used that their rate would be displayed as zero.
        """
        try:
            keys = await self._client.hot_keys(by, limit=self.hot_limit, timeout_s=_TIMEOUT_S)
        except KVStoreError as error:
            return (), str(error)
        displayed_decimals = 0 if by == "bytes" else 1
        return tuple(key for key in keys if round(key.per_s, displayed_decimals)), None


def _problem_of_all(status: ClusterStatus) -> tuple[str | None, bool]:
    """Returns why no node gave its status, or None if one did, and whether access was denied."""
    if any(node.is_reachable for node in status.nodes):
        return None, False
    node = max(status.nodes, key=denies_access)
    return node.problem, denies_access(node)
