"""What the surviving nodes of a disaster report, as the input of a recovery (recovery.py)."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from kvstore.cluster.ids import GroupId, MemberId, PartitionId, ReplicaId
from kvstore.cluster.levels import BASE_LEVEL
from kvstore.cluster.partition.map import ClusterMap, NodeInfo
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.quorum import is_majority
from kvstore.cluster.watermarks import LogStart, Run, Watermark


@dataclass(frozen=True, slots=True)
class TransactionPart:
    """The part of a multi-partition transaction that was prepared in one partition.

    It links two partitions: the one that holds this part's locks (its intent), and the
    primary partition, which decides whether the transaction commits.
    """

    name: bytes
    """The transaction's public name."""
    other: PartitionId
    """The primary partition or, as seen from the primary, the partition with the intent."""
    index: int
    """The log index of the intent."""
    key: bytes = b""
    """One key of this part of the transaction, to show to the operator."""
    commit_index: int = 0
    """Seen from the primary, the index of the entry that has committed the transaction, if the
    node's release reports it."""


@dataclass(frozen=True, slots=True)
class LastWrite:
    """The last entry of a partition's log that may be a client's write."""

    term: int
    index: int
    is_applied: bool
    """Whether the replica's revision shows all that the entries up to this one have changed."""


@dataclass(frozen=True, slots=True)
class SurvivingReplica:
    """A surviving node's replica of one Raft group: the end of its log, its configuration and
    its open transactions."""

    member: MemberId
    last_term: int
    last_index: int
    configuration: Configuration
    """The latest configuration in the log, committed or not."""
    revision: int = 0
    intents: tuple[TransactionPart, ...] = ()
    """The transactions that have intents in this partition."""
    commits: tuple[TransactionPart, ...] = ()
    """For the transactions that committed in this partition: their parts in other partitions."""
    written_run: int = 0
    """The node's last run in which a client has changed a key of the partition."""
    starts: tuple[LogStart, ...] = ()
    """Where the log stood at the node's latest starts, oldest first."""
    last_write: LastWrite | None = None
    """None if the node's release does not report it."""

    @property
    def log_end(self) -> tuple[int, int]:
        """The term and index of the last entry, for comparing logs as an election does.

        Logs with the same end are identical, unless a rollback lies between them.
        """
        return self.last_term, self.last_index


@dataclass(frozen=True, slots=True)
class VolumeHistory:
    """What a survivor knows that can show a rollback (watermarks.py)."""

    runs: tuple[Run, ...] = ()
    watermarks: Mapping[ReplicaId, Watermark] = field(default_factory=dict)
    is_left_behind: bool = False
    """Whether the node has left its groups, because they have gone on with outdated copies."""
    access_epoch: int = 0
    """The number of changes to the users and roles."""
    access: bytes = b""
    """The encoded users and roles."""
    frozen_since: int = 0
    """The first attempt of the recovery that has frozen the node, or 0."""
    forgotten_commits: tuple[TransactionPart, ...] = ()
    """The `RecoveryPlan.forgotten_commits` of the attempts since then."""


@dataclass(frozen=True, slots=True)
class Survivor:
    """A node that survived the loss of a majority, with its cluster map and its replicas."""

    node: NodeInfo
    map: ClusterMap | None
    copies: Mapping[GroupId, SurvivingReplica]
    level: int = BASE_LEVEL
    """The highest feature level that the node's release supports."""
    history: VolumeHistory = field(default_factory=VolumeHistory)


def newest_replicas(
    survivors: Sequence[Survivor], group: GroupId
) -> dict[ReplicaId, SurvivingReplica]:
    """Returns the replicas of `group` that have its newest log. Empty logs do not count."""
    copies = {each.node.replica: each.copies[group] for each in survivors if group in each.copies}
    end = max([copy.log_end for copy in copies.values()], default=(0, 0))
    return {each: copies[each] for each in sorted(copies) if copies[each].log_end == end > (0, 0)}


def can_elect(survivors: Sequence[Survivor], group: GroupId) -> bool:
    """Returns whether the survivors include a majority of the voters of `group`.

    If they do, no committed entry is lost. The voters are taken from the newest surviving
    log. A surviving node counts only if it still has the member id listed there, because
    the node may have left the group since.
    """
    present = {each.copies[group].member for each in survivors if group in each.copies}
    return any(
        copy.configuration.voters and is_majority(copy.configuration, lambda each: each in present)
        for copy in newest_replicas(survivors, group).values()
    )
