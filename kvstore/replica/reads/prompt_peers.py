"""Chooses the peers that a node asks whether it still leads: as few as make a majority with it.

A read waits for their answers, and each peer that is asked spends processor time. So the node asks
those that usually answer soonest. Now and then it asks all, to learn how soon they answer. It also
asks all while one of those that it chose keeps it waiting.

If a peer dies after it was asked, the next heartbeat confirms the reads that wait: it goes to all.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from kvstore.cluster.ids import MemberId, ReplicaId, replica_of
from kvstore.cluster.membership import PeerContacts
from kvstore.cluster.raft.configuration import Configuration

_ALL_EVERY: Final = 64
"""One of so many rounds of questions goes to all peers."""
_LATE_S: Final = 0.02
_WEIGHT: Final = 0.25
"""The share that the newest answer has in the usual time."""


class PromptPeers:
    """See the module."""

    def __init__(
        self, me: ReplicaId, contacts: PeerContacts, monotonic_s: Callable[[], float]
    ) -> None:
        self._me = me
        self._contacts = contacts
        self._monotonic_s = monotonic_s
        self._usual_s: dict[ReplicaId, float] = {}
        self._asked_s: dict[ReplicaId, float] = {}
        """When those were asked that have not answered since."""
        self._rounds = 0
        self._asks_all = True

    def of(self, configuration: Configuration, peers: Sequence[MemberId]) -> Sequence[MemberId]:
        """Those to ask among the `peers` of a group which this node leads."""
        if self._asks_all or configuration.outgoing:
            return peers
        voters = [
            peer
            for peer in peers
            if peer in configuration.voters and self._contacts.is_heard(replica_of(peer))
        ]
        enough = len(configuration.voters) // 2
        if len(voters) < enough:
            return peers
        voters.sort(key=self._rank)
        return voters[:enough]

    def on_asked(self, nodes: Sequence[ReplicaId]) -> None:
        """A round of questions goes to `nodes`."""
        now_s = self._monotonic_s()
        self._rounds += 1
        self._asks_all = self._rounds % _ALL_EVERY == 0
        for node in nodes:
            if now_s - self._asked_s.setdefault(node, now_s) > _LATE_S:
                self._asks_all = True

    def on_answer(self, node: ReplicaId) -> None:
        """`node` has answered."""
        asked_s = self._asked_s.pop(node, None)
        if asked_s is not None:
            took_s = self._monotonic_s() - asked_s
            usual_s = self._usual_s.get(node, took_s)
            self._usual_s[node] = usual_s + _WEIGHT * (took_s - usual_s)

    def _rank(self, peer: MemberId) -> tuple[int, int]:
        """By the power of two of the usual time: among equals, each node asks another one first."""
        node = replica_of(peer)
        usual_us = int(1e6 * self._usual_s.get(node, 0.0))
        return usual_us.bit_length(), (node - self._me) & 0xFFFF
