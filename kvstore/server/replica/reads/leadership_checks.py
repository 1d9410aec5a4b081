"""Confirms that this node still leads the groups that have waiting reads.

The check runs at most once per turn of the event loop, for all groups together, and asks only
as many peers as a majority needs.

```
 reads ─▶ core.begin_leadership_check ──▶ request ──▶ peer: core.confirm ─┐
 reads ◀─ core.take_read_states ◀── core.on_confirmed ◀── response ◀┘
```

The check needs no Raft `Ready`, no per-group message and no extra turn of the event loop. If a
request or its response is lost, or the peer does not follow this leader, the reads wait for the
group's next Raft heartbeat to check the leadership instead.
"""

from collections.abc import Callable

from kvstore.cluster.ids import (
    META_GROUP,
    REPLICA_MAX,
    GroupId,
    Index,
    ReplicaId,
    Term,
    member_of,
    replica_of,
)
from kvstore.codec.peer.host_messages import ROW_LENGTH, LeadershipRequest, LeadershipResponse
from kvstore.server.replica.context import HostContext
from kvstore.server.replica.reads.fastest_peers import FastestPeers
from kvstore.server.replica.replica import Replica


class LeadershipChecks:
    """Sends and answers the batched leadership checks that linearizable reads wait for."""

    def __init__(self, shared: HostContext, serve: Callable[[Replica], None]) -> None:
        """Sets up the leadership checks. `serve` is called to answer a replica's waiting reads
        once its leadership is confirmed.
        """
        self._serve = serve
        self._fastest = FastestPeers(shared.me, shared.contacts, shared.monotonic_s)
        self._me = member_of(shared.me, 0)
        self._replicas = shared.replicas
        self._outbox = shared.outbox
        self._scheduler = shared.scheduler
        self.unsent: dict[ReplicaId, LeadershipRequest] = {}
        """The requests to send at the end of this round, by node."""

    def begin(self, replica: Replica) -> None:
        """Includes the group of `replica` in the next leadership check, for its new reads.

        Enforces invariant R1 of docs/internals/protocols.md.
        """
        core, me = replica.core, replica.me
        check_number = core.begin_leadership_check()
        if check_number:
            group, term = replica.group, core.term
            for peer in self._fastest.choose(core.configuration, core.peers):
                row = (group, term, check_number, core.commit_index_for(peer))
                node = replica_of(peer)
                request = self.unsent.get(node)
                if request is None:
                    request = LeadershipRequest(self._me, member_of(node, 0), [])
                    self.unsent[node] = request
                if me | peer > REPLICA_MAX:
                    request.member_epochs[len(request.numbers)] = me, peer
                request.numbers.extend(row)
        else:
            replica.collect_confirmed_reads()  # a sole voter or a lease confirms reads at once

    def send(self) -> None:
        """Queues the collected leadership check requests in the outbox."""
        self._fastest.on_requests_sent(list(self.unsent))
        for request in self.unsent.values():
            self._outbox.add(META_GROUP, request)
        self.unsent = {}

    def receive(self, message: LeadershipRequest | LeadershipResponse) -> None:
        """Answers a peer's leadership check, or counts its response and serves confirmed reads."""
        if isinstance(message, LeadershipResponse):
            self._on_response(message)
            return
        response = self._confirm(message)
        if response.numbers:
            self._outbox.reply(META_GROUP, response)

    def _confirm(self, request: LeadershipRequest) -> LeadershipResponse:
        numbers = request.numbers
        response = LeadershipResponse(request.to, request.sender, [])
        default_members = request.sender, request.to
        for at in range(0, len(numbers), ROW_LENGTH):
            replica = self._replicas.get(GroupId(numbers[at]))
            leader, to = request.member_epochs.get(at, default_members)
            if replica is None or replica.me != to:
                continue
            core = replica.core
            commit = core.commit
            if core.confirm_leader(leader, Term(numbers[at + 1]), Index(numbers[at + 3])):
                if at in request.member_epochs:
                    response.member_epochs[len(response.numbers)] = to, leader
                response.numbers.extend(numbers[at : at + ROW_LENGTH])
                if core.commit != commit:
                    self._scheduler.mark_dirty(replica)
        return response

    def _on_response(self, response: LeadershipResponse) -> None:
        self._fastest.on_response(replica_of(response.sender))
        numbers = response.numbers
        default_members = response.sender, response.to
        for at in range(0, len(numbers), ROW_LENGTH):
            replica = self._replicas.get(GroupId(numbers[at]))
            peer, to = response.member_epochs.get(at, default_members)
            if replica is not None and replica.me == to:
                replica.core.on_confirmed(peer, Term(numbers[at + 1]), numbers[at + 2])
                replica.collect_confirmed_reads()
                if replica.has_ready_reads and not self._scheduler.is_scheduled:
                    self._serve(replica)
                if replica.confirmed_reads:
                    self._scheduler.mark_dirty(replica)
