"""Failure detection counts ticks, and reports each newly silent peer once."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.membership import UNKNOWN_SILENCE_TICKS, PeerContacts

ME = ReplicaId(1)
A, B, C = ReplicaId(2), ReplicaId(3), ReplicaId(4)


def ticked(contacts: PeerContacts, ticks: int) -> list[list[ReplicaId]]:
    return [contacts.tick() for _ in range(ticks)]


def test_a_peer_without_any_contact_counts_as_silent_since_the_start() -> None:
    contacts = PeerContacts(ME, [A], suspect_after_ticks=3)
    assert contacts.silent_ticks(A) == 0
    assert ticked(contacts, 5) == [[], [], [A], [], []]
    assert contacts.silent_ticks(A) == 5
    assert contacts.suspects() == [A]


def test_a_peer_with_regular_contact_is_not_suspected() -> None:
    contacts = PeerContacts(ME, [A], suspect_after_ticks=3)
    for _ in range(10):
        assert ticked(contacts, 2) == [[], []]
        contacts.record_contact(A)
        assert contacts.silent_ticks(A) == 0
    assert contacts.suspects() == []


def test_a_suspect_is_reported_again_only_after_new_contact() -> None:
    contacts = PeerContacts(ME, [A], suspect_after_ticks=2)
    assert ticked(contacts, 6) == [[], [A], [], [], [], []]
    contacts.record_contact(A)
    assert contacts.suspects() == []
    assert ticked(contacts, 4) == [[], [A], [], []]


def test_peers_that_fall_silent_together_are_reported_together_in_order() -> None:
    contacts = PeerContacts(ME, [C, A, B], suspect_after_ticks=2)
    contacts.tick()
    contacts.record_contact(B)
    assert contacts.tick() == [A, C]
    assert contacts.tick() == [B]


def test_suspects_can_be_queried_with_another_limit() -> None:
    contacts = PeerContacts(ME, [A, B], suspect_after_ticks=10)
    ticked(contacts, 3)
    contacts.record_contact(B)
    ticked(contacts, 2)
    assert contacts.suspects(limit_ticks=5) == [A]
    assert contacts.suspects(limit_ticks=2) == [A, B]
    assert contacts.suspects() == []


def test_count_reachable_counts_this_node_and_peers_with_recent_contact() -> None:
    contacts = PeerContacts(ME, [A, B], suspect_after_ticks=10)
    assert contacts.count_reachable([ME, A, B], within_ticks=5) == 1
    contacts.record_contact(A)
    assert contacts.count_reachable([ME, A, B], within_ticks=5) == 2
    ticked(contacts, 4)
    assert contacts.count_reachable([ME, A, B], within_ticks=5) == 2
    contacts.tick()
    assert contacts.count_reachable([ME, A, B], within_ticks=5) == 1
    assert contacts.count_reachable([A, B], within_ticks=5) == 0
    assert contacts.count_reachable([ME, A], within_ticks=6) == 2


def test_only_tracked_peers_are_known() -> None:
    contacts = PeerContacts(ME, [A, ME], suspect_after_ticks=1)
    assert list(contacts.peers) == [A]
    contacts.record_contact(B)
    assert contacts.count_reachable([A, B], within_ticks=9) == 0
    assert contacts.tick() == [A]
    for untracked in (B, ME):
        assert contacts.silent_ticks(untracked) == UNKNOWN_SILENCE_TICKS


def test_set_tracked_keeps_the_state_of_peers_that_remain() -> None:
    contacts = PeerContacts(ME, [A, B], suspect_after_ticks=3)
    contacts.record_contact(A)
    contacts.record_contact(B)
    ticked(contacts, 2)
    contacts.set_tracked([C, A])
    assert list(contacts.peers) == [A, C]
    assert contacts.silent_ticks(A) == 2
    assert contacts.silent_ticks(C) == 0
    assert contacts.count_reachable([A, B, C], within_ticks=9) == 1
    assert ticked(contacts, 3) == [[A], [], [C]]


def test_a_limit_below_one_tick_is_refused() -> None:
    with pytest.raises(ValueError, match="suspect_after_ticks is 0"):
        PeerContacts(ME, [A], suspect_after_ticks=0)


@given(st.lists(st.sampled_from([None, A, B, C]), max_size=60), st.integers(1, 5))
def test_the_failure_detector_agrees_with_a_naive_model(
    happened: list[ReplicaId | None], limit: int
) -> None:
    """In the list of events, None is a tick, and a peer is a contact with that peer."""
    contacts = PeerContacts(ME, [A, B, C], suspect_after_ticks=limit)
    silence = {A: 0, B: 0, C: 0}
    met: set[ReplicaId] = set()
    suspected: set[ReplicaId] = set()
    for peer in happened:
        if peer is None:
            silence = {peer: ticks + 1 for peer, ticks in silence.items()}
            now = {peer for peer, ticks in silence.items() if ticks >= limit}
            assert contacts.tick() == sorted(now - suspected)
            suspected = now
        else:
            contacts.record_contact(peer)
            silence[peer] = 0
            met.add(peer)
            suspected.discard(peer)
        assert contacts.suspects() == sorted(suspected)
        assert {peer: contacts.silent_ticks(peer) for peer in silence} == silence
        near = sum(peer in met and ticks < limit for peer, ticks in silence.items())
        assert contacts.count_reachable([A, B, C, ME], within_ticks=limit) == near + 1


def test_a_report_of_being_unfit_holds_until_it_expires_or_is_replaced() -> None:
    contacts = PeerContacts(ME, [A, B], suspect_after_ticks=3)
    assert contacts.is_fit_to_lead(A)
    assert contacts.accepts_entries(A)
    contacts.record_unfit(A, accepts_entries=False, for_ticks=5)
    for _ in range(5):
        assert not contacts.is_fit_to_lead(A)
        assert not contacts.accepts_entries(A)
        assert contacts.is_fit_to_lead(B)
        contacts.tick()
    assert contacts.is_fit_to_lead(A)
    assert contacts.accepts_entries(A)
    contacts.record_unfit(A, accepts_entries=False, for_ticks=5)
    contacts.record_unfit(A, accepts_entries=True, for_ticks=5)
    assert not contacts.is_fit_to_lead(A)
    assert contacts.accepts_entries(A)
