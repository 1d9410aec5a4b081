"""Simulated clusters under all kinds of faults."""

import pytest

from kvstore.proof.simulation.campaign import Task
from tests.simulation.seeds import run_without_failure

# Quick ones. test_profiles.py has more, and `make simulate` runs thousands.
SEEDS = [("everything", 0), ("everything", 1), ("elastic", 1)]


@pytest.mark.parametrize(("profile", "seed"), SEEDS)
def test_a_quick_seed_violates_no_invariant(profile: str, seed: int) -> None:
    report = run_without_failure(Task(seed, profile))
    assert report.operations["ok"] > 0
