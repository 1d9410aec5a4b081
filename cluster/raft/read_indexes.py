"""Finds the read index of many groups at once, from the reports of the nodes.

This is ReadIndex (dissertation 6.4), carried out by a replica that need not lead. Every report must
have been made after the read arrived. docs/internals/protocols.md has the argument.
"""

from collections.abc import Sequence
from functools import lru_cache
from typing import NamedTuple

from kvstore.cluster.ids import GroupId, MemberId, Term
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.quorum import is_majority


class Allegiance(NamedTuple):
    """The leader that one replica follows in its current term. A leader follows itself."""

    group: GroupId
    member: MemberId
    term: Term
    leader: MemberId
    configuration: Configuration | None
    """The latest configuration of a leader that has committed an entry in its term; else None."""


class Report(NamedTuple):
    """What the replicas of one node knew at one moment."""

    allegiances: tuple[Allegiance, ...]
    commits: Sequence[int]
    """The commit index of each of these replicas."""


class ReadIndexes(NamedTuple):
    """For each group, its confirmed leader and the index that a read must have applied."""

    leaders: tuple[Allegiance, ...]
    indexes: list[int]


def read_indexes(groups: tuple[GroupId, ...], reports: Sequence[Report]) -> ReadIndexes | None:
    """Returns the read index of each of `groups`, or None if any of them is in doubt."""
    confirmed = _confirmed_leaders(groups, tuple([each.allegiances for each in reports]))
    if confirmed is None:
        return None
    leaders, places = confirmed
    return ReadIndexes(leaders, [reports[report].commits[row] for report, row in places])


@lru_cache(maxsize=32)  # allegiances change only with elections and moves
def _confirmed_leaders(
    groups: tuple[GroupId, ...], reports: tuple[tuple[Allegiance, ...], ...]
) -> tuple[tuple[Allegiance, ...], list[tuple[int, int]]] | None:
    """Returns each group's leader that a majority of its own voters follows, and the positions of
    these leaders in `reports`. Returns None if a group has no such leader.

    Enforces invariant R5 of docs/internals/protocols.md.
    """
    followers: dict[tuple[GroupId, Term, MemberId], set[MemberId]] = {}
    for report in reports:
        for each in report:
            followers.setdefault((each.group, each.term, each.leader), set()).add(each.member)
    found: dict[GroupId, tuple[int, int]] = {}
    for number, report in enumerate(reports):
        for row, each in enumerate(report):
            own_followers = followers[each.group, each.term, each.leader]
            if each.configuration and is_majority(each.configuration, own_followers.__contains__):
                found[each.group] = number, row
    if any(group not in found for group in groups):
        return None
    places = [found[group] for group in groups]
    return tuple([reports[number][row] for number, row in places]), places
