"""The meta group commands that move a replica of a partition from one node to another.

The table shows a move from node 2 to node 4. The columns `members`, `leaving` and `coming` are
the partition's fields in the cluster map. 4' is the member id that the move gives to node 4.

```
                members   leaving  coming   the Raft group
  before        1 2 3                       1 2 3 vote
  Move 2 → 4    1 3 4'    2        4'       1 2 3 vote, 4' is a learner; then 1 3 4' vote
  EndMove       1 3 4'                      1 3 4' vote; node 2 deletes its data
  or CancelMove 1 3 2     4'       2        1 2 3 vote; 4' is removed, then EndMove follows
```

A move whose source is 0 only adds a member, and a move whose target is 0 only removes one. Each
partition has at most one move in progress.

Clients are told which node is leaving, because that node may still lead.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from kvstore.cluster.ids import MemberId, PartitionId, ReplicaId, member_of, replica_of
from kvstore.cluster.partition.effects import MetaResult, changed, refused, unchanged
from kvstore.cluster.partition.map import ClusterMap, PartitionInfo
from kvstore.cluster.partition.placement import with_first

NO_MEMBER: Final = MemberId(0)


@dataclass(frozen=True, slots=True)
class Move:
    """Starts replacing member `old` of a partition with a new member on node `new`."""

    partition: PartitionId
    old: MemberId
    """The member to remove, or 0 to grow the group."""
    new: ReplicaId
    """The node to add, or 0 to shrink the group."""


@dataclass(frozen=True, slots=True)
class CancelMove:
    """Cancels the move that adds `member`, because that member cannot catch up.

    If `member` is 0, the command cancels a move that only removes a member, because that
    move would leave too few reachable members.

    The member that was going to leave stays under its old member id, since it still has its
    data. If the Raft group has already removed that member and its node is unreachable, a
    second CancelMove can undo the cancellation.
    """

    partition: PartitionId
    member: MemberId


@dataclass(frozen=True, slots=True)
class EndMove:
    """A command that marks the move of a partition from member `old` to `new` as complete.

    It is sent once the group has committed the removal of `old`, and `new` is a voter.
    `old` then deletes its data. Both fields must match the move in the cluster map, where 0
    stands for no member. This keeps a delayed command for an earlier move from completing a
    later move.
    """

    partition: PartitionId
    old: MemberId
    new: MemberId
    cancelled_at: int = 0
    """Must match `PartitionInfo.cancelled_at`. After a cancellation is itself cancelled, the move
    names the same members as before, but the group may have made `old` a voter again in between."""


def begin_move(state: ClusterMap, command: Move) -> MetaResult:
    """Applies `Move`: marks the old member as leaving and adds the new one."""
    info, old, new = find_partition(state, command.partition), command.old, command.new
    if info is None:
        return refused(state, no_partition_message(state, command.partition))
    if info.is_moving:
        if (info.leaving, replica_of(info.coming)) == (_as_tuple(old), new):
            return unchanged(state, f"this move of partition {info.partition} is under way")
        return refused(state, f"another move of partition {info.partition} is under way")
    reason = _why_cannot_leave(info, old, new) or _why_cannot_join(state, info, new)
    if reason:
        return refused(state, reason)
    coming = member_of(new, state.epoch + 1) if new else NO_MEMBER
    staying = [member for member in info.members if member != old]
    # The new member cannot lead yet, so it is listed last.
    return _with_members(state, info, [*staying, *_as_tuple(coming)], _as_tuple(old), coming)


def _why_cannot_leave(info: PartitionInfo, old: MemberId, new: ReplicaId) -> str:
    """Returns why `old` cannot be replaced by `new`, or "" if it can."""
    if old and old not in info.members:
        return f"member {old} does not hold partition {info.partition}"
    if not new and not old:
        return f"the move of partition {info.partition} adds and removes no member"
    if not new and len(info.members) == 1:
        return f"member {old} is the only one that holds partition {info.partition}"
    return ""


def _why_cannot_join(state: ClusterMap, info: PartitionInfo, new: ReplicaId) -> str:
    """Returns why `new` cannot join the partition, or "" if it can."""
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
    """Applies `CancelMove`: reverses the move in progress."""
    info, member = find_partition(state, command.partition), command.member
    if info is None:
        return refused(state, no_partition_message(state, command.partition))
    if member and member in info.leaving:
        return unchanged(state, f"member {member} is leaving partition {info.partition} already")
    if not info.is_moving or member != info.coming:
        return refused(state, f"member {member} is not joining partition {info.partition}")
    staying = [each for each in info.members if each != member]
    members = [*staying, *info.leaving]
    if not members:
        return refused(state, f"no other node holds partition {info.partition}")
    back = info.leaving[0] if info.leaving else NO_MEMBER
    info = replace(info, cancelled_at=state.epoch + 1)
    return _with_members(state, info, members, _as_tuple(member), back)


def end_move(state: ClusterMap, command: EndMove) -> MetaResult:
    """Applies `EndMove`, and makes the member with the lowest leader load the preferred leader.

    Enforces invariant M1 of docs/internals/protocols.md.
    """
    info = find_partition(state, command.partition)
    if info is None:
        return refused(state, no_partition_message(state, command.partition))
    if not info.is_moving:
        return unchanged(state, f"no move of partition {info.partition} is under way")
    if (info.leaving, info.coming) != (_as_tuple(command.old), command.new):
        return refused(state, f"another move of partition {info.partition} is under way")
    if info.cancelled_at != command.cancelled_at:
        return refused(state, f"a move of partition {info.partition} was cancelled since")
    leader = _least_loaded_leader(state, info)
    return _with_members(state, info, with_first(info.members, leader), (), NO_MEMBER)


def find_partition(state: ClusterMap, partition: PartitionId) -> PartitionInfo | None:
    """Returns the cluster map's entry for `partition`, or None if there is none."""
    return state.partitions[partition] if 0 <= partition < len(state.partitions) else None


def no_partition_message(state: ClusterMap, partition: PartitionId) -> str:
    """Returns the error message for a partition that does not exist."""
    return f"there is no partition {partition}; there are {len(state.partitions)}"


def _with_members(
    state: ClusterMap,
    info: PartitionInfo,
    members: Sequence[MemberId],
    leaving: tuple[MemberId, ...],
    coming: MemberId,
) -> MetaResult:
    """Returns a result whose cluster map has the given membership for the partition of `info`."""
    moved = replace(info, members=tuple(members), leaving=leaving, coming=coming)
    partitions = (
        *state.partitions[: info.partition],
        moved,
        *state.partitions[info.partition + 1 :],
    )
    return changed(state, partitions=partitions)


def _as_tuple(member: MemberId) -> tuple[MemberId, ...]:
    return (member,) if member else ()


def _least_loaded_leader(state: ClusterMap, info: PartitionInfo) -> MemberId:
    """Returns the partition's member that leads the fewest partitions for its node's weight.

    On a tie, that is the current preferred leader. If the leaders are gathered on a node or in a
    zone, the members there come first.
    """
    led = Counter(each.preferred_leader for each in state.partitions if each is not info)
    weights = {node.replica: node.weight for node in state.nodes}
    gathered = state.replicas_named(state.gathered_on)

    def burden(member: MemberId) -> tuple[bool, float]:
        replica = replica_of(member)
        return replica not in gathered, (led[replica] + 1) / weights[replica]

    return min(info.members, key=burden)  # on a tie the first wins, which is the current one
