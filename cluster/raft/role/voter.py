"""The rules for granting votes (dissertation 3.4, 3.6.1) and for protecting a live leader."""

from kvstore.cluster.raft.messages import VoteRequest, VoteResponse
from kvstore.cluster.raft.ready import Role
from kvstore.cluster.raft.state import ReplicaState


def protects_leader(state: ReplicaState, request: VoteRequest) -> bool:
    """Returns whether `request` must be denied because a leader was heard from recently.

    See the Raft dissertation, 6.4.1 and 9.6. Two kinds of vote request are exempt: a
    request that the leader has ordered in a leadership transfer, and the leader's own
    request after it has restarted. If leases are enabled, the period in which requests are
    denied is also measured by the clock, and continues across terms and restarts (6.4.1).
    """
    if request.handover:
        return False
    if state.role is Role.LEADER or state.lease_forbids_vote_for(request.sender):
        return True
    return (
        state.leader is not None
        and state.leader != request.sender
        and state.timer.elapsed < state.config.election_ticks_min
    )


def would_grant(state: ReplicaState, request: VoteRequest) -> bool:
    """Returns whether this replica may grant the vote or pre-vote that `request` asks for."""
    if request.term < state.term:
        return False
    if not request.handover and state.lease_forbids_vote_for(request.sender):
        return False
    may_vote = (
        state.vote == request.sender
        or (state.vote is None and state.leader is None)
        or (request.pre_vote and request.term > state.term)
    )
    return may_vote and state.log.is_up_to_date(request.last_index, request.last_term)


def send_vote_response(state: ReplicaState, request: VoteRequest, *, granted: bool) -> None:
    """Responds to `request`. A rejection carries this replica's term, so the sender can catch
    up."""
    term = request.term if granted else state.term
    state.send(VoteResponse(state.replica, request.sender, term, granted, request.pre_vote))
