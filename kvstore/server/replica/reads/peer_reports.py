"""Asks the other nodes for reports on all their partitions, and answers their requests.

The reports yield a read index for each partition (cluster/raft/read_indexes.py). A request has a
number, which the response repeats. A read may use any report whose number is at least that of the
first request after the read arrived.
"""

from collections.abc import Sequence
from random import Random

from kvstore.cluster.ids import META_GROUP, GroupId, ReplicaId, member_of, replica_of
from kvstore.cluster.raft.read_indexes import Allegiance, ReadIndexes, Report, read_indexes
from kvstore.codec.peer.host_messages import ReportRequest, ReportResponse
from kvstore.server.replica.context import HostContext


class PeerReports:
    """The latest report of each node, including this one. Times are in ticks."""

    def __init__(self, shared: HostContext, random: Random) -> None:
        self._me = shared.me
        self._replicas = shared.replicas
        self._outbox = shared.outbox
        self._random = random
        self._first_number = self._number = 0
        self._latest: dict[ReplicaId, tuple[int, Report]] = {}
        self._awaited_since: dict[ReplicaId, int] = {}
        """For each peer that owes a response, the time of the request or of its last response."""

    def request(self, nodes: Sequence[ReplicaId], now: int) -> int:
        """Requests reports of `nodes`, and returns the request's number. Call this in a round."""
        if not self._number:
            # No response to a request from before a restart may match.
            self._first_number = self._number = self._random.getrandbits(63)
        self._number += 1
        self._latest[self._me] = self._number, self._own_report()
        me = member_of(self._me, 0)
        for node in nodes:
            if node != self._me:
                self._outbox.add(META_GROUP, ReportRequest(me, member_of(node, 0), self._number))
                self._awaited_since.setdefault(node, now)
        return self._number

    def respond(self, request: ReportRequest) -> None:
        """Sends this node's report to the peer that has requested it."""
        response = ReportResponse(request.to, request.sender, request.number, self._own_report())
        self._outbox.reply(META_GROUP, response)

    def record(self, response: ReportResponse, now: int) -> None:
        """Keeps the report in `response`, unless a later one of that node is known."""
        node = replica_of(response.sender)
        if self._number_of(node) < response.number <= self._number:
            self._latest[node] = response.number, response.report
            self._awaited_since[node] = now
            if response.number == self._number:
                del self._awaited_since[node]

    def read_indexes(self, groups: tuple[GroupId, ...], number: int) -> ReadIndexes | None:
        """Returns the read indexes for reads that arrived before the request `number`, or None.

        Enforces invariant R5 of docs/internals/protocols.md.
        """
        return read_indexes(groups, [each for at, each in self._latest.values() if at >= number])

    def awaited_since(self, number: int) -> int | None:
        """Returns when the shortest wait for a report `number` began; None if all have arrived."""
        awaited = self._awaited_since
        return max([awaited[at] for at in awaited if self._number_of(at) < number], default=None)

    def _number_of(self, node: ReplicaId) -> int:
        latest = self._latest.get(node)
        return self._first_number if latest is None else latest[0]

    def _own_report(self) -> Report:
        allegiances: list[Allegiance] = []
        commits: list[int] = []
        for group, replica in self._replicas.items():
            if group != META_GROUP and (allegiance := replica.core.allegiance(group)):
                allegiances.append(allegiance)
                commits.append(replica.core.commit)
        return Report(tuple(allegiances), commits)
