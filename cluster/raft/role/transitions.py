"""The roles of a replica and all transitions between them (dissertation 3.3, 3.4).

| role | file | transitions |
| --- | --- | --- |
| FOLLOWER | follower.py | PRE_CANDIDATE: election timeout; CANDIDATE: TimeoutNow |
| PRE_CANDIDATE | candidate.py | CANDIDATE: pre-vote won; FOLLOWER: pre-vote lost |
| CANDIDATE | candidate.py | LEADER: vote won; FOLLOWER: vote lost; PRE_CANDIDATE: timeout |
| LEADER | leader.py | FOLLOWER: check-quorum failed, removed, or asked to step down |

Any role becomes FOLLOWER on seeing a higher term, and any role but LEADER does so on hearing from
the leader of its term. A non-voter always stays a FOLLOWER.
"""

from kvstore.cluster.errors import InvariantViolation
from kvstore.cluster.ids import MemberId, Term
from kvstore.cluster.raft.messages import (
    AppendResponse,
    HeartbeatResponse,
    VoteRequest,
    VoteResponse,
)
from kvstore.cluster.raft.quorum import VoteResult
from kvstore.cluster.raft.ready import Role
from kvstore.cluster.raft.role import voter
from kvstore.cluster.raft.role.candidate import Candidate
from kvstore.cluster.raft.role.follower import Follower
from kvstore.cluster.raft.role.leader import Leader
from kvstore.cluster.raft.state import ReplicaState


class Roles:
    """Holds a replica's current role and performs the transitions between roles."""

    __slots__ = ("_candidate", "_state", "follower", "leader")

    def __init__(self, state: ReplicaState) -> None:
        self._state = state
        self.follower = Follower(state)
        self._candidate: Candidate | None = None
        self.leader: Leader | None = None
        """The leader's state, or None if this replica does not lead."""

    def become_follower(self, term: Term, leader: MemberId | None) -> None:
        """Becomes a follower in `term`. `leader` is None if the leader is not known yet."""
        state = self._state
        if term > state.term:
            state.set_vote(term, None)
        if state.role is not Role.FOLLOWER:
            # An existing follower keeps its timer: having refused a vote, it may be the better
            # candidate.
            state.timer.randomize()
        self._candidate = None
        self.leader = None
        state.quiet = False
        state.set_leader(Role.FOLLOWER, leader)
        self.follower.start()

    def follow(self, leader: MemberId, term: Term) -> None:
        """Follows `leader` after a message from it. `term` must not be below the current term."""
        state = self._state
        if term > state.term:
            self.become_follower(term, leader)
        elif state.leader != leader:
            if state.leader is not None:
                raise InvariantViolation(
                    f"replicas {state.leader} and {leader} both lead term {term}"
                )
            self.become_follower(term, leader)
        state.timer.restart()
        if state.protection is not None:
            state.protection.renew(leader)

    def step_down(self) -> None:
        """Steps down, because the leader's removal is committed (4.2.2) or the host asked for
        it."""
        if self.leader is not None:
            self.leader.resign()
            self.become_follower(self._state.term, None)

    def on_response(self, response: AppendResponse | HeartbeatResponse) -> None:
        """Passes a peer's response to the leader role, if this replica still leads. A response
        of a later term makes this replica a follower instead."""
        leader = self.leader
        if response.term > self._state.term:
            self.become_follower(response.term, None)
        elif leader is None:
            return
        elif isinstance(response, AppendResponse):
            leader.on_append_response(response)
            if leader.is_removed:
                self.step_down()
        else:
            leader.on_heartbeat_response(response)

    # Votes

    def on_vote_request(self, request: VoteRequest) -> None:
        """Grants or rejects a vote. A pre-vote does not change this replica's state (9.6)."""
        state = self._state
        if request.pre_vote and state.is_casting_vote:
            return
        if request.term > state.term:
            if voter.protects_leader(state, request):
                if request.pre_vote:
                    voter.send_vote_response(state, request, granted=False)
                return
            if not request.pre_vote:
                self.become_follower(request.term, None)
        granted = voter.would_grant(state, request)
        if granted and not request.pre_vote:
            if state.vote is None:
                if state.role is not Role.FOLLOWER:  # two campaigns would only split the vote
                    self.become_follower(state.term, None)
                state.set_vote(state.term, request.sender)
            state.timer.restart()
        voter.send_vote_response(state, request, granted=granted)

    def on_vote_response(self, response: VoteResponse) -> None:
        """Counts the vote if it belongs to the current campaign."""
        state = self._state
        campaign = self._candidate
        is_pre_vote = state.role is Role.PRE_CANDIDATE
        if response.pre_vote and response.granted:
            # A granted pre-vote repeats the requested term, which no replica has entered yet.
            current = is_pre_vote and response.term == state.term + 1
        elif response.term > state.term:
            self.become_follower(response.term, None)
            return
        else:
            current = response.term == state.term and response.pre_vote == is_pre_vote
        if current and campaign is not None:
            self._on_vote_result(campaign.record_vote(response.sender, response.granted))

    # Campaigns

    def campaign(self, *, handover: bool = False) -> None:
        """Starts an election, beginning with a pre-vote unless it is a leadership transfer."""
        state = self._state
        if state.role is Role.CANDIDATE:
            state.timer.expired_votes += 1
        state.timer.randomize()
        if handover:
            self._become_candidate(handover=True)
            return
        state.set_leader(Role.PRE_CANDIDATE, None)
        self._candidate = Candidate(state)
        self._on_vote_result(self._candidate.request_votes())

    def _become_candidate(self, *, handover: bool = False) -> None:
        """Starts a real election: enters the next term, votes for this replica, and requests the
        other votes. `handover` marks a leadership transfer."""
        state = self._state
        state.set_vote(Term(state.term + 1), state.replica)
        state.set_leader(Role.CANDIDATE, None)
        state.timer.back_off()  # pre-votes do not, so an outage does not slow the recovery
        self._candidate = Candidate(state)
        self._on_vote_result(self._candidate.request_votes(handover=handover))

    def on_vote_persisted(self) -> None:
        """Lets a sole voter take the lead, once its own vote is on disk."""
        if self._candidate is not None:
            self._on_vote_result(self._candidate.tally())

    def _on_vote_result(self, tally: VoteResult) -> None:
        """Acts on the votes counted so far: a lost campaign ends, a won pre-vote starts the real
        election, and a won election makes this replica the leader."""
        state = self._state
        if tally is VoteResult.LOST:
            self.become_follower(state.term, None)
        elif tally is VoteResult.WON:
            if state.role is Role.PRE_CANDIDATE:
                self._become_candidate()
            elif not state.has_unpersisted_vote:
                # Before that, a crash would erase the term, which another replica could then win.
                self._candidate = None
                state.set_leader(Role.LEADER, state.replica)
                self.leader = Leader(state)
