"""Decides whether the revisions in a backup are those of this cluster's history. Does no I/O.

The cluster's id does not show that. Parts of a cluster that were recovered separately share their
id, and a rollback can undo a recovery. So the backup must have been taken before any recovery, or
after one that the cluster has been through too.
"""

from __future__ import annotations

from typing import Final

from kvstore.cluster.partition.map import ClusterMap

_ENTRIES_WITHOUT_RECOVERY_MAX: Final = 1 << 32
"""The first recovery raises the log indexes at least this high (cluster/revisions.py)."""
_ENTRIES_BETWEEN_RECOVERIES_MAX: Final = 1 << 20
"""Each recovery raises the log indexes to the Unix time in microseconds, so this is a second."""


def is_in_lineage(cluster: ClusterMap, recovery_index: int) -> bool:
    """Returns whether `cluster` has been through the recovery at `recovery_index`; 0 is none."""
    if recovery_index == 0:
        return True
    return any(each.index == recovery_index for each in cluster.lineage)


def is_log_in_lineage(cluster: ClusterMap, log_index: int) -> bool:
    """Returns False if a recovery that `cluster` does not know may have led to `log_index`.

    A backup file does not name its recovery, so only the log indexes of its partitions can tell.
    """
    if log_index < _ENTRIES_WITHOUT_RECOVERY_MAX:
        return True
    entries_since = [log_index - each.index for each in cluster.lineage]
    return any(0 <= each < _ENTRIES_BETWEEN_RECOVERIES_MAX for each in entries_since)
