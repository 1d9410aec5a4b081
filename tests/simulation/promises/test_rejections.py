"""A rejected transaction has read everything, including the rejected key, at one moment."""

from random import Random

import pytest

from kvstore import Compare, ConditionFailed, Increment, NotANumber, Put, TransactionConflict
from kvstore.client.txn.large import pieces
from kvstore.codec.command import OperationKind
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.status import Code
from kvstore.proof.workloads.mixed.grpc_caller import GrpcCaller
from kvstore.security.access import Role
from tests.simulation.stage import a_stage, key_in
from tests.simulation.test_transaction_races import has_step
from tests.simulation.users import make_users

SEAT, CLOSED = key_in(0, "seat/"), key_in(3, "closed/")
"""The partition of SEAT prepares, and that of CLOSED decides."""
WRITES = {ConditionFailed: Put(SEAT, "1", if_absent=True), NotANumber: Increment(SEAT)}


@pytest.fixture
def stage():
    with a_stage() as stage:
        yield stage


async def by_then(kv, write):
    await kv.transaction([Compare.absent(CLOSED)], [write])


async def by_otherwise(kv, write):
    await kv.transaction([Compare.exists(CLOSED)], [], [write])


async def by_run(kv, write):
    async def unless_closed(txn):
        if not await txn.exists(CLOSED):
            txn.do(write)

    await kv.run(unless_closed)


async def by_range(kv, write):
    async def unless_closed(txn):
        if not await txn.count(prefix=CLOSED):
            txn.do(write)

    await kv.run(unless_closed)


async def by_begin(kv, write):
    async with kv.begin() as txn:
        if await txn.get(CLOSED) != b"yes":
            txn.do(write)


RETRYING = [by_then, by_otherwise, by_run, by_range]


def book_while_the_seat_comes_and_goes(stage, caller, other, call):
    """SEAT is taken only while CLOSED exists, so `call` must book it in the end."""
    is_prepare = has_step(OperationKind.PREPARE)
    booking = caller.start_until(call, is_prepare)
    other.run(other.kv.put(CLOSED, "yes"))
    other.run(other.kv.put(SEAT, "taken"))
    caller.release()
    caller.holds = lambda *request: not is_prepare(*request)
    stage.wait(0.1)
    other.run(other.kv.delete(SEAT))
    other.run(other.kv.delete(CLOSED))
    caller.release()

    stage.result(booking)
    assert other.run(other.kv.get(SEAT)) == b"1"


@pytest.mark.parametrize("error", WRITES)
@pytest.mark.parametrize("book", RETRYING)
def test_a_write_that_failed_only_while_an_absent_key_existed_is_retried(stage, book, error):
    caller, other = stage.program(), stage.program()
    book_while_the_seat_comes_and_goes(stage, caller, other, book(caller.kv, WRITES[error]))


@pytest.mark.parametrize("condition", [{"if_absent": True}, {"if_revision": 0}], ids=str)
@pytest.mark.parametrize("is_one_call", [False, True])
def test_a_condition_that_failed_only_while_an_absent_key_existed_is_tried_again(
    stage, condition, is_one_call
):
    caller, other = stage.program(), stage.program()
    # The second condition keeps CLOSED in the primary partition.
    writes = [Put(SEAT, "1", **condition), Put(key_in(3, "ticket/"), "1", if_absent=True)]

    async def unless_closed(txn):
        if not await txn.exists(CLOSED):
            for write in writes:
                txn.do(write)

    if is_one_call:
        call = caller.kv.transaction([Compare.absent(CLOSED)], writes)
    else:
        call = caller.kv.run(unless_closed)
    book_while_the_seat_comes_and_goes(stage, caller, other, call)


@pytest.mark.parametrize("is_present", [False, True])
def test_a_block_whose_read_is_outdated_gets_a_conflict_instead_of_a_rejection(stage, is_present):
    caller, other = stage.program(), stage.program()
    if is_present:
        other.run(other.kv.put(CLOSED, "no"))
    booking = caller.start_until(
        by_begin(caller.kv, WRITES[ConditionFailed]), has_step(OperationKind.PREPARE)
    )
    other.run(other.kv.put(CLOSED, "yes"))
    other.run(other.kv.put(SEAT, "taken"))
    caller.release()

    with pytest.raises(TransactionConflict):
        stage.result(booking)


def test_a_rejection_after_a_compared_key_has_changed_leads_to_the_other_branch(stage):
    caller, other = stage.program(), stage.program()
    other.run(other.kv.put(CLOSED, "no"))
    call = caller.kv.transaction([Compare.value(CLOSED, "==", "no")], [WRITES[ConditionFailed]])
    booking = caller.start_until(call, has_step(OperationKind.PREPARE))
    other.run(other.kv.put(CLOSED, "yes"))
    other.run(other.kv.put(SEAT, "taken"))
    caller.release()

    assert not stage.result(booking)


@pytest.mark.parametrize("piece_keys", [pieces.PIECE_KEYS, 1], ids=["small", "large"])
def test_a_write_that_fails_while_the_reads_hold_raises_its_error(stage, piece_keys, monkeypatch):
    monkeypatch.setattr(pieces, "PIECE_KEYS", piece_keys)
    caller = stage.program()
    caller.run(caller.kv.put(SEAT, "taken"))
    for book in (*RETRYING, by_begin):
        for error, write in WRITES.items():
            with pytest.raises(error, match=SEAT):
                caller.run(book(caller.kv, write))


def test_a_condition_on_a_key_that_keeps_changing_fails_without_a_conflict(stage):
    caller, other = stage.program(), stage.program()

    async def keep_writing():
        while True:
            await other.kv.increment(SEAT)

    other.start(keep_writing())
    stage.wait(0.1)
    with pytest.raises(ConditionFailed):
        caller.run(by_begin(caller.kv, WRITES[ConditionFailed]))


@pytest.mark.parametrize("book", [by_then, by_begin])
def test_confirming_a_rejection_causes_no_conflict_for_other_rejected_writes(stage, book):
    first, second = stage.program(), stage.program()
    first.run(first.kv.put(SEAT, "taken"))
    write = WRITES[ConditionFailed]
    confirming = first.start_until(book(first.kv, write), has_step(OperationKind.COMMIT))

    with pytest.raises(ConditionFailed):
        second.run(by_begin(second.kv, write))
    first.release()
    with pytest.raises(ConditionFailed):
        stage.result(confirming)


@pytest.mark.parametrize(
    ("condition", "commits"),
    [
        ({"if_revision": 1}, False),
        ({"if_revision": 0}, True),
        ({"if_revision": 10**9}, True),
        ({"if_absent": True}, True),
        ({"if_value": "a"}, True),
    ],
)
def test_a_rejected_key_is_checked_again_unless_its_revision_is_outdated(stage, condition, commits):
    caller = stage.program()
    for value in "ab":
        caller.run(caller.kv.put(SEAT, value))

    async def book_and_close(txn):  # the second condition keeps CLOSED in the primary partition
        await txn.get(CLOSED)
        txn.put(SEAT, "1", **condition)
        txn.put(CLOSED, "yes", if_absent=True)

    caller.sent.clear()
    with pytest.raises(ConditionFailed, match=SEAT):
        caller.run(caller.kv.run(book_and_close))
    assert any(has_step(OperationKind.COMMIT)(*each) for each in caller.sent) == commits


def test_a_user_who_may_only_write_the_rejected_key_gets_its_error():
    with a_stage(auth="on") as stage:
        (token,) = make_users(stage, Role("booker", read=(b"closed/",), write=(b"seat/",)))
        caller = stage.program(token)
        caller.run(caller.kv.put(SEAT, "taken"))
        for book in (*RETRYING, by_begin):
            with pytest.raises(ConditionFailed, match=SEAT):
                caller.run(book(caller.kv, WRITES[ConditionFailed]))


def test_a_conflict_over_plain_grpc_has_the_status_aborted(stage):
    holder, caller = stage.program(), stage.program(timeout_s=0.5)
    holder.start_until(by_begin(holder.kv, Put(SEAT, "1")), has_step(OperationKind.COMMIT))
    puts = [kv_pb2.Operation(put={"key": key.encode()}) for key in (SEAT, CLOSED)]

    with pytest.raises(TransactionConflict) as raised:
        caller.run(GrpcCaller(caller.kv, Random(1), 0).call("Transaction", then=puts))
    assert raised.value.__cause__.code is Code.ABORTED
