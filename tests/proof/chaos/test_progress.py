"""The progress output and the report folder of a chaos run."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from kvstore.cli.proof import chaos_run
from kvstore.proof.chaos.faults.processes import Kill
from kvstore.proof.chaos.run import ChaosPlan, ChaosRun, create_run_folder
from tests.proof.chaos.fakes import FakeTarget


def a_run(folder: Path) -> ChaosRun:
    plan = ChaosPlan(
        command=("kvstore", "chaos"),
        version="1",
        seed=17,
        workloads=("register",),
        kinds=(Kill,),
        clients=1,
        rate=0.0,
        duration_s=60.0,
        prefix=b"",
        folder=folder,
    )
    return ChaosRun(plan, FakeTarget())


async def test_a_progress_line_is_printed_when_the_phase_changes(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(chaos_run, "_POLL_S", 0.001)
    run = a_run(tmp_path)
    run.recorder.errors["Unavailable"] = 3
    printed = ""
    async with chaos_run.reporting_progress(run), asyncio.timeout(10):
        for phase in ("running", "healing"):
            run.phase = phase
            while f"kvstore: {phase}; 0 operations" not in printed:
                await asyncio.sleep(0.001)
                printed += capsys.readouterr().err
    run.recorder.close()
    assert printed.count("kvstore: running;") == 1
    assert "3 errors (3 Unavailable), 60 s left" in printed


def test_repeated_runs_of_a_seed_get_separate_report_folders(tmp_path: Path) -> None:
    names = [create_run_folder(tmp_path, 7).name for _ in range(3)]
    assert names == ["chaos-7", "chaos-7-2", "chaos-7-3"]
