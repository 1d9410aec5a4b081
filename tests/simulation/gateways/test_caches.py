"""No client's cache stays stale, whatever the faults. `make chaos-gateways` runs all seeds."""

import pytest

from tests.simulation.gateways.caches import JUDGED_MIN, run_seed

SEEDS_IN_CI = 3
SEEDS = [pytest.param(n, marks=[pytest.mark.chaos] * (n >= SEEDS_IN_CI)) for n in range(60)]


@pytest.mark.parametrize("seed", SEEDS)
def test_no_cache_stays_stale(seed):
    assert run_seed(seed) >= JUDGED_MIN
