"""The part that a group's leader plays in moving its partition.

```
 first commit   map confirmed with   members changed   leadership     the meta group is told:
 of its term ─▶ the meta group    ─▶ (membership.py) ─▶ confirmed   ─▶ old member deletes its data
```

This node's copy of the cluster map may be stale. So once per term, the leader requests a read index
from the meta group, and acts on the map only after this node has applied that index. That rule and
the conditions for ending a move follow from invariant M1 in docs/internals/protocols.md.
"""

from collections.abc import Callable
from dataclasses import dataclass

from kvstore.cluster.ids import META_GROUP, GroupId, MemberId, Term, partition_of
from kvstore.cluster.partition.map import PartitionInfo
from kvstore.cluster.partition.meta import EndMove
from kvstore.server.replica.host import Host
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.requests import ReadRequest, SectionResult, SectionStatus


class MoveTracker:
    """Helps this node's partition leaders to move replicas between nodes.

    It checks that the cluster map is fresh enough for a leader to change its group's
    members, and it reports finished moves to the meta group.
    """

    def __init__(self, host: Host, report_end: Callable[[EndMove], None]) -> None:
        """Creates a tracker for the moves of the partitions that `host` leads.

        `report_end` reports a finished move to the meta group. A lost report is repeated.
        """
        self._host = host
        self._report_end = report_end
        self._led_since: dict[GroupId, tuple[Term, float]] = {}
        """By group: the term in which this node leads, and a time after that term's
        first commit."""

    def is_map_fresh(self, replica: Replica) -> bool:
        """Returns whether this node's cluster map is recent enough for membership changes.

        The leader `replica` may change its group's members to match the map only if the map was
        up to date at some time after the first commit of the leader's term.

        Enforces invariant M1 of docs/internals/protocols.md.
        """
        cluster_map, core = self._host.meta.map, replica.core
        if cluster_map is None:
            return False
        if replica.log.term(core.applied) != core.term:
            return False
        term, since_s = self._led_since.get(replica.group, (None, 0.0))
        if term != core.term:
            since_s = self._host.monotonic_s()
            self._led_since[replica.group] = core.term, since_s
        return self._host.parts.follower_reads.has_map_as_of(since_s)

    def tick(self) -> None:
        """Looks for groups led here that have finished a move, and starts a leadership check for
        each.

        `on_confirmed` then reports the move. Call this after the host's tick.
        """
        cluster_map, config = self._host.meta.map, self._host.config
        if cluster_map is None or self._host.ticks % config.heartbeat_ticks:
            return
        for group, replica in self._host.replicas.items():
            if group == META_GROUP or not replica.is_leader:
                continue
            info = cluster_map.partitions[partition_of(group)]
            if info.is_moving and _group_matches_map(replica, info):
                confirmation = _LeadershipCheck(self, replica, replica.core.term, info)
                read = ReadRequest(confirmation, 0, [])
                self._host.read(group, read, config.round_trip_ticks_max)

    def on_confirmed(self, replica: Replica, term: Term, info: PartitionInfo) -> None:
        """Reports the end of the move in `info`, now that leadership in `term` is confirmed."""
        if replica.core.term == term and _group_matches_map(replica, info):
            old = info.leaving[0] if info.leaving else MemberId(0)
            self._report_end(EndMove(info.partition, old, info.coming, info.cancelled_at))


def _group_matches_map(replica: Replica, info: PartitionInfo) -> bool:
    """Whether the group has exactly the members in the cluster map, and all are voters."""
    configuration = replica.core.configuration
    return not replica.core.is_changing_members and (
        configuration.members == configuration.voters == frozenset(info.members)
    )


@dataclass(slots=True)
class _LeadershipCheck:
    """Receives the result of an empty linearizable read, which confirms leadership.

    A leader makes this read before it reports that a partition's move has ended. Implements
    `ResponseSink`.
    """

    moves: MoveTracker
    replica: Replica
    term: Term
    info: PartitionInfo

    def settle(self, slot: int, result: SectionResult) -> None:
        """Implements `ResponseSink.settle`: reports the partition move as finished if the read
        succeeded, which confirms that this node is still the leader.
        """
        if result.status is SectionStatus.OK:
            self.moves.on_confirmed(self.replica, self.term, self.info)
