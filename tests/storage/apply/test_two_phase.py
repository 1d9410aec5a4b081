"""What the steps of two-phase commit do to one participating partition."""

from typing import Any

import pytest

from kvstore.codec.change import Action, ChangeStatus
from kvstore.codec.command import OperationKind, RequestId, encode_command
from kvstore.codec.locks import Fence
from kvstore.codec.record import decode_record
from kvstore.codec.results import CommandOutcome, Refusal, decode_results
from kvstore.codec.steps import (
    StepStatus,
    TxnStatus,
    TxnStatusKind,
    decode_txn_status,
    encode_forget,
)
from kvstore.codec.transaction import (
    Comparison,
    Relation,
    Subject,
    number_operand,
)
from kvstore.codec.watch.events import decode_events, public_txn_name
from kvstore.codec.watch.history import RetentionCommand, encode_retention
from kvstore.server.storage.apply import two_phase as steps
from kvstore.server.storage.state.partition_state import PartitionState
from tests.storage.apply.participant import Participant, T, U
from tests.storage.apply.partition import (
    K,
    Step,
    change,
    delete,
    expire,
    get,
    increment,
    put,
)
from tests.storage.commands import apply_commands

STATUS = StepStatus


def read(key: bytes, revision: int) -> Comparison:
    """Returns the comparison that `key` is still at the `revision` that a transaction read."""
    return Comparison(key, Subject.MOD_REVISION, Relation.EQUAL, number_operand(revision))


@pytest.fixture
def partition() -> Participant:
    return Participant()


def test_prepared_writes_become_visible_on_commit(
    partition: Participant,
) -> None:
    result = partition.prepare(put(K, b"new"), increment(b"n", 5), reads=(read(K, 1),))
    assert (result.status, result.writes) == (STATUS.DONE, 2)
    assert partition.value() == b"old"
    assert partition.resolve(result.number, 2).status is STATUS.DONE
    assert (partition.value(), partition.value(b"n")) == (b"new", b"5")
    assert len(partition.state.intents) == 0


def test_prepared_writes_are_discarded_on_abort(partition: Participant) -> None:
    partition.prepare(put(K, b"new"))
    partition.resolve(0, 0)
    assert partition.value() == b"old"
    assert partition.status(put(K, b"other")) == [None]


def test_prepare_and_resolve_are_idempotent(partition: Participant) -> None:
    first = partition.prepare(put(K, b"new"))
    assert partition.prepare(put(K, b"new")) == first
    partition.resolve(first.number, 1)
    revision = partition.state.revision
    partition.resolve(first.number, 1)
    assert (partition.value(), partition.state.revision) == (b"new", revision)


def test_a_late_prepare_does_not_commit_with_an_earlier_decision(partition: Participant) -> None:
    first = partition.prepare(put(K, b"new"))
    partition.resolve(first.number, 1)
    partition.do(put(K, b"later"))
    late = partition.prepare(put(K, b"new"))
    assert late.number > first.number
    partition.resolve(first.number, 1)  # what the primary reports for the late prepare
    assert partition.value() == b"later"
    assert len(partition.state.intents) == 0


@pytest.mark.parametrize(
    ("step", "status"),
    [
        (put(K, b"x"), ChangeStatus.HELD),
        (delete(K), ChangeStatus.HELD),
        (increment(K, 1), ChangeStatus.HELD),
        (change(K, Action.TOUCH), ChangeStatus.HELD),
        (put(b"free", b"x"), None),
    ],
)
@pytest.mark.parametrize("is_written", [True, False])
def test_an_intent_blocks_other_writes_to_its_keys(
    partition: Participant, step: Step, status: ChangeStatus | None, is_written: bool
) -> None:
    partition.prepare(*([put(K, b"new")] if is_written else []), reads=(read(K, 1),))
    assert partition.status(step) == [status]
    assert partition.value() == b"old"


def test_read_locks_are_shared(partition: Participant) -> None:
    assert partition.prepare(reads=(read(K, 1),)).status is STATUS.DONE
    assert partition.prepare(reads=(read(K, 1),), name=U).status is STATUS.DONE
    partition.resolve(0, 0)
    assert partition.status(put(K, b"x")) == [ChangeStatus.HELD]
    partition.resolve(0, 0, name=U)
    assert partition.status(put(K, b"x")) == [None]


@pytest.mark.parametrize(
    ("steps", "reads"), [([put(K, b"x")], ()), ([get(K)], ()), ([], (read(K, 1),))]
)
def test_a_write_intent_blocks_other_transactions_on_its_key(
    partition: Participant, steps: list[Step], reads: tuple[Comparison, ...]
) -> None:
    partition.prepare(put(K, b"new"))
    result = partition.prepare(*steps, reads=reads, name=U)
    assert (result.status, result.rest) == (STATUS.HELD, K)
    assert partition.commit(*steps, reads=reads, name=U).status is STATUS.HELD


def test_a_client_unaware_of_intents_must_retry_a_blocked_command(
    partition: Participant,
) -> None:
    intent = partition.prepare(put(K, b"new")).number

    def send(key: bytes, *, knows_intents: bool, sequence: int) -> Any:
        request_id = RequestId(b"C" * 16, sequence, 1, partition.state.applied_index)
        kinds = bytes([OperationKind.PUT] * 2)
        command = encode_command(
            kinds, [b"free", key], [b"x", b"x"], request_id, knows_intents=knows_intents
        )
        index = partition.state.applied_index + 1
        [[result]] = apply_commands(partition.engine, [(partition.state, [(index, command)])])
        return decode_results(result)

    refused = send(K, knows_intents=False, sequence=1)
    assert isinstance(refused, Refusal)
    assert refused.outcome is CommandOutcome.WINDOW_FULL
    assert partition.value(b"free") is None
    assert send(K, knows_intents=True, sequence=2).revisions[0] > 0
    assert send(b"other", knows_intents=False, sequence=3).revisions[1] > 0
    partition.resolve(intent, 1)
    assert send(K, knows_intents=False, sequence=1).revisions[1] > 0
    assert partition.value() == b"x"


def test_a_key_does_not_expire_while_an_intent_locks_it(
    partition: Participant,
) -> None:
    partition.do(change(K, Action.PUT, b"short", ttl_ms=500), clock_ms=1000)
    partition.prepare(reads=(read(K, 2),), clock_ms=1400)
    partition.do(expire(K, 1500), clock_ms=2000)
    assert partition.state.get_unexpired([K]) != [None]
    partition.resolve(0, 0)
    assert partition.state.get_unexpired([K]) == [None]
    partition.do(expire(K, 1500), clock_ms=2000)
    assert partition.record() is None


def test_a_ttl_begins_when_the_transaction_is_prepared(partition: Participant) -> None:
    intent = partition.prepare(change(K, Action.PUT, b"v", ttl_ms=500), clock_ms=1000).number
    partition.do(change(b"other", Action.PUT, b"v", ttl_ms=500), clock_ms=9000)
    partition.resolve(intent, 1)
    record = partition.record()
    assert record is not None
    assert record.expiry_ms == 1500


def test_a_later_holder_of_a_lock_waits_for_the_writes_of_an_earlier_one(
    partition: Participant,
) -> None:
    def fenced(token: int) -> Step:
        return change(b"a%d" % token, Action.PUT, b"v", fence=Fence(b"lock", token))

    intent = partition.prepare(fenced(5)).number
    assert partition.status(fenced(6)) == [ChangeStatus.HELD]
    assert partition.status(fenced(5)) == [ChangeStatus.HELD]  # the key
    assert partition.status(fenced(4)) == [ChangeStatus.DONE]
    partition.resolve(intent, 1)
    assert partition.status(fenced(6), fenced(4)) == [ChangeStatus.DONE, ChangeStatus.FENCED]


def test_the_primary_partition_decides_a_transaction_once(partition: Participant) -> None:
    done = partition.commit(put(K, b"new"), reads=(read(K, 1),))
    assert (done.status, done.writes) == (STATUS.DONE, 2)
    assert partition.value() == b"new"
    late = partition.abort()
    assert late.status is STATUS.COMMITTED
    assert decode_txn_status(late.rest) == TxnStatus(
        TxnStatusKind.COMMITTED, done.number, 2, (7,), [b"elsewhere"]
    )
    assert partition.commit(put(K, b"again")).status is STATUS.COMMITTED
    assert partition.value() == b"new"


def test_an_aborted_transaction_never_commits(partition: Participant) -> None:
    start_index = partition.state.applied_index
    index = partition.abort().number
    assert partition.commit(put(K, b"new"), start_index=start_index).status is STATUS.ABORTED
    partition.step(OperationKind.FORGET, encode_forget(T, index))
    assert partition.commit(put(K, b"new"), start_index=start_index).status is STATUS.STALE
    assert partition.value() == b"old"
    assert partition.commit(put(K, b"new"), start_index=index, name=U).status is STATUS.DONE


@pytest.mark.parametrize(
    ("steps", "reads", "status"),
    [
        ([put(K, b"new")], (read(K, 9),), STATUS.CHANGED),
        ([put(K, b"new"), increment(K, 1)], (), STATUS.FAILED),
        ([change(K, Action.PUT, b"new", if_absent=True)], (), STATUS.FAILED),
    ],
)
def test_a_failed_prepare_or_commit_leaves_no_intent(
    partition: Participant, steps: list[Step], reads: tuple[Comparison, ...], status: StepStatus
) -> None:
    assert partition.prepare(*steps, reads=reads).status is status
    assert partition.commit(*steps, reads=reads).status is status
    assert len(partition.state.intents) == 0
    assert partition.value() == b"old"


def test_intents_and_txn_statuses_survive_a_restart(partition: Participant) -> None:
    intent = partition.prepare(put(K, b"new")).number
    partition.commit(put(b"home's", b"x"), name=U)
    again = Participant.__new__(Participant)
    again.engine, again.state = (
        partition.engine,
        PartitionState(partition.engine, partition.state.group),
    )
    assert again.status(put(K, b"x")) == [ChangeStatus.HELD]
    assert again.abort(U).status is STATUS.COMMITTED
    again.resolve(intent, 1)
    (stored,) = again.state.get_many([K])
    assert stored is not None
    assert decode_record(stored).value == b"new"


def test_watchers_see_a_transaction_s_events_when_it_is_resolved(
    partition: Participant,
) -> None:
    order = encode_retention(RetentionCommand(is_enabled=True))
    partition.do((OperationKind.HISTORY, b"", order), clock_ms=1000)
    intent = partition.prepare(put(K, b"new")).number
    partition.do(put(K, b"held"), put(b"free", b"x"))
    partition.resolve(intent, 5)
    page = partition.state.history.read(1, 1 << 20)
    free, new = [decode_events(each) for each in page.records]
    assert (free.keys, list(free.revisions)) == ([b"free"], [2])
    assert (new.keys, new.arguments) == ([K], [b"new"])
    (transaction,) = new.transactions
    assert (transaction.id, transaction.writes) == (public_txn_name(T), 5)


def test_the_oldest_aborts_are_evicted_from_a_full_txn_status_table(
    partition: Participant, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(steps, "TXN_STATUSES_MAX", 3)
    start_index = partition.state.applied_index
    assert partition.commit(put(K, b"new"), name=b"C" * 16).status is STATUS.DONE
    for number in range(4):
        assert partition.abort(bytes([number]) * 16).status is STATUS.ABORTED
    assert (
        partition.commit(put(K, b"x"), name=bytes(16), start_index=start_index).status
        is STATUS.STALE
    )
    assert partition.abort(b"C" * 16).status is STATUS.COMMITTED


def test_a_rollback_restores_the_intents(
    partition: Participant,
) -> None:
    partition.prepare(put(K, b"new"))
    intents = partition.state.intents
    (before,) = [intent for _name, intent in intents.items()]
    intents.set(T, None)
    intents.set(U, before)
    intents.rollback()
    assert intents.holder(K) is before
    assert intents.get(U) is None
    intents.set(T, None)
    assert intents.holder(K) is None


def test_replicas_report_the_same_conflict_in_whatever_order_they_loaded_intents(
    partition: Participant,
) -> None:
    for number in (3, 1, 2):
        partition.prepare(reads=(read(K, 1),), name=bytes([number]) * 16)
    again = Participant.__new__(Participant)
    again.engine = partition.engine
    again.state = PartitionState(partition.engine, partition.state.group)
    assert partition.prepare(put(K, b"x")) == again.prepare(put(K, b"x"))
