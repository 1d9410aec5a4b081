"""Finds the last entry of a partition's log that may be a client's write.

A recovery needs that entry to tell whether the newer branch of a rollback was written after the
fork. The entry may be compacted by then, so the node notes it while it applies the log.
"""

from collections.abc import Sequence
from typing import Final

from kvstore.cluster.ids import Index
from kvstore.cluster.raft.messages import Entry, EntryKind
from kvstore.cluster.survivor_reports import LastWrite
from kvstore.codec.command import CLIENT_KINDS, OperationKind, kinds_of
from kvstore.codec.peer.scrub import is_mark
from kvstore.server.node.outdated.files import WriteNote
from kvstore.server.replica.log.log_store import LogStore
from kvstore.server.storage.state.partition_state import PartitionState

WRITING_STEPS: Final = bytes((OperationKind.PREPARE, OperationKind.COMMIT))
_OTHER_KINDS: Final = bytes(set(OperationKind).difference(CLIENT_KINDS, WRITING_STEPS))
_SEARCHED_MAX: Final = 256
"""How many entries at the end of a log are searched for a client's write."""


def note_writes(note: WriteNote | None, entries: Sequence[Entry]) -> WriteNote:
    """Returns `note`, continued to the end of the committed `entries`.

    Entries that the note has missed count as writes. Entries may also come a second time.
    """
    first, last = entries[0], entries[-1].index
    term, index, through = note or (0, 0, 0)
    if first.index > through + 1:
        term, index = first.term, first.index - 1
    for entry in reversed(entries):
        if entry.index > index and _may_write(entry):
            return entry.term, entry.index, max(through, last)
    return term, index, max(through, last)


def last_write(log: LogStore, state: PartitionState, note: WriteNote | None) -> LastWrite:
    """Returns the last entry of `log` that may be a client's write.

    An entry after `note` that is compacted, or far from the log's end, counts as one.
    """
    index = log.last_index()
    lowest = max(log.first_index(), index - _SEARCHED_MAX)
    while index >= lowest and not _may_write(log.entries(index, Index(index + 1), 0)[0]):
        index = Index(index - 1)
    term: int = log.term(index)
    if note is not None and index < lowest and note[1] <= index <= note[2]:
        term, index = note[0], Index(note[1])
    is_applied = index <= state.applied_index and not state.intents.transactions_on_keys()
    return LastWrite(term, index, is_applied)


def _may_write(entry: Entry) -> bool:
    if not entry.data or entry.kind is not EntryKind.NORMAL or is_mark(entry):
        return False
    return bool(kinds_of(entry.data).translate(None, _OTHER_KINDS))
