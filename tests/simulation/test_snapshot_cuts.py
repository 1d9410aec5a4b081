"""Interrupted snapshot transfers are resumed, and no invariant is violated."""

from collections import Counter

import pytest

from kvstore.proof.simulation.campaign import Task
from kvstore.proof.simulation.faults.snapshot_cuts import INTERRUPTION_KINDS
from tests.simulation.seeds import run_without_failure


@pytest.mark.timeout(900)
def test_a_snapshot_transfer_resumes_after_each_kind_of_interruption() -> None:
    counts: Counter[str] = Counter()
    for seed in range(30):
        counts.update(run_without_failure(Task(seed, "transfers")).faults)
        if all(counts[f"resumed after {kind}"] for kind in INTERRUPTION_KINDS):
            return
    pytest.fail(f"some kind of cut never met a resumption: {counts}")
