"""A leader hands over to a fit voter if a majority can vote in time. Node 1 leads."""

from types import SimpleNamespace

import pytest

from kvstore.cluster.fitness.successors import GroupView, VoterView, electable
from kvstore.cluster.ids import member_of
from kvstore.cluster.links import LinkFigures

UNFIT = {"is_willing": False}
DOWN = {"is_willing": False, "can_vote_for": ()}
SLOW_DISK = {"sync_s": 0.4}
GATHERED = {"is_gathered_on": True}
LOSSY, CUT = LinkFigures(stalled_s=3.0), LinkFigures(is_cut=True)

CASES = {
    "all are healthy": ({}, {}, [2, 3]),
    "the leader's disk is slow": ({1: SLOW_DISK}, {}, [2, 3]),
    "a voter is unfit": ({2: UNFIT}, {}, [3]),
    "a voter has a backlog": ({2: {"has_backlog": True}}, {}, [3]),
    "a voter's disk is slow": ({2: SLOW_DISK}, {}, [3]),
    "an unfit leader votes": ({1: UNFIT, 2: DOWN}, {}, [3]),
    "an unfit voter votes": ({1: SLOW_DISK, 2: UNFIT}, {}, [3]),
    "the leader's disk would have to vote": ({1: SLOW_DISK, 2: DOWN}, {}, []),
    "one of two slow disks would have to vote": ({1: SLOW_DISK, 2: SLOW_DISK}, {}, []),
    "a disk only just votes in time": ({1: SLOW_DISK, 2: UNFIT | {"sync_s": 0.28}}, {}, [3]),
    "the others are cut off from each other": ({1: SLOW_DISK}, {(2, 3): CUT}, []),
    "only the successor hears a voter": (
        {1: SLOW_DISK, 2: DOWN | {"can_vote_for": [3]}},
        {},
        [3],
    ),
    "the leader's vote would be lost": ({2: DOWN}, {(3, 1): LOSSY}, []),
    "an operator accepts the loss": ({2: DOWN, 3: GATHERED}, {(3, 1): LOSSY}, [3]),
    "a gather excuses no disk": ({1: SLOW_DISK, 2: DOWN, 3: GATHERED}, {}, []),
    "all links are lossy": ({1: SLOW_DISK}, dict.fromkeys([(1, 2), (1, 3), (2, 3)], LOSSY), [2, 3]),
    "a distant voter is in time": ({1: SLOW_DISK, 2: UNFIT}, {(2, 3): LinkFigures(0.5)}, [3]),
    "an equally distant leader is not": ({2: DOWN}, {(1, 3): LinkFigures(0.5)}, []),
    "a vote comes in the last tick": ({1: SLOW_DISK, 2: UNFIT}, {(2, 3): LinkFigures(0.58)}, []),
}


def successors(troubles, links, voters=(1, 2, 3), outgoing=()):
    nodes = sorted({*voters, *outgoing})

    def view_of(node):
        figures = {each: links.get((node, each), LinkFigures()) for each in nodes}
        healthy = VoterView(True, False, False, 0.001, figures, nodes)
        return healthy._replace(**troubles.get(node, {}))

    voter_sets = SimpleNamespace(
        voters=frozenset(member_of(each, 0) for each in voters),
        outgoing=frozenset(member_of(each, 0) for each in outgoing),
    )
    return electable(GroupView(1, {each: view_of(each) for each in nodes}, 0.6, 0.05), voter_sets)


@pytest.mark.parametrize(("troubles", "links", "expected"), CASES.values(), ids=CASES)
def test_the_successors_among_three_voters(troubles, links, expected):
    assert successors(troubles, links) == expected


def test_five_voters_need_three_votes():
    troubles = {2: SLOW_DISK, 3: DOWN}
    assert successors(troubles, {}, range(1, 6)) == [4, 5]
    assert successors(troubles | {4: SLOW_DISK}, {}, range(1, 6)) == []


def test_a_change_of_members_needs_the_votes_of_both_majorities():
    assert successors({1: SLOW_DISK}, {}, outgoing=(1, 2, 4))
    assert successors({1: SLOW_DISK, 4: DOWN}, {}, outgoing=(1, 2, 4)) == []
