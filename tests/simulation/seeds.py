"""Runs seeds of the simulator."""

from __future__ import annotations

from kvstore.proof.simulation.campaign import Task, run_task
from kvstore.proof.simulation.runtime.trace import SeedReport


def run_without_failure(task: Task) -> SeedReport:
    report = run_task(task)
    assert report.failure is None, f"{report.failure.invariant}: {report.failure.detail}"
    return report
