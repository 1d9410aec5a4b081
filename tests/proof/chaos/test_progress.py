"""The progress output, the summary and the report folder of a chaos run."""

import asyncio
import json
import re
import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvstore.cli.options import Output
from kvstore.cli.proof import chaos_run
from kvstore.errors import OutcomeUnknown, TransactionConflict, Unavailable
from kvstore.proof.chaos.faults.processes import Kill
from kvstore.proof.chaos.run import ChaosPlan, ChaosRun, create_run_folder
from kvstore.proof.judge.operation import OpKind, OpOutcome
from kvstore.proof.report.figures import recoveries_of
from kvstore.proof.report.report import write_report
from kvstore.proof.workloads.session import WorkloadSession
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


async def test_each_phase_is_named_and_only_the_faults_have_a_countdown(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(chaos_run, "_POLL_S", 0.001)
    monkeypatch.setattr(chaos_run, "_LINE_EVERY_S", 600)
    run = a_run(tmp_path)
    run.recorder.outcomes[OpOutcome.OK] = 20
    run.recorder.errors.update(Unavailable=3, TransactionConflict=7)
    printed = ""
    async with chaos_run.reporting_progress(run), asyncio.timeout(60):
        for phase, left_s in (("running", 600), ("reading everything back", -1)):
            run.phase, run._until_s = phase, time.monotonic() + left_s
            while f"kvstore: {phase};" not in printed:
                await asyncio.sleep(0.001)
                printed += capsys.readouterr().err
    run.recorder.close()
    running, reading = printed.splitlines()
    counts = "20 operations, 7 expected conflicts, 3 errors (3 Unavailable)"
    assert re.fullmatch(rf"kvstore: running; {re.escape(counts)}, \d+ s left", running)
    assert reading == f"kvstore: reading everything back; {counts}"


async def test_a_phase_without_counts_is_named_once(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(chaos_run, "_POLL_S", 0)
    monkeypatch.setattr(chaos_run, "_LINE_EVERY_S", 0)
    run = a_run(tmp_path)
    run.recorder.close()
    async with chaos_run.reporting_progress(run):
        for run.target.activity in ("building the image", ""):
            for _ in range(10):
                await asyncio.sleep(0)
    assert capsys.readouterr().err == "kvstore: building the image\nkvstore: starting the cluster\n"


async def test_a_run_waits_minutes_for_starved_nodes_but_not_for_one_that_has_exited(
    tmp_path, monkeypatch
):
    run, clock = a_run(tmp_path), SimpleNamespace(now_s=0.0)
    run.recorder.close()
    clock.monotonic = lambda: clock.now_s
    monkeypatch.setattr("kvstore.proof.chaos.run.time", clock)

    async def cluster_map(timeout_s):
        clock.now_s += timeout_s
        if clock.now_s < 200:
            raise Unavailable("cannot connect to any endpoint")
        return SimpleNamespace(partitions=[0, 1])

    observer = SimpleNamespace(cluster_map=cluster_map)
    assert await run._wait_for_partitions(observer) == 2

    clock.now_s, run.target.crash_report = 0.0, "n2 exited"
    assert await run._wait_for_partitions(observer) is None
    assert (run.outcome.trouble, clock.now_s < 10) == ("n2 exited", True)


def record_a_run(folder: Path) -> ChaosRun:
    """Records five puts with a TTL, a conflict, a delete without an answer, and four faults."""
    run = a_run(folder)
    recorder = run.recorder
    session = WorkloadSession(1, None, recorder, None)
    for number in range(5):
        with session.recording(OpKind.PUT, b"key", b"%d" % number, ttl_s=1.0):
            pass
    for problem in (TransactionConflict("changed"), OutcomeUnknown("perhaps")):
        with suppress(type(problem)), session.recording(OpKind.DELETE, b"key"):
            raise problem
    for number in range(1, 5):
        recorder.event("fault-begins", id=number, fault="kill", targets=["n1"])
        recorder.event("recovered", id=number, since="begin", after_ms=1200 * number)
    recorder.record_error_counts()
    recorder.close()
    run.phase, run.outcome.trouble = "done", "n2 exited"
    run._write_run_file()
    return run


def test_the_total_of_recovery_times_does_not_look_like_a_kind_of_fault(tmp_path: Path) -> None:
    record_a_run(tmp_path)
    kill = write_report(tmp_path).events.faults[0]
    total = recoveries_of([kill, replace(kill, kind="restart-all")])[-1]
    assert chaos_run._describe_recovery(total).startswith("all 2 faults together: up to")


def test_the_terminal_the_report_and_the_verdict_file_give_the_same_figures(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run = record_a_run(tmp_path)
    report = write_report(tmp_path)
    chaos_run._print_summary(run.plan, run.outcome, report, None)
    terminal = capsys.readouterr().out
    for line in (
        "undecided: whether reads and writes of single keys were linearizable (7 operations)",
        "operations: 7 (5 succeeded, 1 failed without effect, 1 with unknown outcome)",
        "clients: 1 (1 TransactionConflict)\n  errors that clients saw: 1 (1 OutcomeUnknown)",
        "kill (4 times): up to 4.80 s at the fault (median 2.40 s)",
        "did not fully recover from 4 faults",
        "durability: not checked",
        "trouble: n2 exited\nverdict: trouble",
    ):
        assert line in terminal

    page = re.sub(r"(<[^>]*>|\s)+", " ", (tmp_path / "report.html").read_text())
    for text in (
        "7 operations of",
        "succeeded 5 ",
        "unknown outcome 1 ",
        "failed without effect 1 ",
        "Trouble: n2 exited",
    ):
        assert text in page
    assert "kill 4 0 2.40 s 4.80 s " in page
    assert re.search("Client errors.*OutcomeUnknown 1 Expected.*TransactionConflict 1", page)

    chaos_run._print_summary(run.plan, run.outcome, report, Output.JSON)
    printed = json.loads(capsys.readouterr().out)
    verdict = json.loads((tmp_path / "verdict.json").read_text())
    for name in ("verdict", "operations", "reads", "errors", "conflicts", "leader_changes"):
        assert printed[name] == verdict[name]
    assert [printed[n] for n in ("done", "refused", "unknown")] == [*verdict["outcomes"].values()]
    assert printed["recovery_since_begin_ms_p50"] == verdict["recovery"][0]["after_begin_ms"]["p50"]
    assert printed["trouble"] == verdict["run"]["trouble"]


def test_repeated_runs_of_a_seed_get_separate_report_folders(tmp_path: Path) -> None:
    names = [create_run_folder(tmp_path, 7).name for _ in range(3)]
    assert names == ["chaos-7", "chaos-7-2", "chaos-7-3"]
