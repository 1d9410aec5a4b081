"""How far the drain of a node is, for people who wait for its end."""

from __future__ import annotations

import time

from kvstore.client.admin.status import ClusterStatus, NodeShape
from kvstore.cluster.ids import NodeId


class DrainWatch:
    """Follows one drain. It counts the time from its making."""

    def __init__(self, node_id: str) -> None:
        self._node_id = node_id
        self._began_s = time.monotonic()
        self._most = 0
        self.held = 0
        """How many partitions it held when this was last asked."""

    def left(self, status: ClusterStatus) -> str:
        """The partitions that the node still holds, and how long that may take, in words. Empty: it
        holds nothing, and has no vote either."""
        if status.shape is None:
            return f"{self._node_id}: the cluster has no leader at the moment"
        own = node_shape(status, self._node_id)
        if own is None or not (own.partitions or own.votes):
            return ""
        self.held = own.partitions
        self._most = max(self._most, self.held)
        text = f"{self._node_id}: {self.held} of {self._most} partitions are left"
        moved = self._most - self.held
        if moved and self.held:
            left_s = (time.monotonic() - self._began_s) / moved * self.held
            about = f"{left_s:.0f} s" if left_s < 100 else f"{left_s / 60:.0f} min"
            text += f", for about {about}"
        return f"{text}; waiting: {own.waiting}" if own.waiting else text


def node_shape(status: ClusterStatus, node_id: str) -> NodeShape | None:
    """The state of a node; None: it does not belong to the cluster."""
    return None if status.shape is None else status.shape.nodes.get(NodeId(node_id))
