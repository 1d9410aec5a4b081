"""Leadership transfer (dissertation 3.10)."""

import pytest

from kvstore.cluster.errors import NotLeader, TransferInProgress
from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.raft.messages import AppendRequest, HeartbeatRequest, TimeoutNow, VoteRequest
from kvstore.cluster.raft.ready import Role
from tests.cluster.raft.harness import Cluster
from tests.cluster.raft.solo import ME, THREE, TWO, Solo, only


def leader() -> Solo:
    solo = Solo()
    solo.lead(caught_up=(TWO, THREE))
    return solo


def test_a_caught_up_target_is_sent_timeout_now_at_once() -> None:
    solo = leader()
    solo.raft.transfer_leadership(TWO)
    assert solo.settle() == [TimeoutNow(ME, TWO, solo.raft.term)]


def test_a_lagging_target_is_sent_timeout_now_once_it_has_caught_up() -> None:
    solo = leader()
    solo.raft.propose(b"x")
    last = solo.raft.propose(b"y")
    solo.raft.transfer_leadership(TWO)
    sent = solo.settle()
    assert only(TimeoutNow, sent) == []
    assert len(only(AppendRequest, sent, TWO)) == 1
    assert only(TimeoutNow, solo.step(solo.accepts(last, THREE))) == []
    assert only(TimeoutNow, solo.step(solo.accepts(last - 1))) == []
    assert only(TimeoutNow, solo.step(solo.accepts(last))) == [TimeoutNow(ME, TWO, solo.raft.term)]
    assert only(TimeoutNow, solo.step(solo.accepts(last))) == [], "TimeoutNow is sent once"


def test_a_transfer_blocks_proposals_but_not_reads() -> None:
    solo = leader()
    last = solo.raft.last_index
    solo.raft.transfer_leadership(TWO)
    assert solo.raft.status().transfer_to == TWO
    with pytest.raises(TransferInProgress, match="handed to replica 2"):
        solo.raft.propose(b"x")
    assert solo.raft.last_index == last
    solo.raft.read_index(1)
    sent = solo.settle()
    assert [m.check_number for m in only(HeartbeatRequest, sent)] == [1, 1], "not from a lease"
    assert all(not bundle.read_states for bundle in solo.bundles)


def test_a_transfer_is_aborted_after_an_election_timeout() -> None:
    solo = leader()
    solo.raft.transfer_leadership(TWO)
    for _ in range(solo.config.election_ticks_min):
        with pytest.raises(TransferInProgress):
            solo.raft.propose(b"x")
        solo.tick()
        solo.step(solo.heartbeat_reply(TWO))
    assert solo.raft.status().transfer_to is None
    solo.raft.propose(b"x")


def test_during_a_transfer_another_target_is_refused_and_the_same_is_a_no_op() -> None:
    solo = leader()
    solo.raft.transfer_leadership(TWO)
    solo.settle()
    solo.raft.transfer_leadership(TWO)
    assert solo.settle() == []
    with pytest.raises(TransferInProgress):
        solo.raft.transfer_leadership(THREE)


def test_a_transfer_to_the_leader_itself_is_a_no_op() -> None:
    solo = leader()
    solo.raft.transfer_leadership(ME)
    assert solo.raft.status().transfer_to is None
    solo.raft.propose(b"x")


def test_a_transfer_to_a_non_member_is_refused() -> None:
    solo = leader()
    with pytest.raises(ValueError, match="replica 9 is not a voter"):
        solo.raft.transfer_leadership(ReplicaId(9))


def test_only_a_leader_transfers_leadership() -> None:
    with pytest.raises(NotLeader):
        Solo().raft.transfer_leadership(TWO)


def test_the_target_campaigns_at_once_without_a_pre_vote() -> None:
    solo = Solo(terms=[1], term=3)
    solo.step(solo.heartbeat(term=3))
    sent = solo.step(TimeoutNow(TWO, ME, solo.raft.term))
    assert (solo.raft.role, solo.raft.term) == (Role.CANDIDATE, 4)
    assert [(m.pre_vote, m.handover) for m in only(VoteRequest, sent)] == [(False, True)] * 2


def test_a_target_that_does_not_win_falls_back_to_a_pre_vote() -> None:
    solo = Solo(terms=[1], term=3)
    solo.step(TimeoutNow(TWO, ME, solo.raft.term))
    sent = solo.tick_until(Role.PRE_CANDIDATE)
    assert [(m.pre_vote, m.handover) for m in only(VoteRequest, sent)] == [(True, False)] * 2


def test_a_transfer_wakes_a_quiet_group_and_succeeds() -> None:
    cluster = Cluster(3)
    old = cluster.elect(1)
    cluster.run_until(cluster.all_quiet)
    cluster.transfer(1, 3)
    assert not old.is_quiet
    cluster.run(2)
    assert cluster.led_by(3)
    assert (old.role, old.leader) == (Role.FOLLOWER, 3)
    cluster.run_until(cluster.all_quiet)


def test_a_target_that_is_cut_off_does_not_stop_the_group() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.cut(3)
    cluster.transfer(1, 3)
    assert cluster.propose(1, b"x") is None
    cluster.run(cluster.config.election_ticks_min)
    assert cluster.propose(1, b"x") is not None
    cluster.run(2)
    assert cluster.led_by(1)


def test_step_down_sends_timeout_now_to_the_most_up_to_date_follower() -> None:
    solo = leader()
    last = solo.raft.propose(b"x")
    solo.settle()
    solo.step(solo.accepts(last, THREE))
    term = solo.raft.term
    solo.raft.step_down()
    assert only(TimeoutNow, solo.settle()) == [TimeoutNow(ME, THREE, term)]
    assert solo.raft.role is Role.FOLLOWER
    assert (solo.raft.term, solo.raft.leader) == (term, None)
    solo.raft.step_down()
    assert solo.settle() == [], "step_down is a no-op on a follower"
