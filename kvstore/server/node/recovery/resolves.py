"""Applies the prepared transactions that a recovery plan shows as committed, without a leader."""

from collections.abc import Iterable, Iterator, Mapping

from kvstore.cluster.ids import Index, partition_of
from kvstore.cluster.raft.messages import Entry, EntryKind
from kvstore.codec.command import OperationKind, encode_command
from kvstore.codec.steps import Resolve, encode_resolve
from kvstore.codec.watch.events import public_txn_name
from kvstore.generated.kvstore.v1 import recovery_pb2 as pb
from kvstore.server.storage.state.partition_state import PartitionState

type CommittedIntents = Mapping[tuple[bytes, int], int]
"""Maps a transaction's public name and a partition to the index of its last intent there."""


def committed_intents(commits: Iterable[pb.TransactionPart]) -> CommittedIntents:
    """Returns the intents that the parts `commits` of committed transactions name."""
    return {(part.name, part.partition_id): part.index for part in commits}


def resolves(state: PartitionState, committed: CommittedIntents) -> Iterator[Entry]:
    """Yields the entries that apply the `committed` intents of `state`. The caller must apply each
    entry before it asks for the next."""
    for first in state.intents.transactions_on_keys():
        txn_id = first.step.id
        last = committed.get((public_txn_name(txn_id), partition_of(state.group)), 0)
        for intent in list(state.intents.pieces_of(txn_id)) or [first]:
            if intent.index == last or (intent.step.piece and intent.index < last):
                step = encode_resolve(Resolve(txn_id, intent.index, 1))
                command = encode_command(bytes([OperationKind.RESOLVE]), [b""], [step])
                yield Entry(Index(state.applied_index + 1), state.term, EntryKind.NORMAL, command)
