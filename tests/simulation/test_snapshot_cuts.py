"""Snapshots that are cut in mid-transfer are resumed, and no promise is broken."""

from __future__ import annotations

from collections import Counter

import pytest

from kvstore.proof.simulation.campaign import Task
from kvstore.proof.simulation.faults.snapshot_cuts import INTERRUPTION_KINDS
from tests.simulation.test_seeds import clean


@pytest.mark.chaos
def test_each_kind_of_cut_is_followed_by_a_resumed_snapshot() -> None:
    counts: Counter[str] = Counter()
    for seed in range(30):
        counts.update(clean(Task(seed, "transfers")).faults)
        if all(counts[f"resumed after {kind}"] for kind in INTERRUPTION_KINDS):
            return
    pytest.fail(f"some kind of cut never met a resumption: {counts}")
