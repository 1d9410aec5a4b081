"""The mixed workload on thin links, and service while a fault lasts."""

import pytest

from kvstore.proof.simulation.campaign import Task
from kvstore.proof.simulation.faults import PROFILES
from tests.simulation.seeds import (
    has_three_nodes,
    run_without_failure,
    seeds_where,
)


@pytest.mark.parametrize("fault", ["blocked route", "thin links"])
def test_every_key_is_served_while_a_fault_lasts(fault: str) -> None:
    seeds = seeds_where(
        PROFILES["thin-links"], lambda run: has_three_nodes(run) and run._lasting.fault == fault
    )
    assert fault in run_without_failure(Task(next(seeds), "thin-links")).faults
