"""Decides which peers this node accepts: cluster members with the expected replica id and data.

A node's data are identified by a random id, its *incarnation*. "The map" is the cluster map.

| the sender's handshake shows | its stream is |
| --- | --- |
| another cluster, or another replica as the receiver | refused |
| another incarnation of the receiver | refused; this node's data are the unknown ones |
| a replica that was replaced, whatever the receiver | refused permanently |
| the same data as another live process | refused: the data were copied |
| an unknown incarnation of a current replica | refused permanently |
| a release that lacks the cluster's feature level | refused |
| a replica that is not in the map yet | accepted: this node's map is outdated |
| any other replica in the map | accepted |

A node without a map accepts the peers named in its data directory or settings. It also trusts any
node of a cluster that has already formed, since it may be the last to learn of that.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from hashlib import sha256
from typing import Final

from kvstore.cluster.addresses import AddressBook
from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.levels import ELASTIC
from kvstore.cluster.partition.map import ClusterMap
from kvstore.net.wire.peer import Introduction

_INITIAL: Final = "initial-"


@dataclass(frozen=True, slots=True)
class Objection:
    """The reason why this node rejects a peer's handshake, and thereby its Raft stream."""

    sentence: str
    is_final: bool = False
    """Whether the refusal is permanent, so that the sender must stop."""


class Introductions:
    """Builds the handshake that this node sends with its batches of Raft messages, checks its
    peers' handshakes, and learns the peers' addresses from them."""

    def __init__(
        self,
        *,
        me: ReplicaId,
        incarnation: int,
        level: int,
        process: int,
        addresses: AddressBook,
        initial_nodes: Mapping[str, str],
        cluster_id: Callable[[], str],
        is_heard: Callable[[ReplicaId], bool],
        on_unknown: Callable[[str], None],
    ) -> None:
        """`incarnation` is the random id of this node's data, and `process` that of this process.

        `has_recent_contact` returns whether a peer has sent a message recently.
        `on_incarnation_mismatch` is called if a peer has recorded another incarnation for this
        node.
        """
        self._me = me
        self._incarnation = incarnation
        self._level = level
        self._process = process
        self._addresses = addresses
        self._is_heard = is_heard
        self._cluster_id = cluster_id
        self._on_unknown = on_unknown
        self._map: ClusterMap | None = None
        # Sent with every round, and cached until the map changes.
        self._own: dict[ReplicaId, Introduction] = {}
        self.version = 0
        """Increases whenever accepted streams must be checked again."""
        nodes = repr(sorted(initial_nodes.items()))
        self._initial = _INITIAL + sha256(nodes.encode()).hexdigest()[:32]
        self.met: Final[dict[ReplicaId, Introduction]] = {me: self.own(me)}
        """The latest accepted handshake of each peer, and this node's own, by replica id."""

    def follow(self, cluster_map: ClusterMap) -> None:
        """Switches to a new cluster map, and has all accepted streams checked against it."""
        self._map = cluster_map
        self.renew()
        self.version += 1

    def renew(self) -> None:
        """Rebuilds this node's handshake, whose content may have changed."""
        self._own.clear()
        self.met[self._me] = self.own(self._me)

    def own(self, to: ReplicaId) -> Introduction:
        """Returns this node's handshake for the peer `to`."""
        cluster = self._cluster_id() or self._initial
        own = self._own.get(to)
        if own is None or own.cluster != cluster:
            node = None if self._map is None else self._map.replica(to)
            own = self._own[to] = Introduction(
                cluster=cluster,
                incarnation=self._incarnation,
                receiver_incarnation=0 if node is None else node.incarnation,
                address=self._addresses.announced,
                level=self._level,
                process=self._process,
            )
        return own

    def meet(self, sender: ReplicaId, said: Introduction) -> None:
        """Stores the `handshake` of an accepted stream from `sender`, and the address in it."""
        self._addresses.hear(sender, said.address)
        before = self.met.get(sender)
        if before is not None and before.process != said.process:
            self.version += 1  # the previous process may only be paused, and resume
        self.met[sender] = said

    def objection(self, sender: ReplicaId, to: ReplicaId, said: Introduction) -> Objection | None:
        """Checks the `handshake` of a stream from `sender` to `to`. Returns why the stream is
        rejected, or None if it is accepted."""
        known = self._cluster_id()
        has_begun = not said.cluster.startswith(_INITIAL)
        # A node without a cluster id trusts a peer that has one: it may be the last to learn it.
        if said.cluster not in (known, self._initial) and not (has_begun and not known):
            return Objection(
                f"this node belongs to another cluster than the sender's, {said.cluster}"
            )
        if self._map is not None and self._map.has_replaced(sender):
            # This holds even if the sender addresses another replica. A wiped node may know only
            # the founders, all of which may have been replaced.
            return self._objection_to_incarnation(sender, said)
        if to != self._me or sender == self._me or not self._may_be_peer(sender, has_begun):
            has_moved = self._map is not None and self._map.level >= ELASTIC
            reason = "nodes were started with different --initial-nodes"
            return Objection(
                f"this is replica {self._me} and rejects messages from {sender} for {to}:"
                f" {'that node has another address now' if has_moved else reason}"
            )
        if said.receiver_incarnation not in (0, self._incarnation):
            sentence = f"cluster {said.cluster} knows replica {to} by another incarnation"
            self._on_unknown(sentence)
            return Objection(sentence)
        return self._objection_to_incarnation(sender, said) or self._objection_to_process(
            sender, said
        )

    def objection_to_this_node(self) -> str | None:
        """Returns an error message if the cluster map shows that this node's replica was replaced,
        or records another id (incarnation) for its data. Returns None otherwise."""
        own = self.own(self._me)
        wrong = self._objection_to_incarnation(self._me, own)
        return None if wrong is None else wrong.sentence

    def _may_be_peer(self, sender: ReplicaId, has_begun: bool) -> bool:
        if self._map is None:
            return self._addresses.knows(sender) or has_begun
        return sender < self._map.next_replica or has_begun

    def _objection_to_process(self, sender: ReplicaId, said: Introduction) -> Objection | None:
        """Rejects a sender whose release is too old for the cluster, or whose data are in use by
        another running process. Returns None otherwise."""
        if self._map is not None and said.level < self._map.level:
            return Objection(
                f"cluster {said.cluster} has feature level {self._map.level}, and the release of"
                f" replica {sender} supports only {said.level}: start a newer release there"
            )
        before = self.met.get(sender)
        if before is not None and before.process != said.process and self._is_heard(sender):
            return Objection(
                f"replica {sender} is running in another process: a process with the same data"
                f" must wait until that one has stopped"
            )
        return None

    def _objection_to_incarnation(self, sender: ReplicaId, said: Introduction) -> Objection | None:
        """Permanently rejects a sender that was replaced, or whose data have another id
        (incarnation) than the cluster map records. Returns None otherwise."""
        cluster_map = self._map
        if cluster_map is None:
            return None
        if cluster_map.has_replaced(sender):
            sentence = f"cluster {cluster_map.cluster_id} has replaced replica {sender} by another"
            return Objection(sentence, is_final=True)
        node = cluster_map.replica(sender)
        if node is not None and node.incarnation not in (0, said.incarnation):
            sentence = (
                f"cluster {cluster_map.cluster_id} knows replica {sender} by another incarnation"
            )
            return Objection(sentence, is_final=True)
        return None
