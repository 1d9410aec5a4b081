"""An election campaign: first the pre-vote (dissertation 9.6), then the real vote (3.4).

Elections wait for slow disks. A candidate doubles its timeout after each vote that times out, up to
eight times. Pre-votes need no disk and do not back off, so a long outage does not slow the
recovery. While its own vote is not on disk, a replica neither campaigns nor grants pre-votes:
otherwise each election would depose the winner of the last. Balancing moves no leader to a node
whose syncs take over half an election timeout, because that transfer would fail and cause an
election each time.
"""

from kvstore.cluster.ids import MemberId, Term
from kvstore.cluster.raft.messages import VoteRequest
from kvstore.cluster.raft.quorum import VoteResult, tally
from kvstore.cluster.raft.ready import Role
from kvstore.cluster.raft.state import ReplicaState


class Candidate:
    """Collects the votes of one campaign. Votes never carry over from an earlier campaign."""

    __slots__ = ("_state", "_votes")

    def __init__(self, state: ReplicaState) -> None:
        self._state = state
        self._votes: dict[MemberId, bool] = {state.replica: True}

    def request_votes(self, *, handover: bool = False) -> VoteResult:
        """Requests votes or pre-votes, depending on the role, and returns the tally.

        The candidate's own configuration decides which votes count (4.1). Its own vote does not
        count if it is no longer in that configuration.
        """
        state = self._state
        log = state.log
        pre_vote = state.role is Role.PRE_CANDIDATE
        term = Term(state.term + 1) if pre_vote else state.term
        for peer in sorted(state.configuration.all_voters - {state.replica}):
            state.send(
                VoteRequest(
                    state.replica, peer, term, log.last_index, log.last_term, pre_vote, handover
                )
            )
        return self.tally()

    def record_vote(self, voter: MemberId, granted: bool) -> VoteResult:
        """Counts one response and returns the tally. Only a voter's first response counts."""
        self._votes.setdefault(voter, granted)
        return self.tally()

    def tally(self) -> VoteResult:
        """Returns the result of the votes that are counted so far."""
        return tally(self._state.configuration, self._votes)
