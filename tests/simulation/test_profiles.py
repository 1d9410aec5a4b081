"""A few seeds of each profile."""

import pytest

from kvstore.proof.simulation.campaign import Task
from tests.simulation.seeds import run_without_failure

SEEDS = [
    *((name, seed) for name in ("network", "disk", "crashes") for seed in range(2)),
    *((name, 0) for name in ("calm", "pauses", "clocks")),
    ("busy", 1),
    *(("everything", seed) for seed in (2, 3)),
    ("elastic", 3),
    ("users", 14),
]


@pytest.mark.parametrize(("profile", "seed"), SEEDS)
def test_a_seed_of_each_profile_violates_no_invariant(profile: str, seed: int) -> None:
    report = run_without_failure(Task(seed, profile))
    assert report.operations["ok"] > 0


def test_a_run_without_faults_rejects_no_operation_after_startup() -> None:
    report = run_without_failure(Task(3, "calm"))
    assert report.faults == {}
    # A timeout counts as unknown. Only the first calls may fail, before leaders are elected.
    assert report.operations.get("fail", 0) <= 3
