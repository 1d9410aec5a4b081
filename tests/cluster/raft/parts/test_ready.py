"""The contract of Ready: what a bundle holds, when it may be sent, and what completions mean."""

from random import Random

import pytest

from kvstore.cluster.errors import InvariantViolation
from kvstore.cluster.ids import Index, ReplicaId, Term
from kvstore.cluster.raft.config import RaftConfig
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.core import Raft
from kvstore.cluster.raft.messages import (
    AppendRequest,
    AppendResponse,
    EntryKind,
    HeartbeatResponse,
    VoteRequest,
    VoteResponse,
)
from kvstore.cluster.raft.ready import HardState, Role
from tests.cluster.raft.memory_log import MemoryLogStorage
from tests.cluster.raft.solo import (
    ME,
    THREE,
    TWO,
    Solo,
    indexes,
    log_of,
    must_persist,
    only,
    terms_of,
)


def test_a_new_replica_has_nothing_to_do() -> None:
    solo = Solo()
    assert not solo.raft.has_ready
    bundle = solo.take()
    assert (bundle.number, must_persist(bundle), bundle.must_sync) == (1, False, False)
    assert (bundle.messages, bundle.messages_after_persist, bundle.committed) == ((), (), ())


def test_bundle_numbers_increase_by_one() -> None:
    solo = Solo()
    assert [solo.take().number for _ in range(3)] == [1, 2, 3]


def test_a_restart_resumes_from_the_persisted_state() -> None:
    solo = Solo(terms=[1, 1, 2], term=3, vote=2, commit=2, applied=1)
    raft = solo.raft
    assert (raft.term, raft.vote, raft.role, raft.leader) == (3, 2, Role.FOLLOWER, None)
    assert (raft.commit, raft.applied, raft.last_index, raft.persisted) == (2, 1, 3, 3)
    bundle = solo.take()
    assert indexes(bundle.committed) == [2]
    assert bundle.hard_state is None


def test_a_log_from_a_later_term_than_the_hard_state_is_refused() -> None:
    with pytest.raises(InvariantViolation, match="the log ends in term 4, but the term is 3"):
        Solo(terms=[1, 4], term=3)


def test_entries_are_handed_out_once_and_several_bundles_may_be_in_flight() -> None:
    solo = Solo(terms=[1])
    solo.lead(caught_up=(TWO,))
    first_index = solo.raft.propose(b"a")
    one = solo.take()
    solo.raft.propose(b"b")
    two = solo.take()
    assert [e.data for e in (*one.entries, *two.entries)] == [b"a", b"b"]
    assert one.must_sync
    assert two.must_sync
    assert indexes(two.entries) == [first_index + 1]
    solo.raft.on_persisted(two.number)
    assert solo.raft.persisted == first_index + 1


@pytest.mark.parametrize("number", [1, 2, 4])
def test_completing_an_unknown_or_already_persisted_bundle_is_an_invariant_violation(
    number: int,
) -> None:
    solo = Solo()
    for _ in range(3):
        solo.take()
    solo.raft.on_persisted(2)
    with pytest.raises(InvariantViolation, match=f"bundle {number} persisted after 2"):
        solo.raft.on_persisted(number)


def test_term_and_vote_are_persisted_in_one_step() -> None:
    solo = Solo(term=1)
    solo.raft.step(solo.vote_request(term=7))
    bundle = solo.take()
    assert bundle.hard_state == HardState(Term(7), TWO, Index(0))
    assert bundle.must_sync
    assert not solo.raft.has_ready


def test_a_vote_is_sent_only_after_it_is_persisted() -> None:
    solo = Solo()
    solo.raft.step(solo.vote_request(term=1))
    bundle = solo.take()
    assert bundle.messages == ()
    assert bundle.messages_after_persist == (VoteResponse(ME, TWO, Term(1), True),)


def test_a_candidate_asks_for_votes_only_after_its_own_is_persisted() -> None:
    solo = Solo()
    solo.tick_until(Role.PRE_CANDIDATE)
    solo.raft.step(solo.grant(TWO, pre_vote=True))
    bundle = solo.take()
    assert bundle.hard_state == HardState(Term(1), ME, Index(0))
    assert bundle.messages == ()
    assert [m.to for m in only(VoteRequest, bundle.messages_after_persist)] == [TWO, THREE]


def test_a_pre_vote_request_is_sent_without_persisting() -> None:
    solo = Solo()
    while not solo.raft.has_ready:
        solo.raft.tick()
    bundle = solo.take()
    assert bundle.messages_after_persist == ()
    assert [m.pre_vote for m in only(VoteRequest, bundle.messages)] == [True, True]
    assert not must_persist(bundle)


def test_a_vote_rejection_is_sent_at_once_if_its_term_is_persisted() -> None:
    solo = Solo(terms=[1], term=5, vote=3)
    solo.raft.step(solo.vote_request(term=5, last=(9, 4)))
    assert solo.take().messages == (VoteResponse(ME, TWO, Term(5), False),)


def test_no_message_carries_a_term_before_it_is_persisted() -> None:
    solo = Solo(terms=[3], term=3)
    solo.raft.step(solo.heartbeat(term=4))
    one = solo.take()
    assert one.messages == ()
    assert len(only(HeartbeatResponse, one.messages_after_persist)) == 1
    solo.raft.step(solo.heartbeat(term=4))
    two = solo.take()
    assert two.messages == ()
    assert not must_persist(two)
    solo.raft.on_persisted(one.number)
    solo.raft.step(solo.heartbeat(term=4))
    assert len(only(HeartbeatResponse, solo.take().messages)) == 1


def test_an_acknowledgement_is_sent_only_after_its_entries_are_persisted() -> None:
    solo = Solo(term=1)
    solo.step(solo.heartbeat(term=1))
    solo.raft.step(solo.append(term=1, terms=[1, 1]))
    one = solo.take()
    assert one.messages == ()
    assert one.messages_after_persist == (AppendResponse(ME, TWO, Term(1), True, Index(2)),)
    solo.raft.step(solo.append(term=1, terms=[1, 1]))  # repeated before the disk is done
    two = solo.take()
    assert two.messages == ()
    assert two.messages_after_persist == one.messages_after_persist
    solo.raft.on_persisted(two.number)
    solo.raft.step(solo.append(term=1, terms=[1, 1]))
    assert solo.take().messages == one.messages_after_persist


def test_acknowledgements_that_wait_for_the_same_disk_write_are_coalesced() -> None:
    solo = Solo(term=1)
    solo.step(solo.heartbeat(term=1))
    solo.raft.step(solo.append(term=1, terms=[1, 1]))
    solo.raft.step(solo.append(term=1, prev=(2, 1), terms=[1]))
    solo.raft.step(solo.append(term=1, terms=[1, 1]))
    assert [m.index for m in only(AppendResponse, solo.take().messages_after_persist)] == [3]


def test_coalescing_acknowledgements_keeps_other_pending_responses() -> None:
    solo = Solo()
    solo.raft.step(solo.heartbeat(term=1))
    solo.raft.step(solo.append(term=1, terms=[1]))
    assert [type(m) for m in solo.take().messages_after_persist] == [
        HeartbeatResponse,
        AppendResponse,
    ]


def test_the_leader_sends_entries_before_it_has_persisted_them() -> None:
    solo = Solo()
    solo.lead(caught_up=(TWO, THREE))
    solo.raft.propose(b"x")
    bundle = solo.take()
    assert [len(m.entries) for m in only(AppendRequest, bundle.messages)] == [1, 1]
    assert bundle.messages_after_persist == ()


def test_committed_entries_are_handed_out_only_once_persisted_here() -> None:
    """The other two have committed the entry, but this follower may not apply it yet."""
    solo = Solo()
    solo.raft.step(solo.append(term=1, terms=[1], commit=1))
    bundle = solo.take()
    assert solo.raft.commit == 1
    assert bundle.committed == solo.take().committed == ()
    solo.raft.on_persisted(bundle.number)
    assert indexes(solo.take().committed) == [1]


def test_a_leader_commits_only_once_its_own_disk_has_the_entry() -> None:
    solo = Solo()
    solo.lead(caught_up=(TWO, THREE))
    index = solo.raft.propose(b"x")
    bundle = solo.take()
    solo.raft.step(solo.accepts(index, TWO))
    solo.raft.step(solo.accepts(index, THREE))
    assert solo.raft.commit == index - 1
    assert solo.take().committed == ()
    solo.raft.on_persisted(bundle.number)
    assert indexes(solo.take().committed) == [index]


def test_the_leader_counts_itself_only_once_persisted() -> None:
    solo = Solo()
    solo.lead(caught_up=(TWO, THREE))
    index = solo.raft.propose(b"x")
    bundle = solo.take()
    solo.raft.step(solo.accepts(index, TWO))
    assert solo.raft.commit == index - 1
    solo.raft.on_persisted(bundle.number)
    assert solo.raft.commit == index


def test_a_follower_does_not_apply_entries_after_a_stale_disk_completion() -> None:
    """Async append ABA, through the whole core."""
    solo = Solo(term=1)
    solo.step(solo.heartbeat(term=1))
    solo.raft.step(solo.append(term=1, terms=[1, 1, 1]))
    old = solo.take()
    solo.raft.step(solo.append(term=2, terms=[2, 2, 2], commit=3, sender=THREE))
    new = solo.take()
    assert solo.raft.commit == 3
    solo.raft.on_persisted(old.number)
    assert solo.raft.persisted == 0
    assert solo.take().committed == ()
    solo.raft.on_persisted(new.number)
    assert terms_of(solo.take().committed) == [2, 2, 2]


def test_a_commit_index_alone_need_not_be_synced() -> None:
    solo = Solo(terms=[1, 1])
    solo.step(solo.heartbeat(term=1))
    solo.raft.step(solo.heartbeat(term=1, commit=2))
    bundle = solo.take()
    assert bundle.hard_state == HardState(Term(1), None, Index(2))
    assert not bundle.must_sync
    assert must_persist(bundle)


def test_committed_entries_need_no_bundle() -> None:
    solo = Solo()
    solo.lead(caught_up=[TWO])
    index = solo.raft.propose(b"data")
    assert solo.raft.needs_bundle
    solo.settle()
    solo.raft.step(solo.accepts(index))
    assert (solo.raft.has_ready, solo.raft.needs_bundle) == (True, False)
    assert (solo.raft.take_committed(with_committed=False), solo.raft.has_ready) == ((), True)
    assert [each.data for each in solo.raft.take_committed()] == [b"data"]
    assert not solo.raft.has_ready


def test_an_unchanged_hard_state_is_not_handed_out_again() -> None:
    solo = Solo()
    solo.lead(caught_up=(TWO,))
    solo.raft.propose(b"x")
    assert solo.take().hard_state is None


def test_a_leader_change_alone_produces_a_bundle() -> None:
    solo = Solo(terms=[1], term=1)
    solo.raft.step(solo.heartbeat(term=1))
    bundle = solo.take()
    assert (bundle.role, bundle.term, bundle.leader) == (Role.FOLLOWER, 1, TWO)
    assert not solo.raft.has_ready


@pytest.mark.parametrize(("to", "sender"), [(9, TWO), (1, ME)])
def test_a_misaddressed_or_self_sent_message_is_dropped(to: int, sender: ReplicaId) -> None:
    solo = Solo()
    request = VoteRequest(sender, ReplicaId(to), Term(5), Index(0), Term(0))
    solo.raft.step(request)
    assert (solo.raft.term, solo.raft.has_ready) == (0, False)


def test_reading_status_and_has_ready_has_no_side_effects() -> None:
    solo = Solo()
    solo.lead()
    solo.raft.propose(b"x")
    assert solo.raft.has_ready
    assert solo.raft.status() == solo.raft.status()
    assert solo.raft.has_ready


def test_a_single_voter_commits_alone_but_only_after_persisting() -> None:
    solo = Solo(1)
    solo.raft.tick()
    vote = solo.take()
    assert vote.hard_state == HardState(Term(1), ME, Index(0))
    assert vote.role is Role.CANDIDATE
    solo.raft.on_persisted(vote.number)
    one = solo.take()
    assert one.role is Role.LEADER
    assert solo.raft.commit == 0
    solo.raft.on_persisted(one.number)
    assert solo.raft.commit == 1
    solo.raft.propose(b"x")
    two = solo.take()
    assert [e.data for e in two.committed] == [b""]
    solo.raft.on_persisted(two.number)
    assert [e.data for e in solo.take().committed] == [b"x"]


def test_a_leaders_first_entry_is_empty_and_of_its_term() -> None:
    solo = Solo(terms=[1, 1])
    solo.lead()
    first = solo.storage.entries(Index(3), Index(4), 100)[0]
    assert (first.term, first.kind, first.data) == (2, EntryKind.NORMAL, b"")


def test_election_timeouts_come_from_the_injected_random_generator() -> None:
    def ticks_to_campaign(seed: int) -> int:
        raft = Raft(
            replica=ME,
            config=RaftConfig(),
            configuration=Configuration(frozenset({ME, TWO})),
            hard_state=HardState(),
            storage=MemoryLogStorage(),
            applied=Index(0),
            random=Random(seed),
        )
        ticks = 0
        while not raft.has_ready:
            raft.tick()
            ticks += 1
        return ticks

    times = [ticks_to_campaign(seed) for seed in range(200)]
    assert times == [ticks_to_campaign(seed) for seed in range(200)]
    assert set(times) == set(range(12, 25))


def test_a_follower_accepts_the_suffix_of_an_append_that_starts_in_its_compacted_log() -> None:
    solo = Solo(terms=[1, 1, 1, 1], commit=3, applied=3, compacted=3)
    sent = solo.step(solo.append(term=1, prev=(1, 1), terms=[1, 1, 1, 1]))
    assert [m.index for m in only(AppendResponse, sent)] == [5]
    assert solo.raft.last_index == 5
    sent = solo.step(solo.append(term=1, prev=(0, 0), terms=[1]))
    assert [m.index for m in only(AppendResponse, sent)] == [1]
    assert solo.raft.last_index == 5
    assert log_of([1, 1], 4) == tuple(solo.storage.entries(Index(4), Index(6), 100))
