"""Which losses of leadership the simulator reports as unnecessary."""

import pytest

from kvstore.cluster.raft.role.replication import Replication
from kvstore.proof.judge.finding import Violation
from kvstore.server.replica.admission import Admission
from tests.simulation.seeds import (
    check_runs_until_one_has,
    has_three_replicas,
)
from tests.simulation.stage import a_stage, replica_of


def write_while_follower_disks_are_full() -> None:
    """A put from another client arrives in every tick, for longer than any election timeout."""
    with a_stage(partitions=1) as stage:
        programs = [stage.program() for _ in range(60)]
        for program in programs:
            program.run(program.kv.put("key", "old"))
        stage.wait(5.0)  # the checker excuses elections soon after a node has started
        leader = stage.leader(0)
        term = replica_of(leader, 0).core.term
        for follower in stage.others(leader):
            follower.files.capacity_bytes = follower.files.used_bytes
        puts = []
        for program in programs * 2:
            puts.append(program.start(program.kv.put("key", bytes(4096), timeout_s=0.5)))
            stage.wait(0.025)
        stage.until(lambda: all(put.done() for put in puts))
        errors = [put.exception() for put in puts]
        assert all(errors[10:]), "only the first puts may fit in the space that the logs have"
        assert replica_of(leader, 0).is_leader
        assert replica_of(leader, 0).core.term == term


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
    with pytest.raises(Violation, match="leaders stay"):
        write_while_follower_disks_are_full()


def test_leaders_keep_their_leadership_while_follower_disks_are_full() -> None:
    write_while_follower_disks_are_full()


def test_killing_a_leader_is_not_reported_as_an_unnecessary_leader_change() -> None:
    check_runs_until_one_has("kill leader", has_three_replicas, busy=True)
