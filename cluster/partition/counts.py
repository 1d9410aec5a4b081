"""How many partitions a new cluster gets."""

from __future__ import annotations

from typing import Final

DEFAULT_PARTITIONS_MIN: Final = 6


def default_partitions(initial_nodes: int) -> int:
    """Returns the number of partitions for a new cluster whose founder has not chosen one.

    Each partition that a call touches costs a Raft step on all of its replicas, so few are fastest.
    With two for each node, the cluster can still double before a node has nothing to lead.
    """
    return max(DEFAULT_PARTITIONS_MIN, 2 * initial_nodes)
