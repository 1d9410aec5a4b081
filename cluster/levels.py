"""Feature levels: which features a cluster with nodes of different releases may use.

| level | release  | adds to the previous level                                             |
| ----- | -------- | ---------------------------------------------------------------------- |
| 0     | 0.1.0    | a fixed set of nodes at fixed addresses                                |
| 1     | 0.2.0    | nodes join, leave and change their addresses; partitions move; meta    |
|       |          | group learners; cross-partition transactions; watches                  |
| 2     | 0.3.0    | leaders mark commands with the version of the rules that apply them;   |
|       |          | nodes send keep-alives only to their neighbors                         |
| 3     | 0.4.0    | prefixes can be read-only; a node coordinates a cluster snapshot;      |
|       |          | large transactions are prepared in pieces                              |
| 4     | 0.5.0    | clients renew the locks of transactions that take long to commit;      |
|       |          | leaders can be gathered in a zone                                      |
| 5     | 0.7.0    | the number of replicas and the limit on values can change              |
| 6     | 0.8.0    | placement puts zones before an even load                               |
| 7     | 0.9.0    | a missing zone is unknown; full nodes give their surplus back;         |
|       |          | the write that acquires a lock also fences out its former holders      |
| 8     | 0.11.0   | leaders are spread evenly, whatever the weights of the nodes;          |
|       |          | one node serves a scan of all partitions                               |

Each node announces the level of its release to its peers. The cluster's own level is recorded in
the cluster map (`ClusterMap.level`). Nothing is stored or sent that a node of that level cannot
read. Until a cluster has reached a level, it also behaves differently in these ways:

- Below 1: A node whose address has changed exits with code 2.
- Below 2: An interrupted Raft snapshot starts again. A backup implies `--per-partition`, and has
  no users. A restore skips users, and restarts the revisions. Idle write sessions keep their
  large results.
- Below 3: Each partition's part of a transaction must fit into one log entry. Writers must be
  stopped before `restore --replace`. Clients coordinate their own snapshots, so they should be
  near the cluster.
- Below 4: A large commit gets 2 s plus its extra timeout, and at most 30 s.
- Below 7: A node without a zone is a zone of its own, and a lock takes two writes.

A new cluster stays at level 0 until every initial node has started.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from kvstore.cluster.ids import ReplicaId

ELASTIC: Final = 1
"""From this level on, nodes may join and leave, and partitions may move."""
VERSIONED_RULES: Final = 2
"""From this level on, leaders tag client commands with the version of the apply rules (`RULES` in
codec/command.py)."""
READ_ONLY_PREFIXES: Final = 3
"""From this level on, a prefix can be made read-only (codec/read_only.py), and a node coordinates
the pause of a cluster snapshot for its client."""
LARGE_TRANSACTIONS: Final = 3
"""From this level on, a transaction may be prepared in pieces (codec/steps.py)."""
SLOW_LINKS: Final = 4
"""From this level on, a client may renew the locks of its transaction (codec/steps.py)."""
CHANGING_SETTINGS: Final = 5
"""From this level on, `kvstore configure` may change the settings in the cluster map."""
ZONE_SAFETY: Final = 6
"""From this level on, groups are placed so that they survive the loss of a zone. The planner of an
older release would undo such moves."""
NAMED_ZONES: Final = 7
"""From this level on, only named zones make a group safe from the loss of a zone."""
SURPLUS_RETURNS: Final = 7
"""From this level on, a node that fills up gives back the partitions that it took for its zone."""
FENCING_ACQUIRE: Final = 7
"""From this level on, a put may carry its own revision as its fencing token (codec/change.py)."""
EVEN_LEADERS: Final = 8
"""From this level on, the weights of the nodes have no say in who leads. The meta leader of an
older release would move the leaders back."""
MERGED_SCANS: Final = 8
"""From this level on, a node may ask its peers for reports (cluster/raft/read_indexes.py), and so
serve a scan of all partitions."""
LEVEL: Final = MERGED_SCANS
"""The highest level that this release supports."""


def can_raise_level(
    level: int, members: Collection[ReplicaId], announced: Mapping[ReplicaId, int]
) -> bool:
    """Returns whether the cluster may go beyond feature `level`: every member has announced that
    its release supports a higher one.

    An unreachable member blocks the advance: it may come back with its old release, which could no
    longer read its data.
    """
    return all(announced.get(member, 0) > level for member in members)
