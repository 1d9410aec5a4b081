"""Identifier types used throughout the cluster.

Raft names a member by its replica id and member epoch (docs/internals/protocols.md, invariant M2).
Clients, addresses and status reports use replica ids only.
"""

from typing import Final, NewType

NodeId = NewType("NodeId", str)
"""The name an operator gives a node, such as "n1"."""

ReplicaId = NewType("ReplicaId", int)
"""Identifies one incarnation of a node's data, starting at 1, and is the same in every group. The
meta group assigns it and never reuses it, so a node that lost its data cannot be mistaken for the
incarnation that voted before."""

MemberId = NewType("MemberId", int)
"""Identifies one period of a node's membership in a group: `member epoch * 2**32 + replica id`.

The member epoch is the epoch of the map that added the member; it is 0 for the
members that a group had from its start. A node that leaves a group and returns is a new member, so
its old votes and late acknowledgements do not count.
"""

GroupId = NewType("GroupId", int)
"""A Raft group: 0 is the meta group, partition i is group i + 1."""

PartitionId = NewType("PartitionId", int)
"""A partition: 0 to P - 1."""

Term = NewType("Term", int)
"""A Raft term; 0 before the first election."""

Index = NewType("Index", int)
"""A position in a group's log. The first entry has index 1; 0 is the position before it."""

META_GROUP: Final = GroupId(0)
REPLICA_BITS: Final = 32
REPLICA_MAX: Final = (1 << REPLICA_BITS) - 1
MEMBER_MAX: Final = (1 << 64) - 1


def member_of(replica: ReplicaId, member_epoch: int) -> MemberId:
    """Returns the Raft member id that `replica` has in a group.

    `member_epoch` is the epoch of the cluster map that added the replica to the group, or 0
    for an original member.
    """
    return MemberId(member_epoch << REPLICA_BITS | replica)


def replica_of(member: MemberId) -> ReplicaId:
    """Returns the replica id contained in `member`."""
    return ReplicaId(member & REPLICA_MAX)


def member_epoch_of(member: MemberId) -> int:
    """Returns the epoch of the cluster map that added `member` to its group, or 0 for an
    original member."""
    return member >> REPLICA_BITS


def group_of(partition: PartitionId) -> GroupId:
    """Returns the Raft group that replicates `partition`."""
    return GroupId(partition + 1)


def partition_of(group: GroupId) -> PartitionId:
    """Returns the partition that `group` replicates. `group` must not be the meta group."""
    return PartitionId(group - 1)
