"""Majority arithmetic, independent of the rest of Raft.

Every function takes `VoterSets` rather than a plain set. Joint consensus (dissertation 4.3)
needs a majority of each of two sets, and only this module has to know that.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from enum import Enum, unique
from typing import Protocol

from kvstore.cluster.ids import MemberId


class Electorate(Protocol):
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
class Tally(Enum):
    """The result of an election so far: still open, won or lost."""

    OPEN = "open"
    WON = "won"
    LOST = "lost"


def agreed(electorate: Electorate, reached: Callable[[MemberId], int]) -> int:
    """Returns the highest value, such as a match index, that a majority has reached.

    `value_of` returns the value of one voter.
    """
    value = _agreed(electorate.voters, reached)
    outgoing = electorate.outgoing
    return min(value, _agreed(outgoing, reached)) if outgoing else value


def is_majority(electorate: Electorate, present: Callable[[MemberId], bool]) -> bool:
    """Returns whether `present` is true for a majority."""
    outgoing = electorate.outgoing
    return _is_majority(electorate.voters, present) and (
        not outgoing or _is_majority(outgoing, present)
    )


def tally(electorate: Electorate, votes: Mapping[MemberId, bool]) -> Tally:
    """Returns whether an election is won, lost or still open. `votes` says who granted or
    refused a vote; those of non-voters are ignored."""
    incoming = _tally(electorate.voters, votes)
    outgoing = _tally(electorate.outgoing, votes) if electorate.outgoing else Tally.WON
    if Tally.LOST in (incoming, outgoing):
        return Tally.LOST
    return incoming if outgoing is Tally.WON else Tally.OPEN


def _agreed(voters: frozenset[MemberId], reached: Callable[[MemberId], int]) -> int:
    values = [reached(voter) for voter in voters]
    values.sort()
    return values[(len(values) - 1) // 2]


def _is_majority(voters: frozenset[MemberId], present: Callable[[MemberId], bool]) -> bool:
    return 2 * sum([present(voter) for voter in voters]) > len(voters)


def _tally(voters: frozenset[MemberId], votes: Mapping[MemberId, bool]) -> Tally:
    granted = refused = 0
    for voter in voters:
        vote = votes.get(voter)
        granted += vote is True
        refused += vote is False
    if 2 * granted > len(voters):
        return Tally.WON
    if 2 * (len(voters) - refused) <= len(voters):
        return Tally.LOST
    return Tally.OPEN
