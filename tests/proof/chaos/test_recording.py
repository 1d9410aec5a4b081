"""How the operations of clients and their results are recorded in the files of a run."""

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kvstore import AsyncClient, Consistency, Receipt
from kvstore.errors import (
    ConditionFailed,
    Fenced,
    InvalidArgument,
    KVStoreError,
    OutcomeUnknown,
    TransactionConflict,
    Unavailable,
)
from kvstore.proof.chaos.recorder import EVENTS_FILE, HISTORY_FILE, ChaosRecorder
from kvstore.proof.judge.finding import Violation
from kvstore.proof.judge.history import History
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome, without_expiries
from kvstore.proof.judge.operation import RecordedReceipt as Told
from kvstore.proof.report.figures import RunSummary, summary_of
from kvstore.proof.report.run import read_events
from kvstore.proof.workloads.session import RecordedResult, WorkloadSession


@pytest.fixture
def recorder(tmp_path: Path) -> Iterator[ChaosRecorder]:
    recorder = ChaosRecorder(tmp_path)
    yield recorder
    recorder.close()


def recorded(recorder: ChaosRecorder, folder: Path) -> list[Operation]:
    recorder.flush()
    return History.read(folder / HISTORY_FILE).operations


def events(recorder: ChaosRecorder, folder: Path) -> list[dict[str, Any]]:
    recorder.flush()
    return [json.loads(line) for line in (folder / EVENTS_FILE).read_text().splitlines()]


def summary_of_run(recorder: ChaosRecorder, folder: Path) -> RunSummary:
    recorder.record_error_counts()
    return summary_of(without_expiries(recorded(recorder, folder)), read_events(folder))


def session_of(recorder: ChaosRecorder) -> WorkloadSession:
    def open_client() -> AsyncClient:
        return AsyncClient("127.0.0.1:1")

    return WorkloadSession(3, open_client(), recorder, open_client)


def fail(session: WorkloadSession, problem: KVStoreError, kind: OpKind = OpKind.PUT) -> None:
    """Records an operation that fails with `problem`."""
    value = None if kind is OpKind.GET else b"v"
    with pytest.raises(type(problem)), session.recording(kind, b"key", value):
        raise problem


async def test_an_operation_is_written_to_the_history_once_it_has_ended(
    recorder: ChaosRecorder, tmp_path: Path
) -> None:
    session = session_of(recorder)
    with session.recording(OpKind.PUT, b"key", b"value"):
        assert recorded(recorder, tmp_path) == []
    with session.recording(OpKind.GET, b"key") as result:
        result.output = b"value"
    put, get = recorded(recorder, tmp_path)
    assert (put.op, put.input, put.outcome, put.client) == (OpKind.PUT, b"value", OpOutcome.OK, 3)
    assert (get.op, get.output) == (OpKind.GET, b"value")
    assert put.returned_ns is not None
    assert put.invoked_ns < put.returned_ns < get.invoked_ns


@pytest.mark.parametrize(
    ("problem", "ending"),
    [(Unavailable("no"), OpOutcome.FAIL), (OutcomeUnknown("perhaps"), OpOutcome.UNKNOWN)],
)
async def test_the_error_type_decides_between_a_failed_and_an_unknown_outcome(
    recorder: ChaosRecorder, tmp_path: Path, problem: KVStoreError, ending: OpOutcome
) -> None:
    fail(session_of(recorder), problem)
    (operation,) = recorded(recorder, tmp_path)
    assert operation.outcome is ending
    assert (operation.returned_ns is None) == (ending is OpOutcome.UNKNOWN)
    assert recorder.errors == {type(problem).__name__: 1}


@pytest.mark.parametrize("problem", [Fenced("late"), TransactionConflict("changed")])
async def test_what_competing_clients_cause_is_a_conflict_and_no_error(
    recorder: ChaosRecorder, tmp_path: Path, problem: KVStoreError
) -> None:
    fail(session_of(recorder), problem)
    fail(session_of(recorder), Unavailable("no"))
    summary = summary_of_run(recorder, tmp_path)
    assert (summary.conflicts, summary.errors) == ({type(problem).__name__: 1}, {"Unavailable": 1})
    assert summary.refused == 2


async def test_a_failed_condition_is_recorded_as_a_cas_that_was_not_applied(
    recorder: ChaosRecorder, tmp_path: Path
) -> None:
    with session_of(recorder).recording(OpKind.CAS, b"key", b"2", expected=b"1"):
        raise ConditionFailed("it is another")
    (operation,) = recorded(recorder, tmp_path)
    assert (operation.outcome, operation.applied) == (OpOutcome.OK, False)
    assert recorder.errors == {}


async def test_a_cancelled_operation_has_an_unknown_outcome(
    recorder: ChaosRecorder, tmp_path: Path
) -> None:
    with (
        pytest.raises(asyncio.CancelledError),
        session_of(recorder).recording(OpKind.PUT, b"key", b"v"),
    ):
        raise asyncio.CancelledError
    (operation,) = recorded(recorder, tmp_path)
    assert operation.outcome is OpOutcome.UNKNOWN


async def test_an_invalid_argument_from_a_workload_is_a_violation(
    recorder: ChaosRecorder,
) -> None:
    with pytest.raises(Violation, match="the load breaks no rule"):
        fail(session_of(recorder), InvalidArgument("empty"))


async def test_a_put_with_a_ttl_also_records_a_delete_of_unknown_outcome(
    recorder: ChaosRecorder, tmp_path: Path
) -> None:
    with session_of(recorder).recording(OpKind.PUT, b"key", b"v", ttl_s=1.0):
        pass
    end, put = recorded(recorder, tmp_path)
    assert (end.op, end.outcome, end.invoked_ns) == (
        OpKind.DELETE,
        OpOutcome.UNKNOWN,
        put.invoked_ns,
    )


async def test_generated_values_are_unique(recorder: ChaosRecorder) -> None:
    session = session_of(recorder)
    assert len({session.new_value() for _ in range(100)}) == 100


def test_timestamps_strictly_increase(recorder: ChaosRecorder) -> None:
    times = [recorder.now_ns() for _ in range(1000)]
    assert sorted(set(times)) == times


async def test_error_counts_are_logged_once_per_kind(
    recorder: ChaosRecorder, tmp_path: Path
) -> None:
    session = session_of(recorder)
    for _ in range(2):
        fail(session, Unavailable("no"), OpKind.GET)
    recorder.record_error_counts()
    recorder.record_error_counts()
    fail(session, Unavailable("no"), OpKind.GET)
    recorder.record_error_counts()
    logged = [(each["event"], each["kind"], each["count"]) for each in events(recorder, tmp_path)]
    assert logged == [("error", "Unavailable", 2), ("error", "Unavailable", 1)]


def test_memory_does_not_grow_with_what_was_recorded(
    recorder: ChaosRecorder, tmp_path: Path
) -> None:
    for number in range(5000):
        get = Operation(
            1, OpKind.GET, b"key", number, OpOutcome.OK, returned_ns=number, output=b"v"
        )
        recorder.end(get, RecordedResult(), None)
    assert recorder.operations == 5000
    assert len(recorded(recorder, tmp_path)) == 5000
    assert not any(
        isinstance(value, list | dict) and len(value) > 100 for value in vars(recorder).values()
    )


def receipt(revision: int, level: Consistency) -> Receipt:
    return Receipt("n2", 5, 3, revision, 40, level, None)


async def test_a_receipt_is_recorded_with_its_operation(
    recorder: ChaosRecorder, tmp_path: Path
) -> None:
    session = session_of(recorder)
    with session.recording(OpKind.PUT, b"key", b"value") as result:
        result.receipt = receipt(17, Consistency.LINEARIZABLE)
    with session.recording(OpKind.GET, b"key") as result:
        result.output, result.receipt = b"value", receipt(18, Consistency.SESSION)
    put, get = recorded(recorder, tmp_path)
    assert (put.node, put.partition, put.receipt) == ("n2", 5, Told(17, 3))
    assert (get.node, get.partition, get.receipt) == ("n2", 5, Told(18, 3, "session"))


async def test_successful_reads_are_counted_by_consistency_level(
    recorder: ChaosRecorder, tmp_path: Path
) -> None:
    session = session_of(recorder)
    levels = (None, Consistency.LINEARIZABLE, Consistency.SESSION, Consistency.STALE)
    for level in levels:
        with session.recording(OpKind.GET, b"key") as result:
            result.receipt = None if level is None else receipt(1, level)
    fail(session, Unavailable("no"), OpKind.GET)
    with session.recording(OpKind.PUT, b"key", b"value"):
        pass
    assert summary_of_run(recorder, tmp_path).reads == {"linearizable": 2, "session": 1, "stale": 1}
