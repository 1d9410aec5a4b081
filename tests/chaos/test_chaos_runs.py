"""Repeated runs of `kvstore chaos` with all faults and workloads, and one that must find a bug.

KVSTORE_CHAOS_ROUNDS sets the number of two-minute runs, and KVSTORE_CHAOS_SEED the first seed.
"""

import json
import os
import subprocess
import sys
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from kvstore.proof.chaos.faults import select_fault_kinds
from kvstore.proof.chaos.local_target import LocalTarget
from kvstore.proof.report.figures import percentile

ROUNDS = int(os.environ.get("KVSTORE_CHAOS_ROUNDS") or 10)
SEED = int(os.environ.get("KVSTORE_CHAOS_SEED") or 1)
RUN_S = 120
ROOT = Path(__file__).parents[2]
MUTANT = "retry-applied-again"

pytestmark = [
    pytest.mark.chaos,
    pytest.mark.process,
    pytest.mark.timeout(RUN_S * 5 * ROUNDS),
]


def run(report: Path, *words: str, mutant: str = "") -> tuple[int, dict[str, Any], str]:
    """Runs `kvstore chaos` in a subprocess. Returns its exit code, JSON summary and stderr."""
    planted = [sys.executable, "-m", "tools.mutants", mutant, "--"] if mutant else []
    chaos = [sys.executable, "-m", "kvstore", "--output", "json", "chaos", "--report", report]
    done = subprocess.run(
        [*planted, *chaos, *words],
        cwd=ROOT,
        env={k: v for k, v in os.environ.items() if not k.startswith("KVSTORE_")},
        capture_output=True,
        text=True,
        check=False,
    )
    return done.returncode, json.loads(done.stdout or "{}"), done.stderr


def test_all_faults_and_all_workloads_violate_no_guarantee(tmp_path: Path) -> None:
    faults: Counter[str] = Counter()
    totals: Counter[str] = Counter()
    begin_ms: list[float] = []
    end_ms: list[float] = []
    for number in range(ROUNDS):
        report = tmp_path / str(number)
        seed = SEED + number
        code, figures, stderr = run(report, "--seed", str(seed), "--duration", str(RUN_S))
        assert code == 0, f"seed {seed}, kept in {report}: {figures}\n{stderr}"
        faults.update(figures["faults"])
        totals.update({name: figures[name] for name in ("operations", "refused", "unknown")})
        for line in (report / "events.jsonl").read_text().splitlines():
            event = json.loads(line)
            if event["event"] == "recovered":
                (begin_ms if event["since"] == "begin" else end_ms).append(event["after_ms"])
    print(f"\n{ROUNDS} runs of {RUN_S} s: {dict(totals)}; faults: {dict(sorted(faults.items()))}")
    for name, found in (("beginning", begin_ms), ("end", end_ms)):
        p50, p99 = (percentile(sorted(found), q) for q in (0.5, 0.99))
        print(f"writes of all partitions after a fault's {name}: p50 {p50} ms, p99 {p99} ms")
    if ROUNDS >= 8:  # one run gets through two thirds of the kinds
        assert set(faults) == {kind.name for kind in select_fault_kinds(LocalTarget(), None)}


def test_a_bug_injected_into_the_nodes_is_detected_and_reported(tmp_path: Path) -> None:
    """The mutant applies retried writes again, and connection resets make clients retry."""
    words = ("--seed", "4", "--duration", "45", "--faults", "drop,leader-kill")
    report = tmp_path / "report"
    code, figures, stderr = run(report, *words, "--workload", "counter,append", mutant=MUTANT)
    assert (code, figures["verdict"]) == (1, "violation"), stderr
    findings = json.loads((report / "verdict.json").read_text())["findings"]
    assert {finding["promise"] for finding in findings} <= {"counter", "list"}
    print(f"\n{MUTANT}: {figures['violations']} violations in {figures['operations']} operations")
