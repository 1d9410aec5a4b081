"""Reports the progress of a node's drain."""

from __future__ import annotations

import time

from kvstore.client.admin.status import ClusterStatus, NodeShape
from kvstore.cluster.ids import NodeId


class DrainProgress:
    """Tracks one drain, and estimates the remaining time from the progress since its creation."""

    def __init__(self, node_id: str) -> None:
        self._node_id = node_id
        self._began_s = time.monotonic()
        self._partitions_max = 0
        self.partitions_left = 0
        """The number of partitions on the node at the last `describe_remaining`."""

    def describe_remaining(self, status: ClusterStatus) -> str:
        """Describes how many partitions are left on the node, and how long they will take.

        Returns "" once the node has no partitions and no vote in the meta group.
        """
        if status.shape is None:
            return f"{self._node_id}: the cluster has no leader at the moment"
        own = node_shape(status, self._node_id)
        if own is None or not (own.partitions or own.votes):
            return ""
        self.partitions_left = own.partitions
        self._partitions_max = max(self._partitions_max, self.partitions_left)
        text = (
            f"{self._node_id}: {self.partitions_left} of {self._partitions_max} partitions are left"
        )
        moved = self._partitions_max - self.partitions_left
        if moved and self.partitions_left:
            left_s = (time.monotonic() - self._began_s) / moved * self.partitions_left
            about = f"{left_s:.0f} s" if left_s < 100 else f"{left_s / 60:.0f} min"
            text += f", for about {about}"
        return f"{text}; waiting: {own.waiting}" if own.waiting else text


def node_shape(status: ClusterStatus, node_id: str) -> NodeShape | None:
    """Returns a node's partitions and moves, or None if they are unknown or it is not a member."""
    return None if status.shape is None else status.shape.nodes.get(NodeId(node_id))
