"""Feature levels: what nodes of different releases may do together.

| level | release  | all of the level before, and                                           |
| ----- | -------- | ---------------------------------------------------------------------- |
| 0     | 0.1.0    | a cluster of the nodes with which it began, each at its address        |
| 1     | 0.2.0    | nodes join, leave and change their addresses; partitions move; not all |
|       |          | nodes vote in the meta group; transactions over partitions; watches    |
| 2     | 0.3.0    | leaders mark commands with the version of the rules that apply them    |

A node announces the level of its release to the others. The cluster's own level stands in its map
(`ClusterMap.level`). Below it, nothing is stored or sent that nodes of that level cannot read.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from kvstore.cluster.ids import ReplicaId

ELASTIC: Final = 1
"""From this level on the cluster may change its shape."""
VERSIONED_RULES: Final = 2
"""From this level on leaders mark the commands of clients with `RULES` (codec/command.py)."""
LEVEL: Final = VERSIONED_RULES
"""The highest that this release knows."""


def may_rise(
    level: int, members: Collection[ReplicaId], announced: Mapping[ReplicaId, int]
) -> bool:
    """Whether a cluster of `level` can go to the next: each of its members has announced that.

    One that is silent has to be back first. Its old release may be on the way back to it, and could
    not read its data any more.
    """
    return all(announced.get(member, 0) > level for member in members)
