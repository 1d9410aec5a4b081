"""Moves: how a partition comes from one node to another, as commands of the meta group.

```
                members      leaving  coming     the group meanwhile
  before        1 2 3                            1 2 3
  Move 2 → 4    1 3 4'       2        4'         1 2 3, 4' learns; then 1 3 4' vote
  EndMove       1 3 4'                           1 3 4'; node 2 deletes its data
  or CancelMove 1 3 2        4'        2         1 2 3; 4' is put out, then EndMove
```

4' is the member that node 4 is from this map on. A group grows or shrinks where one side is 0. One
move at a time for each partition: while somebody leaves or comes, there is no other.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from kvstore.cluster.ids import MemberId, PartitionId, ReplicaId, member_of, replica_of
from kvstore.cluster.partition.effects import MetaResult, changed, refused, unchanged
from kvstore.cluster.partition.map import ClusterMap, PartitionInfo
from kvstore.cluster.partition.placement import with_first

NOBODY: Final = MemberId(0)


@dataclass(frozen=True, slots=True)
class Move:
    """Gives the place of a member to another node."""

    partition: PartitionId
    old: MemberId
    """0: nobody goes, and the group grows."""
    new: ReplicaId
    """0: nobody comes, and the group shrinks."""


@dataclass(frozen=True, slots=True)
class CancelMove:
    """Takes back the move by which `member` comes, for it cannot catch up; 0: by which nobody does,
    and those that stay are too few without the one that goes.

    The member that was to go comes back as the same one: it still has its data. The group may have
    put it out already, and it may not answer: then this can be taken back, too.
    """

    partition: PartitionId
    member: MemberId


@dataclass(frozen=True, slots=True)
class EndMove:
    """Says that the group has followed: `old` is out of it for certain, and `new` votes.

    `old` deletes its data then. Both are named as the map has them, 0 where it has nobody: so a
    late command for an earlier move does not end a later one.
    """

    partition: PartitionId
    old: MemberId
    new: MemberId
    cancelled_at: int = 0
    """As the map has it. A move that was taken back twice names the same members again, but the
    group may have made `old` a voter again in between."""


def begin_move(state: ClusterMap, command: Move) -> MetaResult:
    """See Move."""
    info, old, new = partition_in(state, command.partition), command.old, command.new
    if info is None:
        return refused(state, no_partition(state, command.partition))
    if info.is_moving:
        if (info.leaving, replica_of(info.coming)) == (_those(old), new):
            return unchanged(state, f"this move of partition {info.partition} is under way")
        return refused(state, f"another move of partition {info.partition} is under way")
    reason = _why_not_from(info, old, new) or _why_not_to(state, info, new)
    if reason:
        return refused(state, reason)
    coming = member_of(new, state.epoch + 1) if new else NOBODY
    staying = [member for member in info.members if member != old]
    # A member that comes cannot lead yet, and so stands last.
    return _with_members(state, info, [*staying, *_those(coming)], _those(old), coming)


def _why_not_from(info: PartitionInfo, old: MemberId, new: ReplicaId) -> str:
    """Why `old` cannot give its place to `new`; empty: it can."""
    if old and old not in info.members:
        return f"member {old} does not hold partition {info.partition}"
    if not new and not old:
        return f"nobody comes to partition {info.partition}, and nobody goes"
    if not new and len(info.members) == 1:
        return f"member {old} is the only one that holds partition {info.partition}"
    return ""


def _why_not_to(state: ClusterMap, info: PartitionInfo, new: ReplicaId) -> str:
    """Why `new` cannot come; empty: it can."""
    node = state.replica(new)
    if not new:
        return ""
    if node is None:
        return f"replica {new} does not belong to the cluster"
    if node.is_draining:
        return f"node {node.node_id} is being drained"
    if new in info.replicas:
        return f"replica {new} holds partition {info.partition} already"
    return ""


def cancel_move(state: ClusterMap, command: CancelMove) -> MetaResult:
    """See CancelMove."""
    info, member = partition_in(state, command.partition), command.member
    if info is None:
        return refused(state, no_partition(state, command.partition))
    if member and member in info.leaving:
        return unchanged(state, f"member {member} is leaving partition {info.partition} already")
    if not info.is_moving or member != info.coming:
        return refused(state, f"member {member} does not come to partition {info.partition}")
    staying = [each for each in info.members if each != member]
    members = [*staying, *info.leaving]
    if not members:
        return refused(state, f"nobody else holds partition {info.partition}")
    back = info.leaving[0] if info.leaving else NOBODY
    info = replace(info, cancelled_at=state.epoch + 1)
    return _with_members(state, info, members, _those(member), back)


def end_move(state: ClusterMap, command: EndMove) -> MetaResult:
    """See EndMove. The partition then prefers a leader where few others are led."""
    info = partition_in(state, command.partition)
    if info is None:
        return refused(state, no_partition(state, command.partition))
    if not info.is_moving:
        return unchanged(state, f"no move of partition {info.partition} is under way")
    if (info.leaving, info.coming) != (_those(command.old), command.new):
        return refused(state, f"another move of partition {info.partition} is under way")
    if info.cancelled_at != command.cancelled_at:
        return refused(state, f"a move of partition {info.partition} was taken back since")
    leader = _least_burdened(state, info)
    return _with_members(state, info, with_first(info.members, leader), (), NOBODY)


def partition_in(state: ClusterMap, partition: PartitionId) -> PartitionInfo | None:
    """The map's entry for `partition`; None when there is none such."""
    return state.partitions[partition] if 0 <= partition < len(state.partitions) else None


def no_partition(state: ClusterMap, partition: PartitionId) -> str:
    """Why `partition` cannot be spoken of."""
    return f"there is no partition {partition}; there are {len(state.partitions)}"


def _with_members(
    state: ClusterMap,
    info: PartitionInfo,
    members: Sequence[MemberId],
    leaving: tuple[MemberId, ...],
    coming: MemberId,
) -> MetaResult:
    moved = replace(info, members=tuple(members), leaving=leaving, coming=coming)
    partitions = (
        *state.partitions[: info.partition],
        moved,
        *state.partitions[info.partition + 1 :],
    )
    return changed(state, partitions=partitions)


def _those(member: MemberId) -> tuple[MemberId, ...]:
    return (member,) if member else ()


def _least_burdened(state: ClusterMap, info: PartitionInfo) -> MemberId:
    """The member to prefer as leader: another one only if that makes loads more even."""
    led = Counter(each.preferred_leader for each in state.partitions if each is not info)
    weights = {node.replica: node.weight for node in state.nodes}

    def burden(member: MemberId) -> float:
        replica = replica_of(member)
        return (led[replica] + 1) / weights[replica]

    return min(info.members, key=burden)  # the first of the least: the present one, if it is
