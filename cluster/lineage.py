"""The recoveries that a cluster has been through, and whether one history continues another.

Every copy of a cluster can be recovered on its own, and all results keep the cluster's id. Epochs
and revisions then no longer say which map replaces which. The list of recoveries, the *lineage*,
does: a map replaces another only if its lineage continues the other's.

A node gives up its data only for a map that continues its own lineage and has knowingly removed it.
Two running parts both refuse clients, because neither can know which has the writes that matter.
"""

from dataclasses import dataclass, replace
from typing import Final

from kvstore.cluster.ids import ReplicaId

RECOVERIES_MAX: Final = 16
"""The number of recoveries that a cluster map remembers."""
REPLICAS_SKIPPED: Final = 100
"""The number of replica ids that a recovery skips, because lost nodes may have admitted nodes that
no survivor knows. The skipped ids count as removed."""


@dataclass(frozen=True, slots=True)
class RecoveryRecord:
    """One completed run of `kvstore recover`."""

    index: int
    """The log index at which all partitions continued."""
    id: int = 0
    """A random number, or 0 if the recoveries before this one are unknown: this one ran below
    feature level 3, or is the oldest that the map remembers."""
    first_skipped: ReplicaId = ReplicaId(0)
    """The first of the replica ids that the recovery skipped, or 0 if unknown."""


Lineage = tuple[RecoveryRecord, ...]
"""A cluster's recoveries, oldest first."""


def with_recovery(lineage: Lineage, recovery: RecoveryRecord) -> Lineage:
    """Returns `lineage` followed by `recovery`, without the oldest records beyond the limit."""
    if len(lineage) < RECOVERIES_MAX:
        return (*lineage, recovery)
    kept = lineage[1 - RECOVERIES_MAX :]
    return (replace(kept[0], id=0), *kept[1:], recovery)


def continues(later: Lineage, earlier: Lineage) -> bool:
    """Returns whether `later` includes the last recovery of `earlier`.

    A recovery whose predecessors are unknown is taken to follow all recoveries with a lower index.
    """
    if not earlier or not later:
        return not earlier
    last = earlier[-1]
    if not later[0].id and last.index < later[0].index:
        return True
    return any(
        each.index == last.index and (each.id == last.id or not each.id or not last.id)
        for each in later
    )


def was_skipped(lineage: Lineage, replica: ReplicaId) -> bool:
    """Returns whether a recovery removed `replica` without knowing that it existed."""
    return any(
        0 < each.first_skipped <= replica < each.first_skipped + REPLICAS_SKIPPED
        for each in lineage
    )
