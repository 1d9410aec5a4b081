"""The mixed workload on thin links, and service while a fault lasts."""

from __future__ import annotations

import pytest

from kvstore.proof.simulation.campaign import Task
from tests.simulation.seeds import run_without_failure

SEEDS = {"blocked route": 2, "thin links": 7}


@pytest.mark.parametrize("fault", SEEDS)
def test_every_key_is_served_while_a_fault_lasts(fault: str) -> None:
    report = run_without_failure(Task(SEEDS[fault], "thin-links"))
    assert fault in report.faults
