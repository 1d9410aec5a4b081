"""Which peers a leader asks to confirm its leadership."""

from __future__ import annotations

import pytest

from kvstore.cluster.ids import MemberId, ReplicaId
from kvstore.cluster.membership import PeerContacts
from kvstore.cluster.raft.configuration import Configuration
from kvstore.codec.peer.host_messages import LeadershipRequest, LeadershipResponse
from kvstore.replica.reads.fastest_peers import FastestPeers
from kvstore.replica.requests import Status
from tests.replica.world import Wire, World

ME, ALL_EVERY = ReplicaId(2), 64


class Asking:
    """Node 2, which sends leadership checks to its peers in a group with the given voters."""

    def __init__(self, *voters: int, outgoing: tuple[int, ...] = (), learner: int = 0) -> None:
        electors = frozenset(MemberId(each) for each in voters)
        learners = frozenset({MemberId(learner)}) if learner else frozenset()
        self.configuration = Configuration(
            electors, frozenset(MemberId(each) for each in outgoing), learners
        )
        self.peers = [
            MemberId(each) for each in (*voters, *outgoing, learner) if each not in {0, ME}
        ]
        self.contacts = PeerContacts(ME, map(ReplicaId, self.peers), suspect_after_ticks=3)
        for peer in self.peers:
            self.contacts.record_contact(ReplicaId(peer))
        self.now_s = 0.0
        self.prompt = FastestPeers(ME, self.contacts, lambda: self.now_s)

    def ask(self, **takes_s: float) -> list[int]:
        """Runs one check and returns the chosen peers. Each responds after the given seconds
        (n1=0.01), by default after 1 ms."""
        asked = list(self.prompt.choose(self.configuration, self.peers))
        self.prompt.on_requests_sent([ReplicaId(each) for each in asked])
        began_s = self.now_s
        for each in asked:
            took_s = takes_s.get(f"n{each}", 0.001)
            if took_s < 1.0:
                self.now_s = began_s + took_s
                self.prompt.on_response(ReplicaId(each))
        self.now_s = began_s + 0.05
        return asked


def test_the_first_check_goes_to_all_peers_and_later_ones_to_a_minimal_quorum() -> None:
    three, five = Asking(1, 2, 3), Asking(1, 2, 3, 4, 5)
    assert (three.ask(), three.ask()) == ([1, 3], [3])
    assert (five.ask(), five.ask()) == ([1, 3, 4, 5], [3, 4])


def test_the_fastest_peers_are_chosen() -> None:
    asking = Asking(1, 2, 3)
    asking.ask(n3=0.01)
    assert asking.ask(n3=0.01) == [1]


def test_all_peers_are_probed_periodically_to_find_a_faster_one() -> None:
    asking = Asking(1, 2, 3)
    asking.ask(n3=0.01)
    asked = [asking.ask() for _ in range(24 * ALL_EVERY + 1)]
    assert asked.count([1, 3]) == 24
    assert asked[0] == [1]
    assert asked[-1] == [3]


def test_all_peers_are_chosen_while_one_does_not_respond() -> None:
    asking = Asking(1, 2, 3)
    asking.ask()
    assert [asking.ask(n3=9.0) for _ in range(4)] == [[3], [3], [1, 3], [1, 3]]
    assert [asking.ask() for _ in range(3)] == [[1, 3], [1, 3], [1]], "node 3 now counts as slow"


def test_silent_peers_are_not_chosen_while_others_suffice() -> None:
    asking = Asking(1, 2, 3)
    asking.ask()
    for _ in range(10):
        asking.contacts.record_contact(ReplicaId(1))
        asking.contacts.tick()
    assert asking.ask() == [1]


@pytest.mark.parametrize(
    ("asking", "expected"),
    [
        (Asking(1, 2, learner=3), [1]),
        (Asking(1, 2, outgoing=(2, 3, 4)), [1, 3, 4]),
    ],
)
def test_learners_are_never_chosen_and_joint_consensus_chooses_all_voters(
    asking: Asking, expected: list[int]
) -> None:
    asking.ask()
    assert asking.ask() == expected


def reads_and_requests(lose_responses: bool) -> tuple[list[tuple[Status, bytes] | None], int]:
    """Overwrites and reads a key repeatedly. Returns the reads' results, and the requests sent."""
    world = World(partitions=2)
    world.until(world.serves)
    wire, reads = Wire(world), []
    for number in range(8):
        world.put(b"key", b"%d" % number)
        world.run()
        if lose_responses and number == 7:
            wire.lose = lambda message: isinstance(message, LeadershipResponse)
        read = world.get(b"key")
        world.run()
        reads.append(read.answer and (read.answer.status, read.answer.result))
    return reads, len(wire.heard_of(LeadershipRequest))


@pytest.mark.parametrize("lose_responses", [False, True])
def test_reads_give_the_same_results_as_with_all_peers_but_fewer_requests(
    monkeypatch: pytest.MonkeyPatch, lose_responses: bool
) -> None:
    reads, requests = reads_and_requests(lose_responses)
    monkeypatch.setattr(FastestPeers, "choose", lambda _self, _configuration, peers: peers)
    reads_of_all, requests_to_all = reads_and_requests(lose_responses)
    assert reads == reads_of_all
    assert (reads[-1] is None) == lose_responses
    assert requests < requests_to_all
