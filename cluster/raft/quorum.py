"""Majority arithmetic, independent of the rest of Raft.

Every function takes `VoterSets` rather than a plain set. Joint consensus (dissertation 4.3)
needs a majority of each of two sets, and only this module has to know that.
"""

from collections.abc import Callable, Mapping
from enum import Enum, unique
from typing import Protocol

from kvstore.cluster.ids import MemberId


class VoterSets(Protocol):
    """The voters that form a quorum together: one set, or two during joint consensus."""

    @property
    def voters(self) -> frozenset[MemberId]:
        """The current voters. Never empty."""
        ...

    @property
    def outgoing(self) -> frozenset[MemberId]:
        """The previous voters during joint consensus, whose majority is also needed; else empty."""
        ...


@unique
class VoteResult(Enum):
    """The result of an election so far: still open, won or lost."""

    OPEN = "open"
    WON = "won"
    LOST = "lost"


def quorum_value(voter_sets: VoterSets, value_of: Callable[[MemberId], int]) -> int:
    """Returns the highest value, such as a match index, that a majority has reached.

    `value_of` returns the value of one voter.
    """
    value = _quorum_value(voter_sets.voters, value_of)
    outgoing = voter_sets.outgoing
    return min(value, _quorum_value(outgoing, value_of)) if outgoing else value


def is_majority(voter_sets: VoterSets, present: Callable[[MemberId], bool]) -> bool:
    """Returns whether `present` is true for a majority."""
    outgoing = voter_sets.outgoing
    return _is_majority(voter_sets.voters, present) and (
        not outgoing or _is_majority(outgoing, present)
    )


def tally(voter_sets: VoterSets, votes: Mapping[MemberId, bool]) -> VoteResult:
    """Returns whether an election is won, lost or still open. `votes` says who granted or
    refused a vote; those of non-voters are ignored."""
    incoming = _tally(voter_sets.voters, votes)
    outgoing = _tally(voter_sets.outgoing, votes) if voter_sets.outgoing else VoteResult.WON
    if VoteResult.LOST in (incoming, outgoing):
        return VoteResult.LOST
    return incoming if outgoing is VoteResult.WON else VoteResult.OPEN


def _quorum_value(voters: frozenset[MemberId], value_of: Callable[[MemberId], int]) -> int:
    values = [value_of(voter) for voter in voters]
    values.sort()
    return values[(len(values) - 1) // 2]


def _is_majority(voters: frozenset[MemberId], present: Callable[[MemberId], bool]) -> bool:
    return 2 * sum([present(voter) for voter in voters]) > len(voters)


def _tally(voters: frozenset[MemberId], votes: Mapping[MemberId, bool]) -> VoteResult:
    granted = refused = 0
    for voter in voters:
        vote = votes.get(voter)
        granted += vote is True
        refused += vote is False
    if 2 * granted > len(voters):
        return VoteResult.WON
    if 2 * (len(voters) - refused) <= len(voters):
        return VoteResult.LOST
    return VoteResult.OPEN
