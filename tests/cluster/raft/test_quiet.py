"""Quiescence: when an idle group stops ticking, what wakes it, and that no replica stays behind."""

from collections.abc import Callable

import pytest

from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.raft.messages import (
    AppendRequest,
    HeartbeatRequest,
    HeartbeatResponse,
    Message,
    VoteRequest,
    VoteResponse,
)
from kvstore.cluster.raft.progress import ProgressState
from kvstore.cluster.raft.ready import Role
from tests.cluster.raft.harness import Cluster
from tests.cluster.raft.solo import ME, THREE, TWO, Solo, only


def idle_leader() -> Solo:
    """A leader whose group could fall quiet with its next heartbeat."""
    solo = Solo()
    solo.lead(caught_up=(TWO, THREE))
    return solo


def quiet_leader() -> Solo:
    solo = idle_leader()
    solo.tick(solo.config.heartbeat_ticks)
    assert solo.raft.is_quiet
    return solo


def quiet_follower(commit: int = 2) -> Solo:
    solo = Solo(terms=[1, 1])
    solo.step(solo.heartbeat(term=1, commit=commit, fall_quiet=True))
    return solo


def test_an_idle_leader_quiesces_and_flags_its_last_heartbeat() -> None:
    solo = idle_leader()
    beats = only(HeartbeatRequest, solo.tick(solo.config.heartbeat_ticks))
    assert [(m.to, m.commit, m.quiesce) for m in beats] == [(TWO, 1, True), (THREE, 1, True)]
    assert solo.raft.is_quiet
    assert solo.tick(1000) == []
    assert (solo.raft.role, solo.raft.has_ready) == (Role.LEADER, False)


def unacknowledged(solo: Solo) -> None:
    solo.step(solo.accepts(solo.raft.propose(b"x")))


def unheard(solo: Solo) -> None:
    """Replica 3 has the whole log, but has not responded for long."""
    solo.raft.read_index(1)
    for _ in range(20):
        solo.tick()
        solo.step(solo.heartbeat_reply(TWO))
    solo.step(solo.heartbeat_reply(TWO, 1))


def unapplied(solo: Solo) -> None:
    last = solo.raft.propose(b"x")
    solo.raft.on_persisted(solo.take().number)
    solo.raft.step(solo.accepts(last))
    solo.raft.step(solo.accepts(last, THREE))
    solo.take()


def unpersisted(solo: Solo) -> None:
    last = solo.raft.propose(b"x")
    solo.take()
    solo.raft.step(solo.accepts(last))
    solo.raft.step(solo.accepts(last, THREE))


def reading(solo: Solo) -> None:
    solo.raft.read_index(1)


def read_not_handed_out(solo: Solo) -> None:
    solo.raft.read_index(1)
    solo.settle()
    solo.raft.step(solo.heartbeat_reply(TWO, 1))


def transferring(solo: Solo) -> None:
    solo.raft.transfer_leadership(TWO)


@pytest.mark.parametrize(
    "busy",
    [unacknowledged, unheard, unapplied, unpersisted, reading, read_not_handed_out, transferring],
)
def test_a_leader_with_pending_work_does_not_quiesce(busy: Callable[[Solo], None]) -> None:
    solo = idle_leader()
    busy(solo)
    for _ in range(solo.config.heartbeat_ticks):
        solo.raft.tick()
    assert not solo.raft.is_quiet
    beats = only(HeartbeatRequest, solo.take().messages)
    assert [m.quiesce for m in beats] == [False, False]


def test_a_proposal_before_the_last_heartbeat_is_sent_cancels_quiescence() -> None:
    solo = idle_leader()
    for _ in range(solo.config.heartbeat_ticks):
        solo.raft.tick()
    assert solo.raft.is_quiet
    solo.raft.propose(b"x")
    beats = only(HeartbeatRequest, solo.settle())
    assert [m.quiesce for m in beats] == [False, False]


@pytest.mark.parametrize(
    "wake",
    [
        lambda raft: raft.propose(b"x"),
        lambda raft: raft.read_index(1),
        lambda raft: raft.transfer_leadership(TWO),
        lambda raft: raft.wake(),
        lambda raft: raft.step(Solo().vote_request(term=2, pre_vote=True)),
        lambda raft: raft.step(Solo(term=1).accepts(1)),
    ],
)
def test_a_woken_leader_sends_heartbeats_soon_and_does_not_step_down_at_once(
    wake: Callable[..., object],
) -> None:
    solo = quiet_leader()
    wake(solo.raft)
    assert not solo.raft.is_quiet
    solo.settle()
    assert len(only(HeartbeatRequest, solo.tick())) == 2
    solo.tick(solo.config.election_ticks_min - 2)
    assert solo.raft.role is Role.LEADER


def test_a_woken_leader_waits_for_a_long_round_trip_but_not_forever() -> None:
    solo = quiet_leader()
    solo.raft.wake()
    solo.tick(3 * solo.config.election_ticks_min)
    assert solo.raft.role is Role.LEADER
    solo.tick(solo.config.election_ticks_max)
    assert solo.raft.role is not Role.LEADER


@pytest.mark.parametrize("was_awake", [False, True])
def test_a_woken_leader_whose_peers_are_silent_steps_down_in_time(was_awake: bool) -> None:
    solo = quiet_leader()
    if was_awake:
        solo.raft.wake()
    solo.raft.wake(silent_ticks=6)
    solo.tick(solo.config.election_ticks_min + solo.config.heartbeat_ticks)
    assert solo.raft.role is not Role.LEADER


def test_a_woken_leader_quiesces_again_only_when_all_followers_have_responded() -> None:
    solo = quiet_leader()
    solo.raft.wake()
    solo.tick(4)
    solo.step(solo.heartbeat_reply(TWO))
    solo.tick(4)
    assert not solo.raft.is_quiet
    solo.step(solo.heartbeat_reply(THREE))
    solo.tick(2)
    assert solo.raft.is_quiet


@pytest.mark.parametrize("check_number", [0, 3])
def test_a_heartbeat_response_does_not_wake_a_quiet_leader(check_number: int) -> None:
    solo = quiet_leader()
    assert solo.step(solo.heartbeat_reply(TWO, check_number)) == []
    assert solo.raft.is_quiet


def test_waking_an_awake_leader_does_not_reset_check_quorum() -> None:
    solo = idle_leader()
    for _ in range(3 * solo.config.election_ticks_max):
        solo.raft.wake()
        solo.tick()
    assert solo.raft.role is not Role.LEADER, "check-quorum still works"


def test_a_single_voter_quiesces_and_wakes() -> None:
    solo = Solo(1)
    solo.tick(5)
    assert (solo.raft.is_quiet, solo.raft.has_ready) == (True, False)
    index = solo.raft.propose(b"x")
    assert (solo.raft.is_quiet, solo.raft.has_ready) == (False, True)
    solo.settle()
    assert solo.raft.applied == index
    solo.tick(5)
    assert solo.raft.is_quiet


def test_a_caught_up_follower_quiesces_and_never_campaigns() -> None:
    solo = quiet_follower()
    assert (solo.raft.is_quiet, solo.raft.commit) == (True, 2)
    solo.settle()
    assert solo.tick(1000) == []
    assert (solo.raft.role, solo.raft.leader) == (Role.FOLLOWER, TWO)


def test_a_follower_with_newer_entries_responds_and_stays_awake() -> None:
    """The heartbeat was delayed: the leader has appended more entries since."""
    solo = Solo(terms=[1, 1, 1], term=1)
    sent = solo.step(solo.heartbeat(term=1, commit=2, fall_quiet=True))
    assert len(only(HeartbeatResponse, sent)) == 1
    assert (solo.raft.is_quiet, solo.raft.commit) == (False, 2)


def test_a_follower_whose_log_is_not_known_to_match_does_not_quiesce() -> None:
    solo = Solo(terms=[1, 1], term=2)
    sent = solo.step(solo.heartbeat(term=2, commit=2, fall_quiet=True))
    assert (solo.raft.is_quiet, solo.raft.commit) == (False, 0)
    assert len(only(HeartbeatResponse, sent)) == 1


def test_a_stale_leader_cannot_quiesce_a_follower() -> None:
    solo = Solo(terms=[1, 1], term=2, commit=2, applied=2)
    solo.step(solo.heartbeat(term=1, commit=2, fall_quiet=True))
    assert not solo.raft.is_quiet


@pytest.mark.parametrize(
    "message",
    [
        Solo().heartbeat(term=1, commit=2),
        Solo().append(term=1, prev=(2, 1)),
        Solo().vote_request(THREE, term=2, last=(2, 1), pre_vote=True),
        Solo().vote_request(THREE, term=1),
    ],
)
def test_any_other_message_wakes_a_follower(message: Message) -> None:
    solo = quiet_follower()
    solo.step(message)
    assert not solo.raft.is_quiet
    assert solo.raft.leader == TWO


def test_a_repeated_last_heartbeat_leaves_a_follower_quiet() -> None:
    solo = quiet_follower()
    assert (
        only(HeartbeatResponse, solo.step(solo.heartbeat(term=1, commit=2, fall_quiet=True))) == []
    )
    assert solo.raft.is_quiet


def test_a_quiet_follower_rejects_pre_votes_however_long_it_was_quiet() -> None:
    solo = quiet_follower()
    solo.tick(1000)
    responses = only(VoteResponse, solo.step(solo.vote_request(THREE, term=2, pre_vote=True)))
    assert [each.granted for each in responses if each.to == THREE] == [False]


def test_a_follower_woken_by_leader_silence_grants_pre_votes_and_campaigns() -> None:
    config = quiet_follower().config
    solo = quiet_follower()
    solo.raft.wake(config.election_ticks_min)
    (response,) = only(
        VoteResponse,
        solo.step(solo.vote_request(THREE, term=2, last=(2, 1), pre_vote=True)),
    )
    assert response.granted
    other = quiet_follower()
    other.settle()
    other.raft.wake(config.election_ticks_max)
    assert len(only(VoteRequest, other.tick())) == 2


def test_reporting_a_short_silence_does_not_reset_the_election_timer() -> None:
    solo = Solo(term=1)
    solo.step(solo.heartbeat(term=1))
    for _ in range(solo.config.election_ticks_max):
        solo.raft.wake(1)
        solo.tick()
    assert solo.role() is Role.PRE_CANDIDATE


# Whole groups


def test_an_idle_group_quiesces_and_sends_nothing() -> None:
    for size in (1, 2, 3, 5):
        cluster = Cluster(size)
        cluster.elect(1)
        cluster.run_until(cluster.all_quiet, ticks_max=20)
        sent = cluster.sent
        cluster.run(300)
        assert cluster.sent == sent


def test_a_quiet_group_replicates_a_proposal_and_quiesces_again() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.run_until(cluster.all_quiet)
    index = cluster.propose(1, b"x")
    assert index is not None
    cluster.run_until(lambda: cluster.all_applied(index), ticks_max=5)
    cluster.run_until(cluster.all_quiet, ticks_max=10)


def test_a_follower_that_missed_the_last_heartbeat_wakes_the_leader_and_disturbs_nobody() -> None:
    cluster = Cluster(3)
    leader = cluster.elect(1)
    cluster.drop = lambda m: isinstance(m, HeartbeatRequest) and m.quiesce and m.to == THREE
    cluster.wake(1)
    cluster.run_until(lambda: leader.is_quiet)
    assert not cluster.raft(3).is_quiet
    cluster.drop = lambda m: False
    cluster.run_until(lambda: not leader.is_quiet)
    cluster.run_until(cluster.all_quiet, ticks_max=60)
    assert (leader.role, leader.term) == (Role.LEADER, 1)


def test_a_follower_that_cannot_reach_a_quiet_leader_does_not_unseat_it() -> None:
    cluster = Cluster(3)
    leader = cluster.elect(1)
    cluster.run_until(cluster.all_quiet)
    cluster.drop = lambda m: {m.sender, m.to} == {ME, THREE}
    cluster.wake(3)
    cluster.run(500)
    assert (leader.role, leader.term, cluster.raft(2).term) == (Role.LEADER, 1, 1)


def test_a_follower_that_a_pre_vote_wakes_also_wakes_its_leader() -> None:
    solo = quiet_follower()
    sent = solo.step(solo.vote_request(THREE, term=2, pre_vote=True))
    assert VoteResponse(ME, TWO, solo.raft.term, granted=False, pre_vote=True) in sent


def test_a_quiet_group_whose_leaders_node_is_gone_elects_another() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.run_until(cluster.all_quiet)
    cluster.crash(ME)
    cluster.run(100)
    assert not cluster.leaders
    for replica in (2, 3):
        cluster.wake(replica, silent_ticks=cluster.config.election_ticks_min)
    cluster.run_until(lambda: cluster.led_by(2, 3), ticks_max=60)


def test_a_group_with_a_replica_down_stays_awake() -> None:
    cluster = Cluster(3)
    leader = cluster.elect(1)
    cluster.crash(THREE)
    cluster.wake(1)
    cluster.run(100)
    assert not leader.is_quiet
    assert leader.role is Role.LEADER
    cluster.start(ReplicaId(3))
    cluster.run_until(cluster.all_quiet, ticks_max=40)


def test_status_reports_the_lag_of_each_follower() -> None:
    solo = idle_leader()
    solo.raft.propose(b"x")
    assert len(only(AppendRequest, solo.settle())) == 2
    solo.step(solo.accepts(2))
    (two, three) = solo.raft.status().peers
    assert (two.replica, two.match, two.lag, two.active, two.state) == (
        2,
        2,
        0,
        True,
        ProgressState.REPLICATE,
    )
    assert (three.match, three.lag) == (1, 1)
    assert Solo().raft.status().peers == ()
