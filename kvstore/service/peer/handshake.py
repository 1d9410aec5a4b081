"""Decides which nodes may talk to this one: those of its cluster, if their replica ids and data are
the ones that the cluster knows.

| what the sender says | what becomes of its stream |
| --- | --- |
| another cluster, or that this is another replica | refused |
| a life of the receiver that is not this one | refused; it is this node whose data are not known |
| a replica that was replaced, whomever it means | refused for good |
| the data of another process that is being heard | refused: somebody has copied them |
| another life of one that was not | refused for good |
| a release that does not know the cluster's feature level | refused |
| a replica that is not in the map yet | taken: the map of this node is not the newest |
| else, in the map | taken |

A node without a map knows those that its directory or its settings name, and believes any node of a
cluster that has begun: it may be the last to hear of it.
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
    """Why a stream is refused."""

    sentence: str
    is_final: bool = False
    """The objection is permanent: the sender has to stop."""


class Introductions:
    """What this node says of itself with its rounds, what it makes of what others say, and where
    they are reached."""

    def __init__(
        self,
        *,
        me: ReplicaId,
        life: int,
        level: int,
        process: int,
        addresses: AddressBook,
        initial_nodes: Mapping[str, str],
        cluster_id: Callable[[], str],
        is_heard: Callable[[ReplicaId], bool],
        on_unknown: Callable[[str], None],
    ) -> None:
        """`process` is a random number of this one; `is_heard` says whether a peer was heard of
        lately; `on_unknown` is told when others know this replica by other data."""
        self._me = me
        self._life = life
        self._level = level
        self._process = process
        self._addresses = addresses
        self._is_heard = is_heard
        self._cluster_id = cluster_id
        self._on_unknown = on_unknown
        self._map: ClusterMap | None = None
        # Said with every round, and of one map the same each time.
        self._own: dict[ReplicaId, Introduction] = {}
        self.version = 0
        """Rises when a stream that was taken may have to be refused."""
        nodes = repr(sorted(initial_nodes.items()))
        self._initial = _INITIAL + sha256(nodes.encode()).hexdigest()[:32]
        self.met: Final[dict[ReplicaId, Introduction]] = {me: self.own(me)}
        """The introductions of this node and of those that it has met."""

    def follow(self, cluster_map: ClusterMap) -> None:
        """There is a map, or a newer one."""
        self._map = cluster_map
        self.renew()
        self.version += 1

    def renew(self) -> None:
        """The introduction of this node may have changed."""
        self._own.clear()
        self.met[self._me] = self.own(self._me)

    def own(self, to: ReplicaId) -> Introduction:
        """The introduction of this node to `to`."""
        cluster = self._cluster_id() or self._initial
        own = self._own.get(to)
        if own is None or own.cluster != cluster:
            node = None if self._map is None else self._map.replica(to)
            own = self._own[to] = Introduction(
                cluster=cluster,
                life=self._life,
                receiver_life=0 if node is None else node.life,
                address=self._addresses.announced,
                level=self._level,
                process=self._process,
            )
        return own

    def meet(self, sender: ReplicaId, said: Introduction) -> None:
        """A stream of `sender` was taken."""
        self._addresses.hear(sender, said.address)
        before = self.met.get(sender)
        if before is not None and before.process != said.process:
            self.version += 1  # the one before may only hang, and go on later
        self.met[sender] = said

    def objection(self, sender: ReplicaId, to: ReplicaId, said: Introduction) -> Objection | None:
        """The objection to a peer that says it is `sender` and calls `to`; None: there is none."""
        known = self._cluster_id()
        has_begun = not said.cluster.startswith(_INITIAL)
        # A node that knows no cluster yet believes one that does: it may be the last to hear of it.
        if said.cluster not in (known, self._initial) and not (has_begun and not known):
            return Objection(
                f"this node belongs to another cluster than the sender's, {said.cluster}"
            )
        if self._map is not None and self._map.has_replaced(sender):
            # Also where it means another replica than this one: who lost all it had may know the
            # nodes only as they were in the beginning, and none of them is there any more.
            return self._objection_to_life(sender, said)
        if to != self._me or sender == self._me or not self._may_be_peer(sender, has_begun):
            has_moved = self._map is not None and self._map.level >= ELASTIC
            reason = "nodes were started with different --initial-nodes"
            return Objection(
                f"this is replica {self._me} and takes nothing from {sender} for {to}:"
                f" {'that one is elsewhere by now' if has_moved else reason}"
            )
        if said.receiver_life not in (0, self._life):
            sentence = f"cluster {said.cluster} knows replica {to} by other data"
            self._on_unknown(sentence)
            return Objection(sentence)
        return self._objection_to_life(sender, said) or self._objection_to_process(sender, said)

    def objection_to_this_node(self) -> str | None:
        """Why the map does not take this node's data for those of its replica; None: it does."""
        own = self.own(self._me)
        wrong = self._objection_to_life(self._me, own)
        return None if wrong is None else wrong.sentence

    def _may_be_peer(self, sender: ReplicaId, has_begun: bool) -> bool:
        if self._map is None:
            return self._addresses.knows(sender) or has_begun
        return sender < self._map.next_replica or has_begun

    def _objection_to_process(self, sender: ReplicaId, said: Introduction) -> Objection | None:
        if self._map is not None and said.level < self._map.level:
            return Objection(
                f"cluster {said.cluster} has feature level {self._map.level}, and the release of"
                f" replica {sender} knows only {said.level}: start a newer release there"
            )
        before = self.met.get(sender)
        if before is not None and before.process != said.process and self._is_heard(sender):
            return Objection(
                f"replica {sender} is at work in another process: one with the same data has to"
                " wait until that one is silent"
            )
        return None

    def _objection_to_life(self, sender: ReplicaId, said: Introduction) -> Objection | None:
        cluster_map = self._map
        if cluster_map is None:
            return None
        if cluster_map.has_replaced(sender):
            sentence = f"cluster {cluster_map.cluster_id} has replaced replica {sender} by another"
            return Objection(sentence, is_final=True)
        node = cluster_map.replica(sender)
        if node is not None and node.life not in (0, said.life):
            sentence = f"cluster {cluster_map.cluster_id} knows replica {sender} by other data"
            return Objection(sentence, is_final=True)
        return None
