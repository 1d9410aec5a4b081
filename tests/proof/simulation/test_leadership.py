"""Which losses of leadership the simulator reports as unnecessary."""

from __future__ import annotations

import pytest

from kvstore.cluster.raft.role.replication import Replication
from kvstore.proof.simulation.checkers import all_checkers
from kvstore.proof.simulation.config import FaultProfile
from kvstore.proof.simulation.run import run_seed
from kvstore.proof.simulation.runtime.trace import SeedReport
from kvstore.replica.admission import Admission


def run_with(kind: str, seed: int) -> SeedReport:
    """A busy run with one kind of fault."""
    return run_seed(seed, FaultProfile(kind, (kind,), busy_share=1.0), all_checkers)


@pytest.fixture
def requests_in_place_of_heartbeats(monkeypatch: pytest.MonkeyPatch) -> None:
    """Plants two bugs in leaders.

    Under steady load they send no heartbeats, whatever becomes of their append requests. They also
    propose entries for which their followers have no disk space.
    """

    def speaks_steadily(replication: Replication) -> bool:
        peers = list(replication.progress.values())
        is_steady = all(peer.sending_ticks >= 2 for peer in peers)
        for peer in peers:
            peer.sending_ticks = 0
        return is_steady

    monkeypatch.setattr(Replication, "check_steady_traffic", speaks_steadily)
    monkeypatch.setattr(Admission, "may_commit", Admission.reaches_majority)


@pytest.mark.usefixtures("requests_in_place_of_heartbeats")
def test_losing_leadership_because_follower_disks_are_full_is_found() -> None:
    failure = run_with("full followers", 17).failure
    assert failure is not None
    assert failure.invariant == "leaders stay"


def test_leaders_keep_their_leadership_while_follower_disks_are_full() -> None:
    report = run_with("full followers", 17)
    assert report.failure is None, report.failure.detail
    assert report.faults["full followers"] > 0


def test_killing_a_leader_is_not_reported_as_an_unnecessary_leader_change() -> None:
    report = run_with("kill leader", 1)
    assert report.failure is None, report.failure.detail
