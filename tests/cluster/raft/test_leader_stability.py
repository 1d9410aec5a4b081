"""A leader that reaches a majority stays leader, under any load and with slow disks."""

from random import Random

import pytest

from kvstore.cluster.ids import ReplicaId, Term
from tests.cluster.raft.election_monitor import DISK_TICKS_MAX, ElectionMonitor, LeaderTerm
from tests.cluster.raft.harness import TICK, Cluster, Faults

TICKS = 600
TIMEOUT_TICKS = 5
ONE: LeaderTerm = (ReplicaId(1), Term(1))
TWO: LeaderTerm = (ReplicaId(2), Term(2))


@pytest.mark.parametrize("seed", range(20))
def test_the_leader_is_stable_while_a_majority_is_connected_and_its_disks_respond(
    seed: int,
) -> None:
    random = Random(seed)
    cluster = Cluster(random.choice((3, 3, 5)), seed=seed)
    cluster.run_until(cluster.has_leader)
    cluster.run(3 * cluster.config.election_ticks_max)
    first = cluster.leader_id()
    if random.random() < 0.5:
        cluster.crash(random.choice([each for each in cluster.members if each != first]))
    writes, reads = random.choice((0.1, 1.0, 1.0)), random.choice((0.0, 0.02, 1.0))
    for _ in range(TICKS):
        if random.random() < 0.05:
            cluster.faults = Faults(persist_max=random.choice((0, DISK_TICKS_MAX * TICK)))
        for leader in [cluster.leader_id()] if cluster.leaders else []:
            if random.random() < writes:
                cluster.propose(leader, b"entry")
            if random.random() < reads:
                cluster.read(leader)
        cluster.run(1)
    assert cluster.election_monitor.needless_elections == []
    assert cluster.led_by(first)


def monitor_after(*leader_terms: LeaderTerm | None) -> ElectionMonitor:
    """Returns a monitor that has seen each of these leaders for longer than its timeout."""
    monitor = ElectionMonitor(TIMEOUT_TICKS)
    for leader_term in leader_terms:
        for _ in range(TIMEOUT_TICKS + 2):
            monitor.observe(leader_term, "as always", is_served=True)
    return monitor


def test_the_monitor_records_a_leader_change_without_a_cause() -> None:
    assert [(was, now) for _, was, now in monitor_after(ONE, None, TWO).needless_elections] == [
        (ONE, None)
    ]
    assert [(was, now) for _, was, now in monitor_after(ONE, TWO).needless_elections] == [
        (ONE, TWO)
    ]


def test_the_monitor_ignores_leader_changes_with_a_cause() -> None:
    cut_off, changed, disturbed = (monitor_after(ONE) for _ in range(3))
    cut_off.observe(ONE, "as always", is_served=False)
    cut_off.observe(TWO, "as always", is_served=True)
    changed.observe(TWO, "another", is_served=True)
    disturbed.disturb()
    disturbed.observe(TWO, "as always", is_served=True)
    assert (
        cut_off.needless_elections
        == changed.needless_elections
        == disturbed.needless_elections
        == []
    )


def test_the_monitor_ignores_leader_changes_before_a_leader_is_established() -> None:
    monitor = monitor_after(None)
    for leader_term in (ONE, TWO, ONE):
        monitor.observe(leader_term, "as always", is_served=True)
    assert monitor.needless_elections == []
