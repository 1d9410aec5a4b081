"""Lease reads (dissertation 6.4.1): when a leader may serve them, and what voters promise it."""

import pytest

from kvstore.cluster.errors import InvariantViolation
from kvstore.cluster.ids import ReplicaId, Term
from kvstore.cluster.raft.config import RaftConfig
from kvstore.cluster.raft.lease import Lease, LeaseConfig, LeasePromise
from kvstore.cluster.raft.messages import HeartbeatRequest, TimeoutNow, VoteRequest, VoteResponse
from kvstore.cluster.raft.reads import TooManyReads
from kvstore.cluster.raft.ready import ReadState, Role
from tests.cluster.raft.harness import Cluster
from tests.cluster.raft.solo import (
    FOUR,
    ME,
    THREE,
    TICK_US,
    TWO,
    Solo,
    change,
    configuration,
    members,
    only,
    replicas,
)

CONFIG = RaftConfig(lease=LeaseConfig(tick_us=TICK_US, drift_ppm=100_000))
PROTECTION_US = 12 * TICK_US
LEASE_US = PROTECTION_US * 9 // 11


def leader(size: int = 3, *, learners: tuple[int, ...] = ()) -> Solo:
    """Returns a leader that has committed but has no lease. A pending entry keeps it awake."""
    group = members(range(1, size + 1), (), learners)
    solo = Solo(group=group, config=CONFIG)
    solo.lead(caught_up=(TWO, THREE))
    solo.raft.propose(b"under way")
    solo.settle()
    return solo


def next_heartbeat_check(solo: Solo) -> int:
    """Ticks until the next heartbeats are sent, and returns their read check."""
    (heartbeat, *_) = only(HeartbeatRequest, solo.tick(2))
    return heartbeat.check_number


def leased(size: int = 3, **kwargs: tuple[int, ...]) -> Solo:
    """Returns a leader whose lease has just started."""
    solo = leader(size, **kwargs)
    number = next_heartbeat_check(solo)
    for peer in (TWO, THREE):
        solo.step(solo.heartbeat_reply(peer, number))
    return solo


def reads_at_once(solo: Solo, context: int = 77) -> bool:
    """Submits a read and returns whether it is served without contacting any peer."""
    solo.raft.read_index(context, solo.now_us)
    since = len(solo.bundles)
    solo.settle()
    served = [read.context for bundle in solo.bundles[since:] for read in bundle.read_states]
    return context in served


# The leader's side


def test_the_lease_is_the_voters_promise_minus_the_maximum_clock_drift() -> None:
    config = LeaseConfig(tick_us=10_000, drift_ppm=200)
    assert config.protection_us(12) == 120_000
    assert config.lease_us(12) == 119_952
    slow, fast = 1 - 200e-6, 1 + 200e-6
    assert config.lease_us(12) / slow <= config.protection_us(12) / fast


@pytest.mark.parametrize(
    ("settings", "complaint"),
    [((0, 0), "tick_us"), ((1, -1), "drift_ppm"), ((1, 1_000_000), "drift_ppm")],
)
def test_invalid_lease_settings_are_refused(settings: tuple[int, int], complaint: str) -> None:
    with pytest.raises(ValueError, match=complaint):
        LeaseConfig(*settings)


def test_a_leader_with_a_lease_serves_a_read_at_once_at_the_commit_index() -> None:
    solo = leased()
    since = len(solo.bundles)
    solo.raft.read_index(1, solo.now_us)
    assert solo.settle() == []
    assert solo.bundles[since].read_states == (ReadState(1, solo.raft.commit),)


def test_a_lease_begins_when_its_heartbeats_were_handed_out() -> None:
    """Not when the responses arrived: a voter's promise may have started right after the send."""
    solo = leader()
    number = next_heartbeat_check(solo)
    begun = solo.now_us
    solo.now_us = begun + LEASE_US - 1
    solo.step(solo.heartbeat_reply(TWO, number))
    assert reads_at_once(solo)
    solo.now_us = begun + LEASE_US
    assert not reads_at_once(solo)


def test_a_lease_needs_responses_of_a_majority_to_the_same_check() -> None:
    solo = leader(5)
    number = next_heartbeat_check(solo)
    solo.step(solo.heartbeat_reply(TWO, number))
    assert not reads_at_once(solo)
    solo.step(solo.heartbeat_reply(TWO, number))
    solo.step(solo.heartbeat_reply(THREE, number - 1))
    assert not reads_at_once(solo)
    solo.step(solo.heartbeat_reply(THREE, number))
    assert reads_at_once(solo)


def test_a_late_response_renews_the_lease_only_from_the_start_of_its_check() -> None:
    solo = leader()
    first = next_heartbeat_check(solo)
    begun = solo.now_us
    next_heartbeat_check(solo)
    solo.now_us = begun + LEASE_US - 1
    solo.step(solo.heartbeat_reply(TWO, first))
    assert reads_at_once(solo)
    solo.now_us += 1
    assert not reads_at_once(solo)


def test_responses_without_a_check_do_not_renew_the_lease() -> None:
    solo = leader()
    next_heartbeat_check(solo)
    solo.step(
        solo.heartbeat_reply(TWO),
        solo.heartbeat_reply(THREE),
        solo.accepts(2),
        solo.accepts(2, THREE),
    )
    assert not reads_at_once(solo)


def test_every_heartbeat_renews_the_lease() -> None:
    solo = leased()
    for _ in range(20):
        solo.step(solo.heartbeat_reply(TWO, next_heartbeat_check(solo)))
        assert reads_at_once(solo)


def test_a_read_without_a_lease_is_confirmed_by_a_check() -> None:
    solo = leader()
    since = len(solo.bundles)
    solo.raft.read_index(1, solo.now_us)
    (heartbeat, *_) = only(HeartbeatRequest, solo.settle())
    solo.step(solo.heartbeat_reply(TWO, heartbeat.check_number))
    states = [read for bundle in solo.bundles[since:] for read in bundle.read_states]
    assert states == [ReadState(1, solo.raft.commit)]
    assert reads_at_once(solo), "and its check renews the lease"


def test_there_is_no_lease_after_a_pause() -> None:
    """No tick passed, but time did: somebody else may have been elected meanwhile."""
    solo = leased()
    solo.now_us += LEASE_US
    assert solo.role() is Role.LEADER
    assert not reads_at_once(solo)


def test_there_is_no_lease_before_the_first_commit_of_the_term() -> None:
    """Only then does a leader know what its predecessors committed."""
    solo = Solo(terms=[1, 1], commit=1, applied=1, config=CONFIG)
    solo.lead()
    solo.step(solo.heartbeat_reply(TWO, next_heartbeat_check(solo)))
    assert not reads_at_once(solo)
    solo.step(solo.accepts(3))
    assert reads_at_once(solo)


def test_there_is_no_lease_during_a_leadership_transfer() -> None:
    solo = leased()
    solo.raft.transfer_leadership(THREE)  # THREE lacks an entry: no TimeoutNow is sent yet
    assert not reads_at_once(solo)
    number = next_heartbeat_check(solo)
    solo.step(solo.heartbeat_reply(TWO, number))
    assert not reads_at_once(solo)


def test_the_lease_returns_if_a_transfer_is_aborted_before_timeout_now_is_sent() -> None:
    solo = leased()
    solo.raft.transfer_leadership(THREE)
    while solo.raft.status().transfer_to is not None:
        solo.step(solo.heartbeat_reply(TWO, next_heartbeat_check(solo)))
    solo.step(solo.heartbeat_reply(TWO, next_heartbeat_check(solo)))
    assert reads_at_once(solo)


def test_there_is_no_lease_for_the_rest_of_the_term_after_timeout_now() -> None:
    """TimeoutNow may arrive long after the transfer was aborted, and voters ignore their lease
    promise in the campaign that it starts."""
    solo = leased()
    solo.raft.transfer_leadership(TWO)
    solo.settle()
    assert only(TimeoutNow, solo.step(solo.accepts(2)))
    while solo.raft.status().transfer_to is not None:
        solo.step(solo.heartbeat_reply(THREE, next_heartbeat_check(solo)))
    for _ in range(3):
        solo.step(
            solo.heartbeat_reply(TWO, next_heartbeat_check(solo)),
            solo.heartbeat_reply(THREE, solo.raft.commit),
        )
        assert not reads_at_once(solo)


def test_there_is_no_lease_while_quiet() -> None:
    solo = leased()
    solo.step(solo.accepts(2), solo.accepts(2, THREE))
    solo.tick(2)
    assert solo.raft.is_quiet
    assert not reads_at_once(solo)


def test_lease_reads_keep_a_group_from_quiescing() -> None:
    solo = leased()
    solo.step(solo.accepts(2), solo.accepts(2, THREE))
    for _ in range(5):
        assert reads_at_once(solo)
        solo.step(
            solo.heartbeat_reply(TWO, next_heartbeat_check(solo)), solo.heartbeat_reply(THREE)
        )
        assert not solo.raft.is_quiet
    solo.tick(2)
    assert solo.raft.status().is_quiet


def test_a_change_of_the_configuration_ends_the_lease() -> None:
    """The new voters have promised nothing yet."""
    solo = leased(learners=(4,))
    number = next_heartbeat_check(solo)
    solo.step(solo.accepts(2), solo.accepts(1, FOUR))
    solo.raft.propose_membership(change((1, 2, 4), ()))
    solo.step(solo.heartbeat_reply(TWO, number), solo.heartbeat_reply(FOUR, number))
    assert not reads_at_once(solo)
    number = next_heartbeat_check(solo)
    solo.step(solo.heartbeat_reply(TWO, number))
    assert reads_at_once(solo), "replicas 1 and 2 are a majority of the old and the new voters"
    solo.step(solo.heartbeat_reply(FOUR, number))
    assert reads_at_once(solo)


def test_a_leader_that_steps_down_has_no_lease_when_it_leads_again() -> None:
    solo = leased()
    solo.step(solo.heartbeat(term=2, sender=THREE))
    solo.tick(40)
    solo.tick_until(Role.PRE_CANDIDATE)
    solo.step(solo.grant(TWO, pre_vote=True))
    solo.step(solo.grant(TWO))
    solo.step(solo.accepts(solo.raft.last_index))
    assert solo.role() is Role.LEADER
    assert not reads_at_once(solo)


def test_there_is_no_lease_if_the_host_passes_no_time() -> None:
    solo = leader()
    solo.raft.wake()
    solo.raft.tick(solo.now_us)
    solo.raft.tick(solo.now_us)
    bundle = solo.raft.ready()
    assert {m.check_number for m in only(HeartbeatRequest, bundle.messages)} == {0}
    solo = leased()
    solo.raft.read_index(1)
    assert solo.take().read_states == ()


def test_without_leases_no_read_is_served_at_once() -> None:
    solo = Solo()
    solo.lead(caught_up=(TWO, THREE))
    solo.raft.propose(b"x")
    solo.settle()
    assert {m.check_number for m in only(HeartbeatRequest, solo.tick(2))} == {0}
    assert not reads_at_once(solo)


def test_lease_reads_count_against_the_limit_on_waiting_reads() -> None:
    solo = Solo(config=RaftConfig(lease=CONFIG.lease, reads_waiting_max=2))
    solo.lead(caught_up=(TWO, THREE))
    solo.raft.propose(b"x")
    solo.settle()
    solo.step(solo.heartbeat_reply(TWO, next_heartbeat_check(solo)))
    solo.raft.read_index(1, solo.now_us)
    solo.raft.read_index(2, solo.now_us)
    with pytest.raises(TooManyReads):
        solo.raft.read_index(3, solo.now_us)


def test_the_number_of_unconfirmed_lease_checks_is_bounded() -> None:
    lease = Lease(5000)
    for number in range(1, 1001):
        lease.begin_check(number, number)
    lease.confirm(1000)
    assert lease.is_valid(64 + 4999)
    assert not lease.is_valid(64 + 5000)


def test_a_clock_that_goes_backwards_is_an_invariant_violation() -> None:
    lease = Lease(100)
    lease.begin_check(1, 50)
    with pytest.raises(InvariantViolation, match="the clock went back from 50 to 49"):
        lease.is_valid(49)
    protection = LeasePromise(100, may_have_promised=False)
    protection.tick(50)
    with pytest.raises(InvariantViolation, match="the clock went back from 50 to 49"):
        protection.tick(49)


def test_leases_need_the_time_of_each_tick() -> None:
    with pytest.raises(ValueError, match="the time of each tick"):
        Solo(config=CONFIG).raft.tick()


# The voter's side


def follower(term: int = 4) -> Solo:
    """Returns a follower that has just responded to a heartbeat of its leader, TWO."""
    solo = Solo(term=term, config=CONFIG)
    solo.tick(20)  # any lease promise from before the start expires
    solo.step(solo.heartbeat(term=term))
    return solo


def grants_vote(solo: Solo, term: int, *, pre_vote: bool, handover: bool = False) -> bool:
    """Requests a vote or pre-vote for THREE and returns whether `solo` grants it."""
    request = solo.vote_request(THREE, term=term, last=(9, 9), pre_vote=pre_vote, handover=handover)
    responses = only(VoteResponse, solo.step(request))
    return any(response.granted for response in responses)


@pytest.mark.parametrize("pre_vote", [True, False])
def test_a_lease_promise_survives_a_term_change(pre_vote: bool) -> None:
    """A late response from a failed campaign raises the term, so the voter forgets its leader."""
    solo = follower()
    solo.step(VoteResponse(THREE, ME, Term(5), False))
    assert (solo.raft.term, solo.raft.leader) == (5, None)
    for term in (5, 6):
        assert not grants_vote(solo, term, pre_vote=pre_vote)
    assert solo.raft.vote is None


def test_a_lease_promise_expires_by_the_clock() -> None:
    solo = follower()
    solo.step(VoteResponse(THREE, ME, Term(5), False))
    begun = solo.now_us + 1  # counted from the next tick
    solo.raft.tick(begun)
    solo.raft.tick(begun + PROTECTION_US - 1)
    assert not grants_vote(solo, 5, pre_vote=False)
    solo.raft.tick(begun + PROTECTION_US)
    assert grants_vote(solo, 5, pre_vote=False)


def test_a_burst_of_ticks_does_not_expire_a_lease_promise() -> None:
    solo = follower()
    for _ in range(100):
        solo.raft.tick(solo.now_us + 1)
    assert solo.raft.role is Role.FOLLOWER
    assert only(VoteRequest, solo.settle()) == []
    assert not grants_vote(solo, 5, pre_vote=True)


def test_an_expedited_election_waits_until_the_lease_promise_expires() -> None:
    solo = follower()
    solo.raft.wake(CONFIG.election_ticks_max)
    assert only(VoteRequest, solo.tick(12)) == []
    assert len(only(VoteRequest, solo.tick(1))) == 2


@pytest.mark.parametrize("handover", [True, False])
def test_only_a_leadership_transfer_overrides_a_lease_promise(handover: bool) -> None:
    solo = follower()
    assert grants_vote(solo, 5, pre_vote=False, handover=handover) is handover


def test_a_lease_promise_does_not_block_a_vote_for_the_leader_itself() -> None:
    solo = follower()
    solo.step(solo.vote_request(TWO, term=5, last=(9, 9)))
    assert solo.raft.vote == TWO


def test_timeout_now_starts_a_campaign_despite_a_lease_promise() -> None:
    solo = follower()
    sent = solo.step(TimeoutNow(TWO, ME, Term(4)))
    assert len(only(VoteRequest, sent)) == 2


@pytest.mark.parametrize("pre_vote", [True, False])
def test_a_restarted_replica_grants_no_vote_for_one_promise_period(pre_vote: bool) -> None:
    """Before the restart, it may have given a promise that a leader relies on (6.4.1)."""
    solo = Solo(terms=[1], term=4, config=CONFIG)
    assert not grants_vote(solo, 5, pre_vote=pre_vote)
    solo.raft.tick(1)
    solo.raft.tick(PROTECTION_US)
    assert not grants_vote(solo, 5, pre_vote=pre_vote)
    assert only(VoteRequest, solo.settle()) == []
    solo.raft.tick(PROTECTION_US + 1)
    assert grants_vote(solo, 5, pre_vote=pre_vote)


def test_a_restarted_replica_does_not_campaign_for_one_promise_period_even_if_woken() -> None:
    solo = Solo(terms=[1], term=4, config=CONFIG)
    solo.raft.wake(CONFIG.election_ticks_max)
    assert only(VoteRequest, solo.tick(12)) == []
    assert len(only(VoteRequest, solo.tick(1))) == 2


def test_a_restarted_single_voter_also_waits_for_one_promise_period() -> None:
    """An uncommitted change may have made it the only voter after it gave a lease promise."""
    solo = Solo(terms=[1], term=4, group=configuration(1), config=CONFIG)
    solo.tick(12)
    assert solo.role() is Role.FOLLOWER
    solo.tick(1)
    assert solo.role() is Role.LEADER


def test_a_new_replica_does_not_wait_for_a_promise_period() -> None:
    solo = Solo(config=CONFIG)
    assert grants_vote(solo, 1, pre_vote=False)
    solo = Solo(group=configuration(1), config=CONFIG)
    solo.tick()
    assert solo.raft.role is Role.LEADER


# Whole groups


def test_a_leader_that_was_paused_and_replaced_serves_no_stale_read() -> None:
    cluster = Cluster(3, config=CONFIG)
    cluster.elect(1)
    cluster.propose(1, b"x")
    cluster.run(1)
    cluster.propose(1, b"y")
    cluster.read(1)
    assert cluster.checker.reads_by_lease == 1
    cluster.pause(ME, 100)
    cluster.run_until(lambda: cluster.led_by(2, 3))
    cluster.propose(cluster.leader_id(), b"z")
    cluster.run(100)
    assert cluster.checker.reads_by_lease == 1


def test_a_leader_that_is_cut_off_loses_its_lease_before_another_can_be_elected() -> None:
    for seed in range(20):
        cluster = Cluster(3, seed=seed, config=CONFIG)
        cluster.elect(1)
        cluster.propose(1, b"x")
        cluster.run(1)
        cluster.cut(1)
        cluster.propose(1, b"y")
        for _ in range(100):
            cluster.read(1)
            cluster.run(1)
            if cluster.led_by(2, 3):
                break
        assert cluster.checker.reads_by_lease > 5
        cluster.propose(cluster.leader_id(), b"y")
        for _ in range(3):
            cluster.run(1)
            cluster.read(1)


def test_two_of_three_restart_and_elect_nobody_while_the_third_has_a_lease() -> None:
    cluster = Cluster(3, config=CONFIG)
    cluster.elect(1)
    cluster.propose(1, b"x")
    cluster.run(1)
    cluster.read(1)
    assert cluster.checker.reads_by_lease == 1
    cluster.cut(1)
    for replica in (2, 3):
        cluster.crash(ReplicaId(replica))
        cluster.start(ReplicaId(replica))
        cluster.wake(replica, silent_ticks=100)
    for _ in range(12):
        cluster.run(1)
        assert not cluster.led_by(2, 3)
        cluster.read(1)
    cluster.run_until(lambda: cluster.led_by(2, 3))
    assert replicas((1, 2, 3)) == cluster.leader.configuration.voters


@pytest.mark.parametrize("protection_us", [0, 119_999])
def test_voters_whose_promise_is_too_short_give_no_lease(protection_us: int) -> None:
    solo = leader(3)
    number = next_heartbeat_check(solo)
    for peer in (TWO, THREE):
        response = solo.heartbeat_reply(peer, number)
        response.protection_us = protection_us
        solo.step(response)
    assert not reads_at_once(solo)
