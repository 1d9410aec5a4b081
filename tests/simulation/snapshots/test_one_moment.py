"""The rules that make all views of a snapshot show one moment (docs/internals/protocols.md)."""

from typing import Any

import pytest

from kvstore import Get, Put
from kvstore.client.snapshot.views import SnapshotViews
from kvstore.client.txn.commit import two_phase
from kvstore.client.txn.resolve import abort
from kvstore.codec.command import OperationKind, decode_command
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.net.status import CallFailed
from kvstore.server.control import intent_resolver
from kvstore.server.storage.state.intents import Intent
from tests.simulation.snapshots.steps import OPEN, PAUSE, RESUME, at, attempts, read_snapshot, sent
from tests.simulation.stage import Stage, key_in, replica_of

pytestmark = pytest.mark.usefixtures("client_runs_steps")

FIRST, LAST = key_in(0), key_in(3)
"""A transaction over both prepares in the partition of FIRST, and commits in that of LAST."""


@pytest.fixture
def lasting_intents(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keeps clients and nodes from resolving intents automatically."""
    monkeypatch.setattr(two_phase, "_BATCH_RESOLVES_ABOVE", 0)
    monkeypatch.setattr(two_phase, "_RESOLVE_EVERY_S", 1e6)
    monkeypatch.setattr(intent_resolver, "ABANDONED_AFTER_MS", 10**9)


def is_commit(_node: str, request: Any) -> bool:
    return (
        isinstance(request, pb.BatchRequest)
        and request.kinds[0] == pb.SECTION_KIND_WRITE
        and OperationKind.COMMIT in decode_command(request.bodies[0]).kinds
    )


def intents(stage: Stage) -> list[Intent]:
    replica = replica_of(stage.leader(0), 0)
    assert replica is not None
    assert replica.state is not None
    return [intent for _name, intent in replica.state.intents.items()]


@pytest.mark.parametrize(("step", "following"), [(PAUSE, OPEN), (OPEN, RESUME)])
def test_a_step_begins_when_all_nodes_have_done_the_previous_one(
    stage: Stage, step: int, following: int
) -> None:
    reader = stage.program()
    reading = reader.start_until(read_snapshot(reader.kv), at(step, stage.leader(0).name))
    stage.wait(0.2)
    assert sent(reader, step)
    assert not sent(reader, following)
    reader.release()
    assert (stage.result(reading), attempts(reader)) == ({}, 1)


def test_a_pause_blocks_writes_but_not_reads(stage: Stage) -> None:
    reader, writer = stage.program(), stage.program()
    writer.run(writer.kv.put(FIRST, "old"))
    reading = reader.start_until(read_snapshot(reader.kv), at(OPEN))
    writing = writer.start(writer.kv.put(FIRST, "new"))
    stage.wait(0.2)
    assert writer.run(writer.kv.get(FIRST)) == b"old"
    reader.release()
    assert stage.result(reading) == {FIRST: "old"}
    assert stage.result(writing)


def test_a_pause_waits_for_the_writes_that_are_already_proposed(stage: Stage) -> None:
    reader, writer, leader = stage.program(), stage.program(), stage.leader(0)
    reading = reader.start_until(read_snapshot(reader.kv), at(PAUSE))
    for follower in stage.others(leader):
        stage.cluster.network.link(follower.name, leader.name).distance_s = 0.1
    writer.start(writer.kv.put(FIRST, "proposed"))
    stage.until(lambda: (replica := replica_of(leader, 0)) and replica.proposed)
    reader.release()
    assert (stage.result(reading), attempts(reader)) == ({FIRST: "proposed"}, 1)


@pytest.mark.usefixtures("lasting_intents")
def test_a_committed_transaction_is_fully_visible_before_it_is_resolved(stage: Stage) -> None:
    reader, writer = stage.program(), stage.program()

    async def write(txn: Any) -> None:
        txn.put(FIRST, "1")
        txn.put(LAST, "1")

    writer.run(writer.kv.run(write))
    assert intents(stage)
    assert reader.run(read_snapshot(reader.kv)) == {FIRST: "1", LAST: "1"}


def test_an_undecided_transaction_is_left_out_and_commits_afterwards(stage: Stage) -> None:
    reader, writer = stage.program(), stage.program()
    both = writer.kv.transaction(then=[Put(FIRST, "1"), Put(LAST, "1")])
    writing = writer.start_until(both, is_commit)
    assert (reader.run(read_snapshot(reader.kv)), attempts(reader)) == ({}, 1)
    writer.release()
    assert stage.result(writing).succeeded


@pytest.mark.usefixtures("lasting_intents")
def test_a_committed_reader_no_longer_keeps_an_expired_key_visible(stage: Stage) -> None:
    reader, writer = stage.program(), stage.program()

    async def copy(txn: Any) -> None:
        txn.put(LAST, await txn.get(FIRST))

    writer.run(writer.kv.put(FIRST, "1", ttl=0.3))
    writer.run(writer.kv.run(copy))
    stage.wait(0.5)
    assert intents(stage)
    assert reader.run(read_snapshot(reader.kv)) == {LAST: "1"}


@pytest.mark.usefixtures("lasting_intents")
@pytest.mark.parametrize("written", [False, True], ids=["read", "written"])
def test_an_aborted_transaction_keeps_an_expired_key_until_the_pause_ends(
    stage: Stage, monkeypatch: pytest.MonkeyPatch, written: bool
) -> None:
    reader, writer, other = stage.program(), stage.program(), stage.program()
    writer.run(writer.kv.put(FIRST, "1", ttl=0.3))
    first = Put(FIRST, "2") if written else Get(FIRST)
    writer.start_until(writer.kv.transaction(then=[first, Put(LAST, "1")]), is_commit)
    txn_id = intents(stage)[0].step.id
    other.run(abort(other.kv, LAST.encode(), txn_id, 1.0, unless_leased=False))
    stage.wait(0.5)
    reading = reader.start_until(read_snapshot(reader.kv), at(OPEN))
    other.run(other.kv.get(FIRST))  # makes the leader ask for the outcome of a write
    monkeypatch.setattr(intent_resolver, "ABANDONED_AFTER_MS", 0)
    stage.wait(0.3)
    reader.release()
    assert stage.result(reading) == {FIRST: "1"}
    stage.until(lambda: not intents(stage))


@pytest.mark.parametrize("meanwhile", ["nothing", "get", "watch"])
def test_no_key_expires_during_a_pause(stage: Stage, meanwhile: str) -> None:
    reader, other = stage.program(), stage.program()
    other.run(other.kv.put(FIRST, "1", ttl=0.1))
    reading = reader.start_until(read_snapshot(reader.kv), at(OPEN))
    stage.wait(0.2)
    if meanwhile == "get":
        assert other.run(other.kv.get(FIRST)) == b"1"
    elif meanwhile == "watch":  # makes the leader log a timestamped command to keep a history
        other.start(other.kv.watch(FIRST).__aenter__())
    stage.wait(0.2)
    reader.release()
    assert stage.result(reading) == {FIRST: "1"}
    assert other.run(other.kv.get(FIRST)) is None


def test_a_leader_that_cannot_confirm_its_leadership_forces_a_retry(stage: Stage) -> None:
    reader, leader = stage.program(), stage.leader(0)
    reading = reader.start_until(read_snapshot(reader.kv), at(RESUME))
    for follower in stage.others(leader):
        stage.cluster.network.cut(leader.name, follower.name)
        stage.cluster.network.cut(follower.name, leader.name)
    reader.release()
    assert stage.result(reading) == {}
    assert attempts(reader) > 1


def test_a_leader_that_lost_and_regained_its_leadership_forces_a_retry(stage: Stage) -> None:
    reader, writer, leader = stage.program(), stage.program(), stage.leader(0)
    reading = reader.start_until(read_snapshot(reader.kv), at(RESUME))
    began_s = stage.cluster.now_s
    stage.transfer(0, stage.others(leader)[0])
    writer.run(writer.kv.put(FIRST, "unpaused"))
    stage.transfer(0, leader)
    assert stage.cluster.now_s - began_s < 0.4, "the pause must still last"
    reader.release()
    assert stage.result(reading) == {FIRST: "unpaused"}


def test_an_expired_pause_forces_a_retry(stage: Stage) -> None:
    reader, writer = stage.program(), stage.program()
    reading = reader.start_until(read_snapshot(reader.kv), at(RESUME))
    writer.run(writer.kv.put(FIRST, "after the limit"))
    reader.release()
    assert (stage.result(reading), attempts(reader)) == ({FIRST: "after the limit"}, 2)


def test_a_delayed_copy_of_a_pause_does_not_hide_that_the_first_has_ended(stage: Stage) -> None:
    program = stage.program()

    async def open_after_a_break() -> None:
        dispatcher, _ = await program.kv._core.begin(None)
        views = SnapshotViews(dispatcher, program.kv._core.random)
        node = next(iter(views.partitions))
        first = await views.send(node, pb.SNAPSHOT_STEP_PAUSE, 1.0)
        await views.send(node, pb.SNAPSHOT_STEP_CLOSE, 1.0)
        await views.send(node, pb.SNAPSHOT_STEP_PAUSE, 1.0)
        await views.send(node, pb.SNAPSHOT_STEP_OPEN, 1.0, first.ticket)

    with pytest.raises(CallFailed, match="the snapshot took longer"):
        program.run(open_after_a_break())
