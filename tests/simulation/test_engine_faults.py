"""Engines that stall writes, and crashes between a flush and its completion callback."""

from random import Random

import pytest

from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.runtime.kernel import NS_PER_S, Kernel
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop
from kvstore.proof.simulation.runtime.trace import RunTrace
from kvstore.proof.simulation.runtime.workers import FlushWorker
from kvstore.server.replica.rounds import Rounds
from tests.simulation.seeds import (
    Fits,
    check_runs_until_one_has,
    has_one_node,
    has_three_nodes,
)
from tests.simulation.stage import a_stage, key_in, replica_of


@pytest.mark.parametrize(
    ("kind", "fits", "busy"),
    [
        ("stalled engine", has_one_node, True),
        ("stalled engine", has_three_nodes, False),
        ("crash after flush", has_one_node, False),
        ("crash after flush", has_three_nodes, True),
    ],
)
def test_engine_faults_violate_no_invariant(kind: str, fits: Fits, busy: bool) -> None:
    check_runs_until_one_has(kind, fits, busy=busy)


def read_across_a_stall() -> None:
    """A get waits for a put that the engine of a single node refuses, until the stall ends."""
    with a_stage(nodes=1, replicas=1) as stage:
        node, key = stage.leader(0), key_in(0)
        writer, reader = stage.program(), stage.program()
        assert reader.run(reader.kv.get(key)) is None
        writer.run(writer.kv.put(key, "old"))
        node.engine.stalls = 1
        writer.start(writer.kv.put(key, "new"))
        stage.until(lambda: node.engine.refusals)
        get = reader.start(reader.kv.get(key))
        stage.until(lambda: replica_of(node, 0).confirmed_reads)
        node.engine.stalls = 0
        stage.wait(0.5)
        assert get.result() == b"new"


def test_reads_that_waited_for_a_stalled_engine_are_served() -> None:
    read_across_a_stall()


def test_reads_left_unserved_after_a_stall_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Rounds, "_schedule_ready_reads", lambda _rounds: None)
    with pytest.raises(Violation, match="does not serve the reads"):
        read_across_a_stall()


def test_a_process_may_crash_between_a_flush_and_its_callback() -> None:
    kernel = Kernel(1, RunTrace())
    loop = ProcessLoop(kernel, "p")
    seen: list[str] = []
    worker = FlushWorker(loop, Random(1), loop.kill)
    worker.submit(lambda: seen.append("flushed"), lambda _outcome: seen.append("told"))
    kernel.run_until(NS_PER_S)
    assert seen == ["flushed"]
