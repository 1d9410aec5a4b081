"""No entry stops a replica, and entries without a rules version keep their meaning from 0.2.0."""

import pytest

from kvstore.codec.change import Action, ChangeStatus, decode_change_result
from kvstore.codec.command import RULES, OperationKind, RequestId, encode_command, with_rules
from kvstore.codec.locks import Fence
from kvstore.codec.results import CommandOutcome, Refusal, decode_results
from kvstore.codec.steps import (
    WRITES_MAX,
    Commit,
    Resolve,
    StepStatus,
    decode_step_result,
    encode_commit,
    encode_resolve,
)
from kvstore.codec.transaction import Operations, PartitionTransaction
from kvstore.server.storage.apply import changes
from kvstore.server.storage.apply import two_phase as steps
from kvstore.server.storage.state.intents import TxnStatuses
from tests.storage.apply.participant import Participant, T, U
from tests.storage.apply.partition import K, Step, change, delete, get, increment, operations, put
from tests.storage.commands import apply_commands

LOCK = b"lock"


def fenced(key: bytes, token: int) -> Step:
    return change(key, Action.PUT, b"v", fence=Fence(LOCK, token))


@pytest.fixture
def old() -> Participant:
    return Participant()


@pytest.fixture
def new() -> Participant:
    partition = Participant()
    partition.tags_rules_version = True
    return partition


@pytest.fixture(params=["old", "new"])
def either(request: pytest.FixtureRequest) -> Participant:
    return request.getfixturevalue(request.param)


@pytest.mark.parametrize("is_marked", [False, True])
@pytest.mark.parametrize("order", [(T, U), (U, T)])
def test_prepares_under_two_tokens_are_both_resolved_and_the_fence_never_falls(
    old: Participant, order: tuple[bytes, bytes], is_marked: bool
) -> None:
    intents = {
        T: old.prepare(fenced(b"present", 2)).number,
        U: old.prepare(fenced(b"former", 1), name=U).number,
    }
    old.tags_rules_version = is_marked
    for name in order:
        assert old.resolve(intents[name], 1, name).status is StepStatus.DONE
    assert (old.value(b"present"), old.value(b"former")) == (b"v", b"v")
    assert old.state.fence_tokens([LOCK]) == [2]


def test_a_part_with_two_tokens_is_resolved_after_the_fence_has_risen(old: Participant) -> None:
    intent = old.prepare(fenced(b"a", 1), fenced(b"b", 2)).number
    assert old.status(fenced(b"c", 2)) == [ChangeStatus.DONE]
    old.resolve(intent, 2)
    assert (old.value(b"a"), old.value(b"b")) == (b"v", b"v")


def test_a_condition_on_a_part_s_own_write_is_checked_only_by_the_prepare(
    either: Participant,
) -> None:
    revision = either.state.revision + 1
    intent = either.prepare(put(K, b"1"), change(K, Action.PUT, b"2", if_revision=revision)).number
    either.do(put(b"other", b"takes that revision"))
    either.resolve(intent, 2)
    assert either.value() == b"2"


def test_a_commit_may_claim_any_number_of_writes(either: Participant) -> None:
    assert either.commit(put(K, b"new"), writes=WRITES_MAX).writes == WRITES_MAX
    assert either.value() == b"new"


def test_a_former_lock_holder_waits_for_a_transaction_of_the_current_one(new: Participant) -> None:
    intent = new.prepare(fenced(b"present", 2)).number
    assert new.status(fenced(b"former", 1)) == [ChangeStatus.HELD]
    for refused in (new.prepare(fenced(b"former", 1), name=U), new.commit(fenced(b"former", 1))):
        assert decode_change_result(refused.rest).status is ChangeStatus.HELD
    assert new.status(fenced(b"same holder", 2)) == [ChangeStatus.DONE]
    new.resolve(intent, 1)
    assert new.status(fenced(b"former", 1)) == [ChangeStatus.FENCED]


def test_a_former_lock_holder_may_write_if_the_current_one_s_transaction_aborts(
    new: Participant,
) -> None:
    new.prepare(fenced(b"present", 2))
    new.resolve(0, 0)
    assert new.status(fenced(b"former", 1)) == [ChangeStatus.DONE]


@pytest.mark.parametrize("action", [Action.TOUCH, Action.DELETE])
@pytest.mark.parametrize("is_prepared", [False, True])
@pytest.mark.parametrize(
    ("is_marked", "former"), [(True, ChangeStatus.FENCED), (False, ChangeStatus.DONE)]
)
def test_a_fenced_write_that_finds_no_key_fences_its_partition(
    old: Participant, action: Action, is_prepared: bool, is_marked: bool, former: ChangeStatus
) -> None:
    old.tags_rules_version = is_marked
    write = change(b"absent", action, fence=Fence(LOCK, 2))
    if is_prepared:
        old.resolve(old.prepare(write).number, 0)
    else:
        old.do(write)
    assert old.status(fenced(b"absent", 1)) == [former]


@pytest.mark.parametrize(("is_marked", "value"), [(True, b"1"), (False, b"28")])
def test_a_write_does_not_find_a_key_that_expired_before_its_resolve(
    old: Participant, is_marked: bool, value: bytes
) -> None:
    old.tags_rules_version = is_marked
    number = old.prepare(change(K, Action.PUT, b"27", ttl_ms=20), clock_ms=1000).number
    old.do(put(b"other", b"v"), clock_ms=2000)
    old.resolve(number, 1)
    assert old.state.get_unexpired([K]) == [None]
    old.do(increment(K, 1))
    assert old.value() == value


def test_a_delete_does_not_find_an_expired_key(new: Participant) -> None:
    new.do(change(K, Action.PUT, b"v", ttl_ms=20), clock_ms=1000)
    new.do(put(b"other", b"v"), clock_ms=2000)
    assert list(new.do(delete(K)).revisions) == [0]
    assert new.record() is None


def test_a_client_of_0_1_0_must_retry_a_fenced_write_that_has_to_wait(new: Participant) -> None:
    new.prepare(fenced(b"present", 2))
    kind, key, argument = fenced(b"former", 1)
    command = encode_command(bytes([kind]), [key], [argument], RequestId(b"C" * 16, 1, 1, 0))
    index = new.state.applied_index + 1
    [[result]] = apply_commands(new.engine, [(new.state, [(index, with_rules(command, RULES))])])
    assert decode_results(result) == Refusal(CommandOutcome.WINDOW_FULL, index - 1)


@pytest.mark.parametrize(("is_marked", "value"), [(True, b"v"), (False, None)])
def test_a_repeated_prepare_keeps_its_intent_only_under_the_new_rules(
    old: Participant, is_marked: bool, value: bytes | None
) -> None:
    intent = old.prepare(fenced(b"present", 2)).number
    old.prepare(fenced(b"former", 1), name=U)
    old.tags_rules_version = is_marked
    old.prepare(fenced(b"present", 2))
    old.resolve(intent, 1)
    assert old.value(b"present") == value


@pytest.mark.parametrize(
    ("is_marked", "second"), [(True, StepStatus.FAILED), (False, StepStatus.DONE)]
)
def test_commits_and_resolves_do_not_reset_the_byte_budget_of_a_command(
    old: Participant, is_marked: bool, second: StepStatus, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(changes, "WORK_BYTES_MAX", 1500)
    old.tags_rules_version = is_marked
    old.do(put(K, bytes(1000)))
    intent = old.prepare(get(K), put(b"prepared", b"v")).number

    def commit(name: bytes) -> Step:
        part = PartitionTransaction([], operations(get(K)), Operations())
        return OperationKind.COMMIT, K, encode_commit(Commit(name, 1 << 40, 0, [], [], part))

    resolve = OperationKind.RESOLVE, K, encode_resolve(Resolve(T, intent, 1))
    extras = old.do(commit(b"A" * 16), resolve, commit(b"B" * 16), clock_ms=1000).extras
    statuses = [decode_step_result(each).status for each in extras]
    assert statuses == [StepStatus.DONE, StepStatus.DONE, second]
    assert old.value(b"prepared") == b"v"


def test_an_abort_in_a_full_table_does_not_scan_every_txn_status(
    either: Participant, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(steps, "TXN_STATUSES_MAX", 200)
    for number in range(200):
        either.abort(number.to_bytes(16))
    looks = []
    get_txn_status = TxnStatuses.get
    monkeypatch.setattr(
        TxnStatuses, "get", lambda *args: looks.append(args) or get_txn_status(*args)
    )
    monkeypatch.setattr(TxnStatuses, "items", None)
    assert either.abort(T).status is StepStatus.ABORTED
    assert len(looks) < 10
    assert either.state.txn_statuses.get(bytes(16)) is None


def test_a_value_is_decoded_once_however_often_a_command_reads_it(
    either: Participant, monkeypatch: pytest.MonkeyPatch
) -> None:
    decoded = []
    decode = changes.decode_record
    monkeypatch.setattr(changes, "decode_record", lambda data: decoded.append(data) or decode(data))
    either.do(*[change(K, Action.PUT, b"v", if_absent=True)] * 100)
    assert len(decoded) == 1
