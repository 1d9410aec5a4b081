"""Moves of partitions, as the leader of a moving group takes part in them.

```
 first commit   map confirmed with   members changed   leadership     the meta group is told:
 of its term ─▶ the meta group    ─▶ (membership.py) ─▶ confirmed   ─▶ whoever left deletes its data
```

The map on this node may be old. A leader that changed members by a map from before its term could
undo what the leader before it had done. So it asks the meta group once in each term how much is
committed there. Later maps only it can follow.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from kvstore.cluster.ids import META_GROUP, GroupId, MemberId, Term, partition_of
from kvstore.cluster.partition.map import PartitionInfo
from kvstore.cluster.partition.meta import EndMove
from kvstore.replica.host import Host
from kvstore.replica.replica import Replica
from kvstore.replica.requests import Answer, ReadRequest, Status


class Moves:
    """See the module. Works by ticks."""

    def __init__(self, host: Host, tell: Callable[[EndMove], None]) -> None:
        """`tell` hands the end of a move to the meta group. It may get lost: it is told again."""
        self._host = host
        self._tell = tell
        self._period_ticks = 2 * host.config.heartbeat_ticks
        self._led_since: dict[GroupId, tuple[Term, float]] = {}
        """The term in which this node leads, and when it had committed something in it."""

    def may_follow(self, replica: Replica) -> bool:
        """Whether `replica`, which leads, may change its members to those of the map."""
        cluster_map, core = self._host.meta.map, replica.core
        if cluster_map is None:
            return False
        if not cluster_map.level:
            return True  # nothing moves yet, and f8b6424 would not answer
        if replica.log.term(core.applied) != core.term:
            return False
        term, since_s = self._led_since.get(replica.group, (None, 0.0))
        if term != core.term:
            since_s = self._host.monotonic_s()
            self._led_since[replica.group] = core.term, since_s
        return self._host.follower_reads.has_map_of(since_s)

    def tick(self) -> None:
        """To be called after the host's own tick."""
        cluster_map = self._host.meta.map
        if cluster_map is None or self._host.ticks % self._period_ticks:
            return
        for group, replica in self._host.replicas.items():
            if group == META_GROUP or not replica.is_leader:
                continue
            info = cluster_map.partitions[partition_of(group)]
            if info.is_moving and _has_followed(replica, info):
                confirmation = _Confirmation(self, replica, replica.core.term, info)
                self._host.read(group, ReadRequest(confirmation, 0, []), self._period_ticks)

    def on_confirmed(self, replica: Replica, term: Term, info: PartitionInfo) -> None:
        """`replica` has led its group since it had followed `info`, in `term`."""
        if replica.core.term == term and _has_followed(replica, info):
            old = info.leaving[0] if info.leaving else MemberId(0)
            self._tell(EndMove(info.partition, old, info.coming, info.cancelled_at))


def _has_followed(replica: Replica, info: PartitionInfo) -> bool:
    """Whether exactly the members that the map wants belong to the group, and vote, for certain."""
    configuration = replica.core.configuration
    return not replica.core.is_changing_members and (
        configuration.members == configuration.voters == frozenset(info.members)
    )


@dataclass(slots=True)
class _Confirmation:
    """The Reply of a read that confirms a leadership."""

    moves: Moves
    replica: Replica
    term: Term
    info: PartitionInfo

    def settle(self, slot: int, answer: Answer) -> None:
        """See Reply."""
        if answer.status is Status.OK:
            self.moves.on_confirmed(self.replica, self.term, self.info)
