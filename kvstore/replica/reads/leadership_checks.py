"""Confirms that this node still leads the groups that have waiting reads.

The check runs at most once per turn of the event loop, for all groups together, and asks only as
many peers as a majority needs.

```
 reads ─▶ core.begin_read_round ──▶ request ──▶ peer: core.confirm ─┐
 reads ◀─ core.take_read_states ◀── core.on_confirmed ◀── response ◀┘
```

The check needs no `Ready`, no per-group message and no extra turn. If a request or its response is
lost, or the peer does not follow this leader, the group's next heartbeat settles the matter.
"""

from __future__ import annotations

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
from kvstore.codec.peer.host_messages import ROW, LeadershipRequest, LeadershipResponse
from kvstore.replica.context import Shared
from kvstore.replica.reads.prompt_peers import PromptPeers
from kvstore.replica.replica import Replica


class LeadershipChecks:
    """Sends and answers the batched leadership checks that linearizable reads wait for."""

    def __init__(self, shared: Shared, serve: Callable[[Replica], None]) -> None:
        """`serve` answers the reads that have been confirmed."""
        self._serve = serve
        self._prompt = PromptPeers(shared.me, shared.contacts, shared.monotonic_s)
        self._me = member_of(shared.me, 0)
        self._replicas = shared.replicas
        self._outbox = shared.outbox
        self._scheduler = shared.scheduler
        self._open: dict[ReplicaId, LeadershipRequest] = {}
        """The requests to send at the end of this round, by node."""

    def begin(self, replica: Replica) -> None:
        """Adds the group of `replica`, which has new reads, to the next leadership check."""
        core, me = replica.core, replica.me
        read_round = core.begin_read_round()
        if read_round:
            group, term = replica.group, core.term
            for peer in self._prompt.of(core.configuration, core.peers):
                row = (group, term, read_round, core.commit_known_to(peer))
                node = replica_of(peer)
                query = self._open.get(node)
                if query is None:
                    query = LeadershipRequest(self._me, member_of(node, 0), [])
                    self._open[node] = query
                if me | peer > REPLICA_MAX:
                    query.member_epochs[len(query.numbers)] = me, peer
                query.numbers.extend(row)
        replica.take_confirmed()  # a sole voter confirms its reads at once

    def send(self) -> None:
        """Queues the collected leadership check requests in the outbox."""
        if not self._open:
            return
        self._prompt.on_asked(list(self._open))
        for query in self._open.values():
            self._outbox.add(META_GROUP, query)
        self._open = {}

    def receive(self, message: LeadershipRequest | LeadershipResponse) -> None:
        """Answers a peer's leadership check, or counts its response and serves confirmed reads."""
        if isinstance(message, LeadershipResponse):
            self._take(message)
            return
        answer = self._answer(message)
        if answer.numbers:
            self._outbox.reply(META_GROUP, answer)

    def _answer(self, query: LeadershipRequest) -> LeadershipResponse:
        numbers = query.numbers
        answer = LeadershipResponse(query.to, query.sender, [])
        plain = query.sender, query.to
        for at in range(0, len(numbers), ROW):
            replica = self._replicas.get(GroupId(numbers[at]))
            leader, to = query.member_epochs.get(at, plain)
            if replica is None or replica.me != to:
                continue
            core = replica.core
            if core.confirm(leader, Term(numbers[at + 1]), Index(numbers[at + 3])):
                if at in query.member_epochs:
                    answer.member_epochs[len(answer.numbers)] = to, leader
                answer.numbers.extend(numbers[at : at + ROW])
                if core.has_ready:
                    self._scheduler.touch(replica)
        return answer

    def _take(self, answer: LeadershipResponse) -> None:
        self._prompt.on_answer(replica_of(answer.sender))
        numbers = answer.numbers
        plain = answer.sender, answer.to
        for at in range(0, len(numbers), ROW):
            replica = self._replicas.get(GroupId(numbers[at]))
            peer, to = answer.member_epochs.get(at, plain)
            if replica is not None and replica.me == to:
                replica.core.on_confirmed(peer, Term(numbers[at + 1]), numbers[at + 2])
                replica.take_confirmed()
                if replica.has_readable and not self._scheduler.is_due:
                    self._serve(replica)
                if replica.confirmed_reads:
                    self._scheduler.touch(replica)
