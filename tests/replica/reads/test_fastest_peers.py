"""Which peers a leader asks to confirm its leadership."""

import pytest

from kvstore.cluster.ids import MemberId, ReplicaId
from kvstore.cluster.membership import PeerContacts
from kvstore.cluster.raft.configuration import Configuration
from kvstore.codec.peer.host_messages import LeadershipRequest, LeadershipResponse
from kvstore.server.replica.reads.fastest_peers import FastestPeers
from kvstore.server.replica.requests import SectionStatus
from tests.replica.world import NetworkTap, World

ME, ALL_EVERY = ReplicaId(2), 64


class PeerChoiceHarness:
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
        self.fastest = FastestPeers(ME, self.contacts, lambda: self.now_s)

    def run_check(self, **takes_s: float) -> list[int]:
        """Runs one check and returns the chosen peers. Each responds after the given seconds
        (n1=0.01), by default after 1 ms."""
        asked = list(self.fastest.choose(self.configuration, self.peers))
        self.fastest.on_requests_sent([ReplicaId(each) for each in asked])
        began_s = self.now_s
        for each in asked:
            took_s = takes_s.get(f"n{each}", 0.001)
            if took_s < 1.0:
                self.now_s = began_s + took_s
                self.fastest.on_response(ReplicaId(each))
        self.now_s = began_s + 0.05
        return asked


def test_the_first_check_goes_to_all_peers_and_later_ones_to_a_minimal_quorum() -> None:
    three, five = PeerChoiceHarness(1, 2, 3), PeerChoiceHarness(1, 2, 3, 4, 5)
    assert (three.run_check(), three.run_check()) == ([1, 3], [3])
    assert (five.run_check(), five.run_check()) == ([1, 3, 4, 5], [3, 4])


def test_the_fastest_peers_are_chosen() -> None:
    asking = PeerChoiceHarness(1, 2, 3)
    asking.run_check(n3=0.01)
    assert asking.run_check(n3=0.01) == [1]


def test_all_peers_are_probed_periodically_to_find_a_faster_one() -> None:
    asking = PeerChoiceHarness(1, 2, 3)
    asking.run_check(n3=0.01)
    asked = [asking.run_check() for _ in range(24 * ALL_EVERY + 1)]
    assert asked.count([1, 3]) == 24
    assert asked[0] == [1]
    assert asked[-1] == [3]


def test_all_peers_are_chosen_while_one_does_not_respond() -> None:
    asking = PeerChoiceHarness(1, 2, 3)
    asking.run_check()
    assert [asking.run_check(n3=9.0) for _ in range(4)] == [[3], [3], [1, 3], [1, 3]]
    assert [asking.run_check() for _ in range(3)] == [[1, 3], [1, 3], [1]], (
        "node 3 now counts as slow"
    )


def test_all_peers_are_chosen_while_the_fastest_may_be_about_to_stop() -> None:
    asking = PeerChoiceHarness(1, 2, 3)
    asking.run_check()
    asking.contacts.record_unfit(ReplicaId(1), accepts_entries=True, for_ticks=9)
    assert asking.run_check() == [3]
    asking.contacts.record_unfit(ReplicaId(3), accepts_entries=True, for_ticks=9)
    assert asking.run_check() == [1, 3]


def test_silent_peers_are_not_chosen_while_others_suffice() -> None:
    asking = PeerChoiceHarness(1, 2, 3)
    asking.run_check()
    for _ in range(10):
        asking.contacts.record_contact(ReplicaId(1))
        asking.contacts.tick()
    assert asking.run_check() == [1]


@pytest.mark.parametrize(
    ("asking", "expected"),
    [
        (PeerChoiceHarness(1, 2, learner=3), [1]),
        (PeerChoiceHarness(1, 2, outgoing=(2, 3, 4)), [1, 3, 4]),
    ],
)
def test_learners_are_never_chosen_and_joint_consensus_chooses_all_voters(
    asking: PeerChoiceHarness, expected: list[int]
) -> None:
    asking.run_check()
    assert asking.run_check() == expected


def reads_and_requests(
    lose_responses: bool,
) -> tuple[list[tuple[SectionStatus, bytes] | None], int]:
    """Overwrites and reads a key repeatedly. Returns the reads' results, and the requests sent."""
    world = World(partitions=2)
    world.until(world.serves)
    wire, reads = NetworkTap(world), []
    for number in range(8):
        world.put(b"key", b"%d" % number)
        world.run()
        if lose_responses and number == 7:
            wire.should_drop = lambda message: isinstance(message, LeadershipResponse)
        read = world.get(b"key")
        world.run()
        reads.append(read.response and (read.response.status, read.response.result))
    return reads, len(wire.messages_of(LeadershipRequest))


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
