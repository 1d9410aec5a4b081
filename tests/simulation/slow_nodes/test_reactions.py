"""An automatic reaction must beat doing nothing, also beside a second fault."""

from dataclasses import replace
from statistics import median

import pytest

from tests.simulation.slow_nodes.trial import Fault, Scenario, draw, run

TRANSFER_S = 1.5
"""Room for one ordinary transfer: until it expires, an election, and the clients' next retry."""
REPEATS = 8
SEEDS = [pytest.param(seed, marks=[pytest.mark.chaos] * (seed >= 1)) for seed in range(300)]


def figures(scenario, *, reacts):
    outcome = run(scenario, reacts=reacts)
    return {
        "failed reads": outcome.reads.failed,
        "failed writes": outcome.writes.failed,
        "longest gap in reads": outcome.reads.gap_s,
        "longest gap in writes": outcome.writes.gap_s,
    }


def losses(scenario):
    """Returns by how much each figure is worse with the reaction, beyond one transfer."""
    reacting, passive = figures(scenario, reacts=True), figures(scenario, reacts=False)
    return {name: reacting[name] - passive[name] - TRANSFER_S * ("gap" in name) for name in passive}


def assert_reaction_beats_nothing(scenario):
    """After the first transfer, the two runs lose different packets and draw different election
    timeouts. So a loss counts only if the same faults repeat it in most other seeds."""
    runs = [losses(scenario)]
    if max(runs[0].values()) > 0:
        runs += [losses(replace(scenario, seed=1000 + each)) for each in range(REPEATS)]
    worse = [name for name in runs[0] if median(each[name] for each in runs) > 0]
    assert not worse, (scenario, runs)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", SEEDS)
def test_a_reaction_beats_doing_nothing(seed):
    assert_reaction_beats_nothing(draw(seed))


@pytest.mark.parametrize(
    "faults",
    [
        (Fault("stop", 0), Fault("slow disk", 2, 1.0, after_s=3)),
        (Fault("cut inbound", 1), Fault("slow disk", 0, 1.0, after_s=8)),
        (Fault("cut link", 2), Fault("slow disk", 0, 1.9)),
        (Fault("distant link", 0, 0.3), Fault("slow disk", 1, 1.9, after_s=8)),
        (Fault("slow disk", 0, 0.4), Fault("slow disk", 1, 0.4), Fault("slow disk", 2, 1.9)),
    ],
    ids=[
        "stopped node",
        "node that receives nothing",
        "cut between the others",
        "distant node",
        "other slow disks",
    ],
)
def test_a_slow_disk_beside_another_fault_is_no_worse_for_the_reaction(faults):
    assert_reaction_beats_nothing(Scenario(1, 3, is_busy=True, faults=faults))


@pytest.mark.parametrize(
    "fault", [Fault("slow disk", 0, 0.4), Fault("slow CPU", 0, 0.01)], ids=lambda each: each.kind
)
def test_the_reaction_to_a_single_fault_serves_more_writes(fault):
    scenario = Scenario(1, 3, is_busy=True, faults=(fault,))
    reacting, passive = run(scenario, reacts=True), run(scenario, reacts=False)
    assert reacting.writes.served > 1.1 * passive.writes.served
