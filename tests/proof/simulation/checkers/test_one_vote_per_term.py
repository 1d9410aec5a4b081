"""One vote in a term."""

import pytest

from kvstore.cluster.ids import Index, ReplicaId, Term
from kvstore.cluster.raft.messages import Message, VoteRequest, VoteResponse
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.checkers.elections import OneVotePerTerm
from tests.proof.simulation.checkers.observations import GROUP, ONE, THREE, TWO, FakeNode


def grant(to: ReplicaId, term: int = 4, *, granted: bool = True, pre_vote: bool = False) -> Message:
    return VoteResponse(ONE, to, Term(term), granted, pre_vote)


def campaign(term: int = 4, *, pre_vote: bool = False) -> Message:
    return VoteRequest(ONE, THREE, Term(term), Index(0), Term(0), pre_vote)


def send(checker: OneVotePerTerm, *messages: Message) -> None:
    for message in messages:
        checker.on_send(FakeNode(ONE), message.to, [(GROUP, message)])


def test_a_vote_may_be_repeated_and_may_change_in_a_new_term() -> None:
    send(OneVotePerTerm(), grant(TWO), grant(TWO), grant(THREE, 5), campaign(6), campaign(6))


def test_rejections_and_pre_votes_do_not_count_as_votes() -> None:
    send(
        OneVotePerTerm(),
        grant(TWO),
        grant(THREE, granted=False),
        grant(THREE, pre_vote=True),
        campaign(pre_vote=True),
    )


@pytest.mark.parametrize(
    "votes", [(grant(TWO), grant(THREE)), (grant(TWO), campaign()), (campaign(), grant(TWO))]
)
def test_two_votes_in_one_term_are_found(votes: tuple[Message, Message]) -> None:
    with pytest.raises(Violation, match="in term 4 of group 1"):
        send(OneVotePerTerm(), *votes)


def test_a_vote_that_differs_from_the_one_on_disk_is_found() -> None:
    checker, node = OneVotePerTerm(), FakeNode(ONE)
    node.commit_log.set_hard_state(4, TWO)
    checker.on_crash(node)
    checker.on_start(node)
    with pytest.raises(Violation, match="votes for 2 and for 3"):
        send(checker, grant(THREE))
