"""Overload control should refuse nothing that the cluster could serve.

If every call of a load succeeds within 0.8 of its timeout without the control, then at most one
call in a thousand may fail with it. `make chaos-overload` runs 200 seeds, and those in
KNOWN_FAILURES break this rule.
"""

import pytest

from tests.simulation.overload.servable import Scenario, draw, run

pytestmark = pytest.mark.timeout(900)

KNOWN_FAILURES = {
    11: "a node that is short of CPU makes one transaction take too long",
    15: "each call beside bulk writers has a new client, which has earned no ticket",
    61: "a failover overloads the two remaining nodes",
    75: "workers begin after a node has run short of CPU, so they have earned no tickets",
    85: "each call beside bulk writers has a new client, which has earned no ticket",
    138: "batches begin beside a hot partition, before their clients have earned a ticket",
}
SCENARIOS = {
    "batches": Scenario("batches", "transfer", 250, clients=1),
    "stalls": Scenario("steady", "update", 90, clients=4, trouble="stalls"),
    "bulk writers": Scenario("steady", "update", 40, clients=4, trouble="bulk writers"),
    "failover": Scenario("steady", "get", 80, clients=4, timeout_s=3, trouble="failover"),
}


def case(seed):
    marks = [pytest.mark.chaos] * (seed != 13)
    if seed in KNOWN_FAILURES:
        marks.append(pytest.mark.xfail(raises=AssertionError, reason=KNOWN_FAILURES[seed]))
    return pytest.param(seed, marks=marks)


@pytest.mark.parametrize("seed", [case(seed) for seed in range(200)])
def test_a_load_that_succeeds_without_the_control_succeeds_with_it(seed):
    scenario = draw(seed)
    outcome = run(scenario)
    if outcome.errors.total() > outcome.calls / 1000:
        assert not run(scenario, has_control=False).is_served_in_time, (scenario, outcome)


@pytest.mark.parametrize("name", SCENARIOS)
def test_no_call_fails_although_a_node_reports_an_overload(name):
    outcome = run(SCENARIOS[name])
    assert (outcome.errors, outcome.was_overloaded) == ({}, True)
