"""A leader that reaches a majority stays leader, under any load and with slow disks."""

from __future__ import annotations

from random import Random

import pytest

from kvstore.cluster.ids import ReplicaId, Term
from tests.raft.harness import TICK, Cluster, Faults
from tests.raft.reigns import DISK_TICKS_MAX, Reign, Reigns

TICKS = 600
TIMEOUT_TICKS = 5
ONE: Reign = (ReplicaId(1), Term(1))
TWO: Reign = (ReplicaId(2), Term(2))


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
    assert cluster.reigns.needless_elections == []
    assert cluster.led_by(first)


def reigns_of(*reigns: Reign | None) -> Reigns:
    """Returns a monitor that has seen each of these leaders for longer than its timeout."""
    seen = Reigns(TIMEOUT_TICKS)
    for reign in reigns:
        for _ in range(TIMEOUT_TICKS + 2):
            seen.see(reign, "as always", is_served=True)
    return seen


def test_the_monitor_records_a_leader_change_without_a_cause() -> None:
    assert [(was, now) for _, was, now in reigns_of(ONE, None, TWO).needless_elections] == [
        (ONE, None)
    ]
    assert [(was, now) for _, was, now in reigns_of(ONE, TWO).needless_elections] == [(ONE, TWO)]


def test_the_monitor_ignores_leader_changes_with_a_cause() -> None:
    cut_off, changed, disturbed = (reigns_of(ONE) for _ in range(3))
    cut_off.see(ONE, "as always", is_served=False)
    cut_off.see(TWO, "as always", is_served=True)
    changed.see(TWO, "another", is_served=True)
    disturbed.disturb()
    disturbed.see(TWO, "as always", is_served=True)
    assert (
        cut_off.needless_elections
        == changed.needless_elections
        == disturbed.needless_elections
        == []
    )


def test_the_monitor_ignores_leader_changes_before_a_leader_is_established() -> None:
    seen = reigns_of(None)
    for reign in (ONE, TWO, ONE):
        seen.see(reign, "as always", is_served=True)
    assert seen.needless_elections == []
