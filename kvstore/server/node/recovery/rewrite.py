"""Rewrites a node's data according to a disaster recovery plan.

The node is frozen meanwhile: it takes no part in its Raft groups.

The rewrite keeps the client sessions, so a retry is still applied once. Without them, the first
write of each idle client would end with an unknown outcome. The rewrite discards prepared
transactions whose outcome is unknown, or a delayed message could apply half of a transaction whose
commit is lost.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from kvstore.cluster.ids import (
    META_GROUP,
    REPLICA_MAX,
    GroupId,
    Index,
    ReplicaId,
    Term,
    group_of,
    member_of,
)
from kvstore.cluster.levels import BASE_LEVEL, EXACT_FENCES, LEVEL
from kvstore.cluster.partition.map import ClusterMap, ClusterSettings
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.ready import HardState
from kvstore.codec.byteslist import CodecError
from kvstore.codec.meta import decode_map
from kvstore.codec.steps import ID_BYTES
from kvstore.errors import InvalidArgument
from kvstore.generated.kvstore.v1 import recovery_pb2 as pb
from kvstore.security.access import Access
from kvstore.security.access_format import decode_access
from kvstore.server.commitlog.commit_log import LogRecord
from kvstore.server.control.replica_gc import delete_state
from kvstore.server.node.datadir.data_directory import DataDirectory
from kvstore.server.node.recovery.resolves import CommittedIntents, committed_intents, resolves
from kvstore.server.replica.log.log_records import (
    Bounds,
    RecordKind,
    encode_bounds,
    encode_hard_state,
)
from kvstore.server.replica.replica import Replica
from kvstore.server.storage.apply.applier import apply_batch
from kvstore.server.storage.apply.meta_machine import MetaStateMachine
from kvstore.server.storage.engine.engine import Engine
from kvstore.server.storage.state.partition_state import PartitionState
from kvstore.server.storage.state.recovered import fast_forward_partition

RECOVERY_NUMBER_MAX: Final = 1 << 62
"""The highest attempt number, index or term in a recovery. Leaves headroom for later increments."""
_EPOCH_MAX: Final = (1 << 32) - (1 << 24)
"""The highest map epoch. Epochs become part of member ids, which have 32 bits for them."""


@dataclass(frozen=True, slots=True)
class RecoveryRewrite:
    """A decoded recovery plan: the state that every node writes to its disk before the recovered
    cluster starts.
    """

    map: ClusterMap
    access: Access
    term: Term
    committed: frozenset[bytes]
    """The ids of the prepared transactions that the recovery commits."""
    forgotten_commits: CommittedIntents
    """The intents that the rewrite applies, because no primary records their commit."""
    starts_history: bool
    """Whether the partitions record their changes at once, as older commands ask."""

    @classmethod
    def from_plan(cls, plan: pb.ThawRequest) -> RecoveryRewrite:
        """Decodes `plan`. Raises InvalidArgument if it is malformed."""
        txn_ids = plan.committed
        committed = frozenset(
            txn_ids[at : at + ID_BYTES] for at in range(0, len(txn_ids), ID_BYTES)
        )
        try:
            cluster_map, access = decode_map(plan.map), decode_access(plan.access)
        except CodecError as problem:
            raise InvalidArgument(f"the plan is malformed: {problem}") from None
        forgotten = committed_intents(plan.commits)
        return cls(cluster_map, access, Term(plan.term), committed, forgotten, plan.start_history)

    def check(
        self, directory: DataDirectory, old: ClusterMap | None, replicas: Iterable[Replica]
    ) -> None:
        """Raises InvalidArgument unless the recovery plan is valid for this node's data."""
        new, node = self.map, self.map.node(directory.node_id)
        own = (directory.cluster_id, directory.replica_id, directory.incarnation)
        if node is None or (new.cluster_id, node.replica, node.incarnation) != own:
            raise InvalidArgument(f"the plan is not for the data of node {directory.node_id}")
        if (
            not BASE_LEVEL <= new.level <= LEVEL
            or (old is not None and not _may_replace(new.settings, old.settings))
            or any(max(info.members) > REPLICA_MAX or info.is_moving for info in new.partitions)
        ):
            raise InvalidArgument("the plan's cluster map is not valid for a recovery")
        index = new.recovery_index
        is_ahead = all(
            self.term > each.log.last_index_and_term()[1]
            and index > max(each.log.last_index(), each.state.revision if each.state else 0)
            for each in replicas
        )
        is_ahead = is_ahead and new.epoch > (0 if old is None else old.epoch)
        if not is_ahead or max(index, self.term) > RECOVERY_NUMBER_MAX or new.epoch > _EPOCH_MAX:
            raise InvalidArgument(
                "the plan's index, term or epoch is out of range: check the clock"
            )

    def write_states(self, engine: Engine, me: ReplicaId) -> None:
        """Durably writes the recovered state of each group that the plan assigns to `me`, and
        deletes the state of the other groups. Idempotent."""
        index = Index(self.map.recovery_index)
        for info in self.map.partitions:
            group = group_of(info.partition)
            if me in info.replicas:
                members = Configuration(frozenset(info.members))
                state = PartitionState(engine, group)
                for entry in resolves(state, self.forgotten_commits):
                    apply_batch(engine, [(state, [entry])])
                fast_forward_partition(
                    state,
                    index,
                    self.term,
                    members,
                    self.committed,
                    starts_history=self.starts_history,
                    ends_exact_fences=self.map.level >= EXACT_FENCES,
                )
            else:
                delete_state(engine, group)
        voters = frozenset(member_of(each, 0) for each in self.map.voters)
        learners = frozenset(member_of(each, 0) for each in self.map.members) - voters
        members = Configuration(voters, learners=learners)
        MetaStateMachine(engine).replace(self.map, self.access, self.term, members)
        engine.flush()

    def log_records(self, me: ReplicaId) -> Iterator[LogRecord]:
        """Yields the initial records of the new commit log of node `me`.

        They give each of the node's Raft groups an empty log that starts at the recovery index.
        """
        index = Index(self.map.recovery_index)
        groups: list[GroupId] = [META_GROUP, *map(group_of, self.map.partitions_of(me))]
        for group in groups:
            yield LogRecord(group, RecordKind.BOUNDS, encode_bounds(Bounds(index, self.term)))
            state = HardState(self.term, None, index)
            yield LogRecord(group, RecordKind.HARD_STATE, encode_hard_state(state))


def _may_replace(new: ClusterSettings, old: ClusterSettings) -> bool:
    """Returns whether the settings differ at most by a `kvstore configure` that a node lacks."""
    is_same = (new.partitions, new.key_bytes_max) == (old.partitions, old.key_bytes_max)
    return is_same and new.value_bytes_max >= old.value_bytes_max
