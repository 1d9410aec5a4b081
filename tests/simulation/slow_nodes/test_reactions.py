"""An automatic reaction must beat its alternatives, also beside a second fault.

The test draws one or two lasting faults from a slow disk, a CPU quota, a lossy, distant or cut link
and a stopped node, on three or five nodes, busy or idle. The reads are linearizable, session or
stale reads. The test then runs the seed again, in each way that could make a difference:

- Compared with the case that leadership is never transferred voluntarily: no more calls may fail,
  the longest gaps in reads and in writes may grow by only 1.5 s, and calls may not be slower.
- Compared with the case that a slow node always hands over: calls may not be slower, unless the
  alternative has more failures or longer gaps. KNOWN_LOSSES lists the seeds that fail this.
- Compared with the case that the node that is short of CPU is killed: session and stale reads may
  not be slower.

Calls are *slower* if their mean latency in the last ten seconds is more than twice that of the
alternative, plus 20 ms. Two runs lose different packets, so a loss counts if it holds in the median
of nine seeds with the same faults.

In some seeds, a node joins or is drained during the faults. A new node must then get partitions, or
the status must say what they wait for. Once the cluster has settled, its leaders must be even.
`make chaos-slow-nodes` runs 300 seeds.

A simulated round takes no time, but is charged 1 ms of the node's quota
(`proof/simulation/runtime/cpu.py`).
"""

from collections import Counter
from dataclasses import replace

import pytest

from kvstore.cli.admin.nodes import waiting_reasons
from tests.simulation.slow_nodes.trial import Fault, Scenario, draw, run

TRANSFER_S = 1.5
"""Room for one ordinary transfer: until it expires, an election, and the clients' next retry."""
SLOWER_FACTOR = 2
LATENCY_MARGIN_S = 0.02
REPEATS = 8
KNOWN_LOSSES = {
    122: "the election needs a slow disk or a lossy link, and would probably succeed anyway",
    194: "the election needs a slow disk or a very distant node, and would succeed anyway",
    299: "the election needs a slow disk or a lossy link, and would probably succeed anyway",
}
"""The seeds in which a leader stays, although a handover would make calls faster."""
SEEDS = [pytest.param(seed, marks=[pytest.mark.chaos] * (seed >= 1)) for seed in range(300)]


def outages(own, other, margin_s=TRANSFER_S):
    """Returns by how much `own` has more failures than `other`, and longer gaps."""
    return {
        "failed reads": own.reads.failed - other.reads.failed,
        "failed writes": own.writes.failed - other.writes.failed,
        "longest gap in reads": own.reads.gap_s - other.reads.gap_s - margin_s,
        "longest gap in writes": own.writes.gap_s - other.writes.gap_s - margin_s,
    }


def delay_s(own, other):
    """Returns by how much the calls of the service `own` are slower than `other` allows."""
    return own.latency_s - SLOWER_FACTOR * other.latency_s - LATENCY_MARGIN_S


def delays(own, other):
    return {
        "latency of reads": delay_s(own.reads, other.reads),
        "latency of writes": delay_s(own.writes, other.writes),
    }


def losses_to_doing_nothing(scenario, own):
    passive = run(scenario, "never") if own.handovers else own
    return outages(own, passive) | delays(own, passive)


def losses_to_always_handing_over(scenario, own):
    """A slow node may keep its leaders only if a handover would gain nothing, or cost an outage."""
    if not (own.status and any(node.unfit_reason and node.leads for node in own.status.nodes)):
        return {}
    eager = run(scenario, "always")
    return delays(own, eager) if max(outages(eager, own).values()) <= 0 else {}


def losses_to_killing_the_slow_node(scenario, own):
    """Any replica serves session and stale reads, so a slow one is worse than none."""
    faults = [Fault("kill", each.node, after_s=each.after_s) for each in scenario.faults]
    if scenario.reads == "linearizable" or [each.kind for each in scenario.faults] != ["slow CPU"]:
        return {}
    without = run(replace(scenario, faults=tuple(faults)))
    return {"latency of reads": delay_s(own.reads, without.reads)}


def assert_no_loss(losses, scenario, own):
    """After the first transfer, two runs lose different packets and draw different election
    timeouts. So a loss counts only if the same faults repeat it in most other seeds."""
    runs = [losses(scenario, own)]
    suspected = [name for name, loss in runs[0].items() if loss > 0]
    for seed in range(1000, 1000 + REPEATS):
        if not suspected:
            return
        other = replace(scenario, seed=seed)
        runs.append(losses(other, run(other)))
        cleared = Counter(name for each in runs for name in suspected if each.get(name, 0) <= 0)
        suspected = [name for name in suspected if cleared[name] <= REPEATS // 2]
    assert not suspected, (losses.__name__, scenario, runs)


def assert_change_is_made_or_explained(scenario, outcome):
    shape = outcome.status and outcome.status.shape
    if not (scenario.change and shape):
        return
    name = f"n{scenario.nodes + 1}"
    if name in shape.nodes and not shape.nodes[name].partitions:
        assert [each.kind for each in scenario.faults] not in (["slow CPU"], ["slow disk"]), shape
        has_reason = any(name in each for each in waiting_reasons(shape))
        assert has_reason or shape.moves, shape
    if shape.is_settled:
        assert not any(node.is_draining and node.partitions for node in shape.nodes.values())
    if shape.is_settled and name in shape.nodes:  # as many nodes as partitions
        assert len(set(outcome.preferred_leaders)) == len(shape.nodes)


def assert_reaction_is_the_best(scenario):
    own = run(scenario)
    assert_change_is_made_or_explained(scenario, own)
    assert_no_loss(losses_to_doing_nothing, scenario, own)
    assert_no_loss(losses_to_killing_the_slow_node, scenario, own)
    try:
        assert_no_loss(losses_to_always_handing_over, scenario, own)
    except AssertionError:
        if scenario.seed in KNOWN_LOSSES:
            pytest.xfail(KNOWN_LOSSES[scenario.seed])
        raise
    assert scenario.seed not in KNOWN_LOSSES, "the seed passes, so remove it from KNOWN_LOSSES"


@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", SEEDS)
def test_a_reaction_beats_doing_nothing(seed):
    assert_reaction_is_the_best(draw(seed))


@pytest.mark.parametrize(
    "faults",
    [
        (Fault("stop", 0), Fault("slow disk", 2, 1.0, after_s=3)),
        (Fault("cut inbound", 1), Fault("slow disk", 0, 1.0, after_s=8)),
        (Fault("cut link", 2), Fault("slow disk", 0, 1.9)),
        (Fault("distant link", 0, 0.29), Fault("slow disk", 1, 1.9, after_s=8)),
        (Fault("distant link", 0, 0.3), Fault("slow disk", 1, 1.9, after_s=8)),
        (Fault("slow disk", 0, 0.4), Fault("slow disk", 1, 0.4), Fault("slow disk", 2, 1.9)),
    ],
    ids=[
        "stopped node",
        "node that receives nothing",
        "cut between the others",
        "node whose vote comes in the last tick",
        "distant node",
        "other slow disks",
    ],
)
def test_a_slow_disk_beside_another_fault_is_no_worse_for_the_reaction(faults):
    scenario = Scenario(1, 3, is_busy=True, faults=faults)
    assert_no_loss(losses_to_doing_nothing, scenario, run(scenario))


@pytest.mark.parametrize("sync_s", [0.2, pytest.param(1.0, marks=pytest.mark.chaos)])
def test_a_slow_disk_keeps_no_leader_on_a_distant_node(sync_s):
    faults = (Fault("slow disk", 1, sync_s), Fault("distant link", 0, 0.15, after_s=8))
    outcome = run(Scenario(1, 3, is_busy=True, faults=faults))
    assert [node.leads for node in outcome.status.nodes[:2]] == [0, 0]
    assert (outcome.reads.failed, outcome.reads.latency_s < 0.02) == (0, True)


def test_session_reads_avoid_a_replica_that_waits_in_vain_for_its_disk():
    outcome = run(
        Scenario(1, 3, is_busy=True, faults=(Fault("slow disk", 2, 1.0),), reads="session")
    )
    assert (outcome.reads.failed, outcome.reads.latency_s < 0.02) == (0, True)


def test_a_slow_disk_keeps_no_leader_on_a_node_that_is_short_of_cpu():
    faults = (Fault("slow disk", 1, 1.0), Fault("slow CPU", 0, 0.03, after_s=8))
    outcome = run(Scenario(1, 3, is_busy=True, faults=faults))
    assert [node.leads for node in outcome.status.nodes[:2]] == [0, 0]
    assert (outcome.reads.failed, outcome.reads.latency_s < 0.02) == (0, True)


@pytest.mark.parametrize(
    "fault",
    [
        Fault("slow CPU", 0, 0.02, after_s=8),
        pytest.param(Fault("distant link", 0, 0.15, after_s=8), marks=pytest.mark.chaos),
    ],
    ids=lambda each: each.kind,
)
def test_a_slow_leader_stays_if_the_election_would_need_a_slow_disk(fault):
    faults = (*(Fault("slow disk", node, 1.9) for node in (1, 2, 3)), fault)
    reads = run(Scenario(1, 5, is_busy=True, faults=faults, replicas=5)).reads
    assert (reads.failed, reads.gap_s < TRANSFER_S) == (0, True)


@pytest.mark.parametrize(
    "fault",
    [
        Fault("slow disk", 0, 0.4),
        Fault("slow CPU", 0, 0.007),
        pytest.param(Fault("slow CPU", 0, 0.01), id="less slow CPU"),
    ],
    ids=lambda each: each.kind,
)
def test_the_reaction_to_a_single_fault_serves_more_writes(fault):
    scenario = Scenario(1, 3, is_busy=True, faults=(fault,))
    reacting, passive = run(scenario), run(scenario, "never")
    assert reacting.writes.served > 1.1 * passive.writes.served


RETURNS = pytest.mark.xfail(raises=AssertionError, reason="a leader moves in about one seed of 7")


@pytest.mark.parametrize("seed", [pytest.param(14, marks=RETURNS), 2])
def test_no_leader_returns_over_a_lossy_link_while_the_third_voter_is_down(seed):
    faults = (Fault("kill", 1), Fault("lossy link", 0, 0.2, after_s=3))
    assert run(Scenario(seed, 3, is_busy=True, faults=faults)).handovers == []


def test_leaders_leave_a_distant_node_although_another_voter_is_distant_too():
    faults = (Fault("distant link", 1, 0.15), Fault("distant link", 2, 0.25, after_s=3))
    outcome = run(Scenario(1, 5, is_busy=True, faults=faults))
    assert [node.leads for node in outcome.status.nodes[1:3]] == [0, 0]
    assert (outcome.reads.failed, outcome.writes.failed) == (0, 0)


def test_leaders_leave_a_very_slow_disk_if_another_disk_only_just_votes_in_time():
    faults = (Fault("slow disk", 0, 0.28), Fault("slow disk", 1, 1.9, after_s=20))
    outcome = run(Scenario(84, 3, is_busy=True, faults=faults))
    assert (outcome.status.nodes[1].leads, outcome.reads.failed) == (0, 0)


def test_leaders_leave_a_node_that_is_short_of_cpu_while_the_third_voter_is_down():
    faults = (Fault("kill", 1), Fault("slow CPU", 0, 0.03, after_s=3))
    scenario = Scenario(1, 3, is_busy=True, faults=faults)
    outcome = run(scenario)
    assert (outcome.status.nodes[0].leads, outcome.writes.failed) == (0, 0)
    # Writes still need the slow node: from seed to seed, they take 30 to 120 ms.
    assert outcome.writes.latency_s < 0.7 * run(scenario, "never").writes.latency_s
