"""Transactions whose messages arrive at the worst moment (docs/internals/protocols.md)."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

from kvstore import OutcomeUnknown, Put, TransactionConflict
from kvstore.client.txn.commit import two_phase
from kvstore.client.txn.resolve import txn_statuses_of
from kvstore.codec.command import OperationKind
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.server.control import intent_resolver
from kvstore.server.replica import expiry
from tests.simulation.stage import Program, Stage, a_stage, has_step, key_in, replica_of

FIRST, LAST = key_in(0), key_in(3)
"""A transaction over both prepares in the partition of FIRST, and commits in that of LAST."""
BESIDE_FIRST = key_in(0, "other/")


@pytest.fixture
def stage(monkeypatch: pytest.MonkeyPatch) -> Iterator[Stage]:
    monkeypatch.setattr(intent_resolver, "ABANDONED_AFTER_MS", 1500)
    with a_stage() as stage:
        if stage.leader(0) is stage.leader(3):
            stage.transfer(3, stage.others(stage.leader(0))[0])
        yield stage


@pytest.fixture
def undecided(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """Delays each response "undecided" of a primary partition, and collects the transactions' ids.
    Clients do not resolve their intents."""
    ids: list[object] = []

    async def delayed(client: Any, key: bytes, txn_ids: Any, timeout_s: float) -> Any:
        statuses = await txn_statuses_of(client, key, txn_ids, timeout_s)
        if statuses == [None]:
            ids.extend(txn_ids)
            await asyncio.sleep(0.3)
        return statuses

    monkeypatch.setattr(intent_resolver, "txn_statuses_of", delayed)
    monkeypatch.setattr(two_phase, "_BATCH_RESOLVES_ABOVE", 0)
    monkeypatch.setattr(two_phase, "_RESOLVE_EVERY_S", 1e6)
    return ids


def write_both(writer: Program, **options: Any) -> Any:
    return writer.kv.transaction(then=[Put(FIRST, "new"), Put(LAST, "new")], **options)


def begin(reader: Program) -> Any:
    async def enter() -> Any:
        return await reader.kv.begin(timeout_s=30).__aenter__()

    return reader.run(enter())


def test_a_client_that_misses_the_decision_discards_no_intent(stage: Stage) -> None:
    writer, reader = stage.program(), stage.program()
    writing = writer.start_until(write_both(writer, timeout_s=0.5), has_step(OperationKind.COMMIT))
    stage.cluster.network.link(stage.leader(3).name, writer.name).distance_s = 5.0
    writer.release()
    with pytest.raises(OutcomeUnknown):
        stage.result(writing)
    stage.wait(0.5)
    assert [reader.run(reader.kv.get(key)) for key in (FIRST, LAST)] == [b"new", b"new"]


def test_a_client_keeps_the_decision_until_its_resolves_succeed(stage: Stage) -> None:
    writer = stage.program()
    assert stage.result(writer.start_until(write_both(writer), has_step(OperationKind.RESOLVE)))
    stage.wait(10.0)
    assert not any(has_step(OperationKind.FORGET)(*each) for each in writer.sent)


def test_a_read_that_arrives_after_the_commit_shares_no_earlier_status(
    stage: Stage, undecided: list[object]
) -> None:
    writer, early, late = stage.program(), stage.program(), stage.program()
    writing = writer.start_until(write_both(writer), has_step(OperationKind.COMMIT))
    early.start(early.kv.get(FIRST))
    stage.until(lambda: undecided)
    writer.release()
    stage.result(writing)
    assert late.run(late.kv.get(FIRST)) == b"new"


@pytest.mark.parametrize("keys_per_request", [1, 2])
def test_a_reader_of_an_absent_key_sees_no_state_that_never_existed(
    stage: Stage, undecided: list[object], keys_per_request: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """FIRST is "old" only while BESIDE_FIRST exists."""

    def slices_of(keys: list[bytes], _size: int) -> Iterator[list[bytes]]:
        keys = sorted(keys, key=lambda key: key != FIRST.encode())
        return (keys[at : at + keys_per_request] for at in range(0, len(keys), keys_per_request))

    monkeypatch.setattr("kvstore.client.txn.contents.slices_of", slices_of)
    monkeypatch.setattr("kvstore.client.txn.state.slices_of", slices_of)
    reader, writer, other = stage.program(), stage.program(), stage.program()
    txn = begin(reader)
    assert reader.run(txn.get(BESIDE_FIRST)) is None
    other.run(other.kv.put(BESIDE_FIRST, "present"))
    other.run(other.kv.put(FIRST, "old"))
    assert reader.run(txn.get(FIRST)) == b"old"
    writing = writer.start_until(write_both(writer), has_step(OperationKind.COMMIT))
    confirming = reader.start(txn.commit())
    stage.until(lambda: undecided)
    writer.release()
    stage.result(writing)
    other.run(other.kv.delete(BESIDE_FIRST))
    with pytest.raises(TransactionConflict):
        stage.result(confirming)


@pytest.fixture
def read_across_an_expiry(stage, undecided, monkeypatch):
    """Returns a function that runs a read while FIRST changes from "old" to "new", after which
    BESIDE_FIRST expires. With a backlog of expiries, the partition's clock hides that key, and the
    revision stays the same."""
    monkeypatch.setattr(expiry, "EXPIRED_PER_TICK_MAX", 0)
    writer, other = stage.program(), stage.program()

    def run(start_reading, while_old=lambda: None):
        other.run(other.kv.put(BESIDE_FIRST, "present", ttl=2))
        put_s = stage.cluster.now_s
        other.run(other.kv.put(FIRST, "old"))
        while_old()
        stage.wait(put_s + 1.82 - stage.cluster.now_s)

        writing = writer.start_until(write_both(writer), has_step(OperationKind.COMMIT))
        reading = start_reading()
        stage.until(lambda: undecided)
        writer.release()
        stage.result(writing)
        assert other.run(other.kv.get(BESIDE_FIRST)) == b"present"
        state = replica_of(stage.leader(0), 0).state
        stage.until(lambda: state.get_unexpired([BESIDE_FIRST.encode()]) == [None])
        assert not reading.done()
        expirer = stage.leader(0).host.parts.expirer  # an engine that is behind takes no expiries
        expirer._keeps_up, expirer._may_propose = lambda: False, False
        return stage.result(reading)

    return run


def test_a_reader_sees_no_state_that_never_existed_if_an_expired_key_is_only_hidden(
    stage, read_across_an_expiry
):
    reader = stage.program()
    txn = begin(reader)
    assert reader.run(txn.get(BESIDE_FIRST)) is None

    def read_first():
        assert reader.run(txn.get(FIRST)) == b"old"

    with pytest.raises(TransactionConflict):
        read_across_an_expiry(lambda: reader.start(txn.commit()), read_first)


def test_a_scan_shows_no_state_that_never_existed_if_an_expired_key_is_only_hidden(
    stage, read_across_an_expiry
):
    reader = stage.program()

    async def scan():
        return {key.decode(): value async for key, value in reader.kv.scan()}

    rows = read_across_an_expiry(lambda: reader.start(scan()))
    assert (rows[FIRST], rows.get(BESIDE_FIRST)) == (b"new", None)


def test_a_large_reader_of_one_partition_needs_no_other_partition(stage: Stage) -> None:
    reader = stage.program()
    txn = begin(reader)
    assert not reader.run(txn.get_many([f"{{tag}}/{each}" for each in range(4200)]))
    reader.sent.clear()
    reader.run(txn.commit())
    assert {type(request) for _, request in reader.sent} == {pb.BatchRequest}
    assert {kind for _, each in reader.sent for kind in each.kinds} == {pb.SECTION_KIND_LIFETIMES}


@pytest.mark.parametrize("present", [[FIRST, BESIDE_FIRST], [FIRST]])
def test_a_write_to_another_key_does_not_make_a_reread_begin_again(
    stage: Stage, undecided: list[object], present: list[str]
) -> None:
    reader, writer, other = stage.program(), stage.program(), stage.program()
    other.run(other.kv.put_many(dict.fromkeys(present, "old")))
    txn = begin(reader)
    reader.run(txn.get_many([FIRST, BESIDE_FIRST]))
    writer.start_until(write_both(writer), has_step(OperationKind.COMMIT))
    confirming = reader.start(txn.commit())
    stage.until(lambda: undecided)
    other.run(other.kv.put(key_in(0, "unrelated/"), ""))
    stage.result(confirming)
    assert len(undecided) == 1
