"""The mixed workload keeps all guarantees while the nodes are overloaded."""

import pytest

from kvstore.proof.simulation.faults import PROFILES
from tests.simulation import seeds


@pytest.mark.timeout(900)
def test_the_mixed_workload_passes_on_overloaded_nodes():
    for report in seeds.reports(PROFILES["overload"], seeds.has_three_nodes):
        assert report.failure is None, f"seed {report.seed}: {report.failure.detail}"
        if "overload" in report.faults:
            return
    raise AssertionError("no node was overloaded")
