"""A node knows a log's last client write after compaction, and never reports an earlier one."""

from itertools import product
from types import SimpleNamespace

from kvstore.cluster.raft.messages import Entry, EntryKind
from kvstore.codec.command import OperationKind, encode_command
from kvstore.server.node.outdated.last_writes import last_write, note_writes

LENGTH = 5
STATE = SimpleNamespace(applied_index=LENGTH, intents=SimpleNamespace(transactions_on_keys=list))


def an_entry(index, is_write):
    kind = OperationKind.PUT if is_write else OperationKind.RESOLVE
    return Entry(index, 1, EntryKind.NORMAL, encode_command(bytes([kind]), [b"key"], [b""]))


def a_log(entries, compacted):
    return SimpleNamespace(
        first_index=lambda: compacted + 1,
        last_index=lambda: LENGTH,
        term=lambda index: min(index, 1),
        entries=lambda low, high, _: entries[low - 1 : high - 1],
    )


def test_the_last_write_is_exact_unless_the_note_has_missed_entries():
    positions = range(LENGTH + 1)
    for writes in product((False, True), repeat=LENGTH):
        entries = [an_entry(index, each) for index, each in enumerate(writes, 1)]
        truth = max((index for index, each in enumerate(writes, 1) if each), default=0)
        # A restart applies entries again, and a Raft snapshot skips some.
        for stop, resume, end, compacted in product(positions, repeat=4):
            note = None
            for batch in filter(None, (entries[:stop], entries[resume:end])):
                note = note_writes(note, batch)
            found = last_write(a_log(entries, compacted), STATE, note).index
            assert found >= truth
            if resume <= stop and compacted <= max(stop, end):
                assert found == truth
