"""The history of changes that a partition keeps, and the events that watchers read from it."""

import pytest

from kvstore.cluster.ids import GroupId
from kvstore.codec.change import Action, Mutation, encode_change
from kvstore.codec.command import OperationKind, RequestId, encode_command
from kvstore.codec.record import record_value
from kvstore.codec.transaction import Operations, PartitionTransaction, encode_transaction
from kvstore.codec.watch.events import Events, decode_events
from kvstore.codec.watch.history import RetentionCommand, encode_retention
from kvstore.errors import HistoryGone, ResourceExhausted
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.server.storage.engine.engine import Engine, WriteBatch
from kvstore.server.storage.state.partition_state import PartitionState
from tests.storage.commands import DELETE, PUT, Operation, apply_commands, command, delete, put

GROUP = GroupId(3)
KEEP, STOP = RetentionCommand(is_enabled=True), RetentionCommand(is_enabled=False)
ALL = 1 << 30


class Partition:
    """A partition, and the log that it applies."""

    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        self.state = PartitionState(engine, GROUP)

    def apply(self, *commands: bytes) -> None:
        first = self.state.applied_index + 1
        apply_commands(self.engine, [(self.state, list(enumerate(commands, first)))])

    def events(self, after: int) -> list[Events]:
        return [decode_events(each) for each in self.state.history.read(after, ALL).records]


@pytest.fixture
def partition(engine: Engine) -> Partition:
    return Partition(engine)


def retention_entry(order: RetentionCommand) -> bytes:
    """Encodes a leader's retention command."""
    return encode_command(
        bytes([OperationKind.HISTORY]), [b""], [encode_retention(order)], timed=True
    )


def changed(key: bytes, change: Mutation) -> bytes:
    return encode_command(bytes([OperationKind.CHANGE]), [key], [encode_change(change)])


def transaction(
    kinds: bytes, keys: list[bytes], arguments: list[bytes], *others: Operation
) -> bytes:
    """A command with a transaction, which has no conditions, and then other operations."""
    then = Operations(kinds, keys, arguments)
    body = encode_transaction(PartitionTransaction([], then, Operations(b"", [], [])))
    return command([(OperationKind.TRANSACTION, keys[0], body), *others])


def test_no_history_is_kept_until_a_leader_enables_it(partition: Partition) -> None:
    partition.apply(command([put(b"a")]))
    assert partition.state.history.since is None
    with pytest.raises(HistoryGone, match=r"no changes.*start again with a snapshot"):
        partition.state.history.read(1, ALL)


def test_each_entry_that_changed_something_is_one_record(partition: Partition) -> None:
    partition.apply(
        command([put(b"before")]),
        retention_entry(KEEP),
        command([put(b"a", b"1"), delete(b"no such key"), delete(b"a")]),
        command([delete(b"no such key")]),
        b"",
        command([put(b"b", b"2")]),
    )
    assert partition.state.history.since == 1
    first, second = partition.events(after=1)
    assert (first.revisions, first.kinds) == ((2, 0, 3), bytes([PUT, DELETE, DELETE]))
    assert (first.keys, first.arguments[0]) == ([b"a", b"no such key", b"a"], b"1")
    assert (second.revisions, second.keys, second.arguments) == ((4,), [b"b"], [b"2"])


def test_a_reader_resumes_after_its_revision_page_by_page(partition: Partition) -> None:
    partition.apply(
        retention_entry(KEEP), *(command([put(b"%d" % n), put(b"x")]) for n in range(5))
    )
    seen: list[int] = []
    after, more = 0, True
    while more:
        page = partition.state.history.read(after, bytes_max=1)
        assert len(page.records) == 1
        seen += decode_events(page.records[0]).revisions
        after, more = page.through, page.more
    assert (seen, after) == (list(range(1, 11)), 10)
    assert partition.state.history.read(10, ALL).through == 10
    assert partition.events(after=9)[0].revisions == (9, 10)


def test_recent_events_are_read_from_the_cache_without_the_engine(partition: Partition) -> None:
    partition.apply(retention_entry(KEEP), command([put(b"a")]))
    partition.apply(command([put(b"b")]), command([put(b"c")]))
    partition.engine.close()
    history = partition.state.history
    assert [len(history.read(after, ALL).records) for after in (1, 2, 3)] == [2, 1, 0]


def test_a_retried_command_emits_no_events(partition: Partition) -> None:
    again = encode_command(bytes([PUT]), [b"a"], [b"1"], RequestId(b"c" * 16, 1, 1, 0))
    partition.apply(retention_entry(KEEP), again, again)
    partition.apply(again)
    assert len(partition.events(after=0)) == 1


def test_conditional_writes_are_recorded_as_the_resulting_puts_and_deletes(
    partition: Partition,
) -> None:
    partition.apply(
        retention_entry(KEEP),
        changed(b"a", Mutation(Action.PUT, b"1", ttl_ms=5)),
        changed(b"a", Mutation(Action.PUT, b"2", if_absent=True)),
        changed(b"a", Mutation(Action.DELETE)),
    )
    made, gone = partition.events(after=0)
    assert (made.revisions, made.kinds, made.arguments) == ((1,), bytes([PUT]), [b"1"])
    assert (gone.revisions, gone.kinds) == ((2,), bytes([DELETE]))


def test_the_history_records_which_events_belong_to_a_transaction(partition: Partition) -> None:
    both = transaction(bytes([PUT, DELETE, PUT]), [b"a", b"none", b"b"], [b"1", b"", b"2"])
    partition.apply(
        retention_entry(KEEP), both, both, transaction(bytes([DELETE]), [b"none"], [b""])
    )
    first, second = partition.events(after=0)
    assert first.keys == [b"a", b"b"]
    (of_first,), (of_second,) = first.transactions, second.transactions
    assert (of_first.first, of_first.events, of_first.writes) == (0, 2, 2)
    assert of_first.id != of_second.id


def test_a_transaction_that_fails_makes_no_events(partition: Partition) -> None:
    refused = encode_change(Mutation(Action.PUT, b"x", if_revision=77))
    kinds = bytes([PUT, OperationKind.CHANGE])
    partition.apply(
        retention_entry(KEEP),
        transaction(kinds, [b"a", b"b"], [b"1", refused]),
        transaction(kinds, [b"a", b"b"], [b"1", refused], put(b"c")),
    )
    (only,) = partition.events(after=0)
    assert (only.keys, only.transactions) == ([b"c"], [])


def test_previous_values_are_kept_only_while_enabled(partition: Partition) -> None:
    partition.apply(
        command([put(b"a", b"old")]),
        retention_entry(RetentionCommand(is_enabled=True, previous=True)),
        command([put(b"a", b"new"), put(b"b")]),
    )
    partition.apply(command([delete(b"a")]), retention_entry(KEEP), command([delete(b"b")]))
    replaced, deleted, later = partition.events(after=1)
    assert replaced.previous is not None
    assert deleted.previous is not None
    assert [each and record_value(each) for each in replaced.previous] == [b"old", None]
    assert [each and record_value(each) for each in deleted.previous] == [b"new"]
    assert later.previous is None


def test_history_begins_where_it_was_trimmed(partition: Partition) -> None:
    partition.apply(retention_entry(KEEP), command([put(b"a")]), command([put(b"b"), delete(b"a")]))
    partition.apply(retention_entry(KEEP), command([delete(b"b")]))
    partition.apply(retention_entry(RetentionCommand(is_enabled=True, trim_through=3)))
    history = partition.state.history
    assert history.since == 3
    for replica in (partition, Partition(partition.engine)):  # the second one has no cache
        assert [each.keys for each in replica.events(after=3)] == [[b"b"]]
    with pytest.raises(
        HistoryGone, match="revision 2 was requested, but only the changes after revision 3"
    ):
        history.read(2, ALL)


def test_history_is_trimmed_only_to_a_recorded_point(partition: Partition) -> None:
    partition.apply(
        retention_entry(KEEP), command([put(b"a")]), command([put(b"b")]), retention_entry(KEEP)
    )
    for nowhere in (0, 1, 3):
        partition.apply(retention_entry(RetentionCommand(is_enabled=True, trim_through=nowhere)))
    assert partition.state.history.since == 0
    assert len(partition.events(after=0)) == 2


def test_re_enabled_history_starts_at_the_current_revision(partition: Partition) -> None:
    partition.apply(
        retention_entry(KEEP), command([put(b"a")]), retention_entry(STOP), command([put(b"b")])
    )
    assert partition.state.history.since is None
    partition.apply(retention_entry(KEEP), command([put(b"c")]))
    assert partition.state.history.since == 2
    assert [each.keys for each in partition.events(after=2)] == [[b"c"]]


@pytest.mark.parametrize("trim_through", [0, 2])
def test_the_history_s_head_and_byte_count_survive_a_restart(
    partition: Partition, trim_through: int
) -> None:
    trim = retention_entry(RetentionCommand(is_enabled=True, trim_through=trim_through))
    partition.apply(
        retention_entry(KEEP), command([put(b"a"), put(b"b")]), retention_entry(KEEP), trim
    )
    before = partition.state.history
    again = PartitionState(partition.engine, GROUP).history
    assert (again.head, again.bytes) == (before.head, before.bytes)
    assert again.bytes > 0


def test_a_batch_that_fails_leaves_no_trace() -> None:
    class Full(MemoryEngine):
        def write(self, batch: WriteBatch) -> None:
            raise ResourceExhausted("no room")

    partition = Partition(Full())
    with pytest.raises(ResourceExhausted):
        partition.apply(retention_entry(KEEP), command([put(b"a")]))
    assert partition.state.history.since is None
    assert partition.state.history.bytes == 0
