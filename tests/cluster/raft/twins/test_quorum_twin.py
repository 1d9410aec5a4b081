"""Quorum computations against their definition, which enumerates all quorums."""

from hypothesis import given
from hypothesis import strategies as st

from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.quorum import VoteResult, is_majority, quorum_value, tally
from tests.cluster.raft.twins import CASES
from tests.cluster.raft.twins.quorums import have_common_voters, quorums

IDS = [ReplicaId(i) for i in range(1, 8)]

VOTERS = st.frozensets(st.sampled_from(IDS), min_size=1, max_size=5)
ELECTORATES = st.one_of(
    st.builds(Configuration, VOTERS), st.builds(Configuration, VOTERS, outgoing=VOTERS)
)
REACHED = st.fixed_dictionaries({replica: st.integers(0, 5) for replica in IDS})
VOTES = st.dictionaries(st.sampled_from(IDS), st.booleans())


@given(ELECTORATES, REACHED)
@CASES
def test_quorum_value_is_the_highest_value_that_a_whole_quorum_has_reached(
    electorate: Configuration, reached: dict[ReplicaId, int]
) -> None:
    expected = max(min(reached[one] for one in quorum) for quorum in quorums(electorate))
    assert quorum_value(electorate, reached.__getitem__) == expected


@given(ELECTORATES, st.frozensets(st.sampled_from(IDS)))
@CASES
def test_a_majority_is_present_if_a_whole_quorum_is(
    electorate: Configuration, present: frozenset[ReplicaId]
) -> None:
    expected = any(quorum <= present for quorum in quorums(electorate))
    assert is_majority(electorate, present.__contains__) is expected


@given(ELECTORATES, VOTES)
@CASES
def test_a_vote_is_won_with_a_quorum_and_lost_when_no_quorum_is_possible(
    electorate: Configuration, votes: dict[ReplicaId, bool]
) -> None:
    refused = {one for one, vote in votes.items() if not vote}
    granted = {one for one, vote in votes.items() if vote}
    if any(quorum <= granted for quorum in quorums(electorate)):
        expected = VoteResult.WON
    elif all(quorum & refused for quorum in quorums(electorate)):
        expected = VoteResult.LOST
    else:
        expected = VoteResult.OPEN
    assert tally(electorate, votes) is expected


@given(ELECTORATES)
@CASES
def test_any_two_quorums_have_a_voter_in_common(electorate: Configuration) -> None:
    assert have_common_voters(electorate, electorate)
