"""Engines that stall writes, and crashes between a flush and its completion callback."""

from __future__ import annotations

from random import Random

import pytest

from kvstore.proof.simulation.checkers import all_checkers
from kvstore.proof.simulation.config import FaultProfile
from kvstore.proof.simulation.run import run_seed
from kvstore.proof.simulation.runtime.kernel import NS_PER_S, Kernel
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop
from kvstore.proof.simulation.runtime.trace import RunTrace, SeedReport
from kvstore.proof.simulation.runtime.workers import FlushWorker
from kvstore.replica.rounds import Rounds

ALONE, AMONG_THREE = 14, 17
READING_ALONE = (31, 97, 99)
"""Seeds in which reads are waiting on a single node when its engine accepts entries again."""


def run_with(kind: str, seed: int, *, busy: bool) -> SeedReport:
    """A run with one kind of fault."""
    return run_seed(seed, FaultProfile(kind, (kind,), busy_share=float(busy)), all_checkers)


@pytest.mark.parametrize(
    ("kind", "seed", "busy"),
    [
        ("stalled engine", ALONE, True),
        ("stalled engine", AMONG_THREE, False),
        ("crash after flush", ALONE, False),
        ("crash after flush", AMONG_THREE, True),
    ],
)
def test_engine_faults_violate_no_invariant(kind: str, seed: int, busy: bool) -> None:
    report = run_with(kind, seed, busy=busy)
    assert report.failure is None, report.failure.detail
    assert report.faults[kind] > 0


def test_reads_left_unserved_after_a_stall_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Rounds, "_schedule_ready_reads", lambda _rounds: None)
    found = {run_with("stalled engine", seed, busy=False).failure for seed in READING_ALONE}
    assert "reads are served" in {failure.invariant for failure in found if failure is not None}


def test_a_process_may_crash_between_a_flush_and_its_callback() -> None:
    kernel = Kernel(1, RunTrace())
    loop = ProcessLoop(kernel, "p")
    seen: list[str] = []
    worker = FlushWorker(loop, Random(1), loop.kill)
    worker.submit(lambda: seen.append("flushed"), lambda _outcome: seen.append("told"))
    kernel.run_until(NS_PER_S)
    assert seen == ["flushed"]
