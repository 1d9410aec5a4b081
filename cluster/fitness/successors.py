"""Chooses a leader's successors: **hand over to a fit voter if a majority can vote in time.**

Nobody serves reads during an election, and one that needs a slow disk or a lossy link takes many
seconds. The rule also holds for the return to a preferred leader.
"""

from collections.abc import Collection, Mapping
from functools import partial
from typing import NamedTuple

from kvstore.cluster.fitness.bad_links import STALLED_PERIODS_MIN
from kvstore.cluster.ids import MemberId, ReplicaId, replica_of
from kvstore.cluster.links import LinkFigures
from kvstore.cluster.raft.quorum import VoterSets, is_majority


class VoterView(NamedTuple):
    """What a leader knows about one voter of its group, or about itself."""

    is_willing: bool
    """Whether the voter is heard from, and does not call itself unfit to lead."""
    has_backlog: bool
    is_gathered_on: bool
    sync_s: float
    links: Mapping[ReplicaId, LinkFigures]
    """What the voter has measured of the link from each voter."""
    can_vote_for: Collection[ReplicaId]
    """The voters for which this one is known to be able to store and to send a vote."""


class GroupView(NamedTuple):
    """What a leader knows about its group. A transfer times out after `period_s`."""

    leader: ReplicaId
    voters: Mapping[ReplicaId, VoterView]
    period_s: float
    tick_s: float

    def is_in_time(self, voter: ReplicaId, travel_s: float) -> bool:
        """Returns whether `voter` can finish a sync and persist a vote that travels for `travel_s`,
        before a transfer times out, which may happen one tick early."""
        return travel_s + max(2 * self.voters[voter].sync_s, self.tick_s) < self.period_s

    def is_fit(self, voter: ReplicaId) -> bool:
        """Returns whether `voter` could lead."""
        seen = self.voters[voter]
        return seen.is_willing and not seen.has_backlog and self.is_in_time(voter, 0.0)


def electable(view: GroupView, voter_sets: VoterSets) -> list[ReplicaId]:
    """Returns the fit voters for which a majority can vote in time."""
    fit = [each for each in view.voters if each != view.leader and view.is_fit(each)]
    return [each for each in fit if is_majority(voter_sets, partial(_votes_in_time, view, each))]


def _votes_in_time(view: GroupView, successor: ReplicaId, member: MemberId) -> bool:
    voter, chosen = replica_of(member), view.voters[successor]
    if voter == successor:
        return True
    link, back = chosen.links[voter], view.voters[voter].links[successor]
    if link.is_cut or back.is_cut or successor not in view.voters[voter].can_vote_for:
        return False
    # A fit voter's links are no worse than the others. If the leader's own vote is needed, there
    # may be no others, so only an operator's request excuses that link.
    if view.is_fit(voter) and (voter != view.leader or chosen.is_gathered_on):
        return True
    trips = 1.5 if voter == view.leader else 1.0  # the order to campaign must arrive first
    is_steady = max(link.stalled_s, back.stalled_s) < STALLED_PERIODS_MIN * view.period_s
    return is_steady and view.is_in_time(voter, trips * max(link.round_trip_s, back.round_trip_s))
