"""Simulated clusters under all kinds of faults."""

from __future__ import annotations

import pytest

from kvstore.proof.simulation.campaign import Task, run_task
from kvstore.proof.simulation.runtime.trace import SeedReport

# Quick ones. test_profiles.py has more, and `make simulate` runs thousands.
SEEDS = [("everything", 0), ("everything", 1), ("elastic", 1)]


def run_without_failure(task: Task) -> SeedReport:
    report = run_task(task)
    assert report.failure is None, f"{report.failure.invariant}: {report.failure.detail}"
    return report


@pytest.mark.parametrize(("profile", "seed"), SEEDS)
def test_a_quick_seed_violates_no_invariant(profile: str, seed: int) -> None:
    report = run_without_failure(Task(seed, profile))
    assert report.operations["ok"] > 0
