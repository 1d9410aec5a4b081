"""Skipping revisions, as a restore does, leaves the history of changes intact."""

from kvstore.cluster.ids import GroupId
from kvstore.codec.command import RULES, Floors, OperationKind, encode_floors, with_rules
from kvstore.codec.watch.events import decode_events
from kvstore.codec.watch.history import RetentionCommand, encode_retention
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.server.storage.state.partition_state import PartitionState
from tests.storage.commands import apply_commands, command, put


def test_skipping_revisions_emits_no_event_and_keeps_the_events_around_it() -> None:
    engine, group = MemoryEngine(), GroupId(1)
    state = PartitionState(engine, group)
    log = [
        command(
            [(OperationKind.HISTORY, b"", encode_retention(RetentionCommand(is_enabled=True)))]
        ),
        command([put(b"before")]),
        with_rules(
            command([(OperationKind.RAISE_FLOORS, b"", encode_floors(Floors(1000, 0)))]), RULES
        ),
        command([put(b"after")]),
    ]
    for entry in enumerate(log, 1):
        apply_commands(engine, [(state, [entry])])
    for each in (state, PartitionState(engine, group)):
        records = each.history.read(0, 1 << 20).records
        assert [list(decode_events(one).revisions) for one in records] == [[1], [1001]]
