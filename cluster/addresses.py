"""Tracks node addresses. From feature level 1 on, an address is a hint and a node may have several.

Addresses are tried in this order:

1. announced by the node itself
2. reported by another node
3. recorded in the cluster map
4. given in this node's settings
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.levels import ELASTIC
from kvstore.cluster.partition.map import NODES_MAX, ClusterMap, NodeInfo

_NOWHERE: Final = ":0"
"""The port that marks a placeholder address, which cannot be connected to."""


class AddressBook:
    """The known addresses of every node, ranked by how far their source can be trusted."""

    def __init__(
        self, me: ReplicaId, first: Mapping[ReplicaId, str], named: Mapping[str, str]
    ) -> None:
        """Starts with the addresses that are known without a cluster map.

        `initial` has the addresses of all nodes, including this one, for use until there is a map.
        `configured` has the addresses from the settings, by node name.
        """
        self._me = me
        self._first = dict(first)
        self._named = dict(named)
        self._map: ClusterMap | None = None
        self._heard: dict[ReplicaId, str] = {}
        self._told: dict[ReplicaId, str] = {}
        self._doubted: dict[ReplicaId, str] = {}
        """Announced or reported addresses that the map has since contradicted."""

    @property
    def announced(self) -> str:
        """The address that this node announces to its peers.

        From feature level 1 on, the address is empty until the node has determined it: the local
        cluster map may be stale, and peers would trust a wrong address.
        """
        has_levels = self._map is not None and self._map.level >= ELASTIC
        return self._heard.get(self._me, "") if has_levels else self.own

    @property
    def own(self) -> str:
        """This node's address, as far as the node knows."""
        info = None if self._map is None else self._map.replica(self._me)
        return self._heard.get(self._me) or (
            self._first[self._me] if info is None else info.address
        )

    def follow(self, cluster_map: ClusterMap) -> None:
        """Adopts a first or newer cluster map, which usually supersedes the addresses that peers
        announced or reported earlier.

        A lagging node replays outdated addresses from its log, however, so superseded addresses are
        still tried as a last resort.
        """
        before, self._map = self._map, cluster_map
        for known in (self._heard, self._told):
            for replica in list(known):
                if replica != self._me and self._is_outdated(replica, known[replica], before):
                    self._doubted[replica] = known.pop(replica)
        for replica in filter(cluster_map.has_replaced, list(self._doubted)):
            del self._doubted[replica]

    def hear(self, replica: ReplicaId, address: str) -> None:
        """Records the address that a node announced for itself.

        Any other node's claim to that address is dropped, unless the claim is this node's: this
        node has verified its own address, so the sender must have moved away earlier.
        """
        if not address or (replica != self._me and address == self._heard.get(self._me)):
            return
        for other, at in list(self._heard.items()):
            if at == address:
                del self._heard[other]
        if self.knows(replica) or len(self._heard) < NODES_MAX:
            self._heard[replica] = address

    def learn(self, replica: ReplicaId, address: str) -> None:
        """Records a peer's address as another node reports it.

        The peer need not be known here: it may have joined while this node was down, and such peers
        may be the only nodes left.
        """
        if address.endswith(_NOWHERE) or (self._map and self._map.has_replaced(replica)):
            return
        if self.knows(replica) or len(self._told) < NODES_MAX:
            self._told[replica] = address

    def ways(self) -> dict[ReplicaId, tuple[str, ...]]:
        """Returns the addresses to try for each peer, in order."""
        if self._map is not None and self._map.replica(self._me) is not None:
            ways = {node.replica: self._ways_to(node) for node in self._map.nodes}
        else:  # this node has just joined, and its first addresses may be stale by now
            ways = {each: self._in_turn(each, address) for each, address in self._first.items()}
        for replica, address in (*self._heard.items(), *self._told.items()):
            ways.setdefault(replica, (address,))
        return {replica: ways[replica] for replica in sorted(ways) if replica != self._me}

    def current(self) -> dict[ReplicaId, str]:
        """Returns the best known address of each node, with no address used twice."""
        found = {self._me: self.own}
        ways, taken = self.ways(), {self.own}
        for replica in sorted(ways, key=lambda each: each not in self._heard):
            free = [address for address in ways[replica] if address not in taken]
            found[replica] = free[0] if free else nowhere(replica)
            taken.add(found[replica])
        return found

    def _ways_to(self, node: NodeInfo) -> tuple[str, ...]:
        if self._map is None or self._map.level < ELASTIC:
            return (node.address,)
        return self._in_turn(node.replica, node.address, self._named.get(node.node_id))

    def _in_turn(self, replica: ReplicaId, *others: str | None) -> tuple[str, ...]:
        """Returns the addresses to try for `replica`, most trusted first.

        The order is: announced by the node, reported by another node, `others`, superseded. Returns
        a placeholder if no address is usable.
        """
        first, last = (
            (self._heard.get(replica), self._told.get(replica)),
            self._doubted.get(replica),
        )
        known = (*first, *others, last)
        ways = [each for each in known if each and each != self.own and not each.endswith(_NOWHERE)]
        return tuple(dict.fromkeys(ways)) or (nowhere(replica),)

    def _is_outdated(self, replica: ReplicaId, address: str, before: ClusterMap | None) -> bool:
        """Returns whether the cluster map's change since the map `before` supersedes `address`."""
        was = None if before is None else before.replica(replica)
        now = None if self._map is None else self._map.replica(replica)
        if was is None or now is None:
            return self._map is not None and self._map.has_replaced(replica)
        return now.address not in (was.address, address)

    def knows(self, replica: ReplicaId) -> bool:
        """Returns whether `replica` is in the cluster map or among the initial addresses."""
        known = self._map is not None and self._map.replica(replica) is not None
        return known or replica in self._first


def moves_of(cluster_map: ClusterMap, said: Mapping[ReplicaId, str]) -> dict[ReplicaId, str]:
    """Returns the new address of each node whose entry in `cluster_map` is out of date.

    `announced` has the address that each node announces for itself. A node whose address was taken
    over by another gets a placeholder until it announces a new one, because clients of release
    0.1.0 reject a map with duplicate addresses.
    """
    taken = {address: replica for replica, address in said.items()}
    moves = {}
    for node in cluster_map.nodes:
        address = said.get(node.replica, node.address)
        if taken.get(address, node.replica) != node.replica:
            address = nowhere(node.replica)
        if address != node.address:
            moves[node.replica] = address
    return moves


def nowhere(replica: ReplicaId) -> str:
    """Returns a placeholder address for `replica`: a distinct loopback address with port 0."""
    return f"127.{replica >> 16 & 255}.{replica >> 8 & 255}.{replica & 255}{_NOWHERE}"
