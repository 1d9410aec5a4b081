"""Waits for a node's drain, and reports its progress."""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from typing import Final

from kvstore.client.admin.status import ClusterStatus, NodeShape
from kvstore.cluster.ids import NodeId
from kvstore.errors import InvalidArgument, Unavailable

_POLL_S: Final = 0.25
_CANCELLED_AFTER_S: Final = 3.0
"""For this long, a leader that has just been elected or deposed may not know of a drain."""


class DrainProgress:
    """Tracks one drain, and estimates the remaining time from the progress since its creation."""

    def __init__(self, node_id: str, stall_timeout_s: float = math.inf) -> None:
        self._node_id = node_id
        self._stall_timeout_s = stall_timeout_s
        self._began_s = self._progressed_s = self._draining_s = time.monotonic()
        self._partitions_max = 0
        self._partitions_min = math.inf

    def describe_remaining(self, status: ClusterStatus) -> str:
        """Describes how many partitions are left on the node, and how long they will take.

        Returns "" once the node has no partitions and no vote in the meta group. Raises Unavailable
        if no partition has left the node for `stall_timeout_s`, and InvalidArgument if the drain
        has been cancelled.
        """
        text, own = self._describe(status), node_shape(status, self._node_id)
        if own is None or own.is_draining:
            self._draining_s = time.monotonic()
        if text and time.monotonic() - self._draining_s > _CANCELLED_AFTER_S:
            raise InvalidArgument(
                f"the drain of {self._node_id} was cancelled, and the node must keep running"
            )
        if text and time.monotonic() - self._progressed_s > self._stall_timeout_s:
            raise Unavailable(f"the drain of {self._node_id} is stuck: {text}")
        return text

    def _describe(self, status: ClusterStatus) -> str:
        if status.shape is None:
            return f"{self._node_id}: the cluster has no leader at the moment"
        own = node_shape(status, self._node_id)
        # The map drops a voter before the meta group does.
        may_vote = status.meta.quorum is not None and self._node_id in status.meta.quorum.nodes
        if own is None or not (own.partitions or own.votes or may_vote):
            return ""
        left = own.partitions
        if left < self._partitions_min:
            self._partitions_min, self._progressed_s = left, time.monotonic()
        self._partitions_max = max(self._partitions_max, left)
        text = f"{self._node_id}: {left} of {self._partitions_max} partitions are left"
        moved = self._partitions_max - left
        if moved and left:
            left_s = (time.monotonic() - self._began_s) / moved * left
            about = f"{left_s:.0f} s" if left_s < 100 else f"{left_s / 60:.0f} min"
            text += f", for about {about}"
        return f"{text}; waiting: {own.waiting}" if own.waiting else text


async def wait_until_drained(
    status: Callable[[], Awaitable[ClusterStatus]],
    node_id: str,
    report: Callable[[str], object] = lambda _remaining: None,
    stall_timeout_s: float = math.inf,
) -> None:
    """Polls `status` until the node holds no replicas, and calls `report` with what remains.

    Raises Unavailable if no partition leaves the node for `stall_timeout_s`, and InvalidArgument if
    the drain is cancelled.
    """
    drain = DrainProgress(node_id, stall_timeout_s)
    while remaining := drain.describe_remaining(await status()):
        report(remaining)
        await asyncio.sleep(_POLL_S)


def node_shape(status: ClusterStatus, node_id: str) -> NodeShape | None:
    """Returns a node's partitions and moves, or None if they are unknown or it is not a member."""
    return None if status.shape is None else status.shape.nodes.get(NodeId(node_id))
