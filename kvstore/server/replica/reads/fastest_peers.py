"""Chooses the peers for leadership checks: as few as form a majority with this node.

Reads wait for the responses, and each request costs its peer CPU time. So the node asks the peers
that usually respond fastest. It asks all peers occasionally, to measure their latency, and whenever
a chosen peer is late or says that it is unfit to lead, as it does before a graceful stop.

If a chosen peer dies, the next heartbeat, which goes to all peers, confirms the waiting reads.
"""

from collections.abc import Callable, Sequence
from typing import Final

from kvstore.cluster.ids import MemberId, ReplicaId, replica_of
from kvstore.cluster.membership import PeerContacts
from kvstore.cluster.raft.configuration import Configuration

_ALL_EVERY: Final = 64
"""One in this many checks goes to all peers."""
_LATE_S: Final = 0.02
_WEIGHT: Final = 0.25
"""The weight of the newest response in a peer's average latency."""


class FastestPeers:
    """Tracks the latency of each peer, and picks the fastest for leadership checks."""

    def __init__(
        self, me: ReplicaId, contacts: PeerContacts, monotonic_s: Callable[[], float]
    ) -> None:
        self._me = me
        self._contacts = contacts
        self._monotonic_s = monotonic_s
        self._latency_s: dict[ReplicaId, float] = {}
        self._requested_s: dict[ReplicaId, float] = {}
        """The time of each peer's oldest unanswered request."""
        self._checks = 0
        self._asks_all = True
        self._chosen: dict[frozenset[MemberId], Sequence[MemberId]] = {}
        """The choice for each set of voters, until the requests are sent."""

    def choose(self, configuration: Configuration, peers: Sequence[MemberId]) -> Sequence[MemberId]:
        """Returns the `peers` to send a leadership check to: usually the fastest voters that form a
        majority with this node, and sometimes all of them."""
        if self._asks_all or configuration.outgoing:
            return peers
        chosen = self._chosen.get(configuration.voters)
        if chosen is not None:
            return chosen
        voters = [
            peer
            for peer in peers
            if peer in configuration.voters and self._contacts.is_alive(replica_of(peer))
        ]
        enough = len(configuration.voters) // 2
        if len(voters) < enough:
            return peers
        voters.sort(key=self._rank)
        chosen = voters[:enough]
        for peer in chosen:
            if not self._contacts.is_fit_to_lead(replica_of(peer)):
                return peers
        self._chosen[configuration.voters] = chosen
        return chosen

    def on_requests_sent(self, nodes: Sequence[ReplicaId]) -> None:
        """Records that leadership checks are being sent to `nodes`, to measure their latency."""
        now_s = self._monotonic_s()
        self._checks += 1
        self._chosen.clear()
        self._asks_all = self._checks % _ALL_EVERY == 0
        for node in nodes:
            if now_s - self._requested_s.setdefault(node, now_s) > _LATE_S:
                self._asks_all = True

    def on_response(self, node: ReplicaId) -> None:
        """Updates the average latency of `node`, which has just responded."""
        requested_s = self._requested_s.pop(node, None)
        if requested_s is not None:
            took_s = self._monotonic_s() - requested_s
            latency_s = self._latency_s.get(node, took_s)
            self._latency_s[node] = latency_s + _WEIGHT * (took_s - latency_s)

    def _rank(self, peer: MemberId) -> tuple[int, int]:
        """Returns a sort key that orders peers by log2 of their latency.

        Each node breaks ties differently, to spread the load.
        """
        node = replica_of(peer)
        latency_us = int(1e6 * self._latency_s.get(node, 0.0))
        return latency_us.bit_length(), (node - self._me) & 0xFFFF
