"""Tracks the other nodes: their addresses, their incarnations and the links to them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from random import Random

import structlog

from kvstore.cluster.addresses import AddressBook
from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.membership import PeerContacts
from kvstore.cluster.partition.map import ClusterMap
from kvstore.errors import ResourceExhausted
from kvstore.net.wire.peer import Introduction
from kvstore.node.local_member import LocalMember
from kvstore.node.seams import OpenPeerLinks, PeerLinks
from kvstore.service.peer.handshake import Introductions
from kvstore.service.peer.peer_service import PeerService
from kvstore.system.environment import GroupMessage, Worker

_log = structlog.get_logger("kvstore.node")


class Peers:
    """Keeps the address book, handshakes, failure detector and links to peers consistent.

    No link opens before the first call of `follow`.
    """

    def __init__(
        self,
        *,
        local_member: LocalMember,
        incarnation: int,
        level: int,
        initial_nodes: Mapping[str, str],
        cluster_id: Callable[[], str],
        contacts: PeerContacts,
        open_links: OpenPeerLinks,
        random: Random,
        on_incarnation_ended: Callable[[str], None],
    ) -> None:
        """`on_incarnation_ended` is called with the reason if peers have recorded a different
        incarnation of this node's data."""
        self._me = local_member.me
        self._contacts = contacts
        self._book = AddressBook(local_member.me, local_member.addresses, initial_nodes)
        self._introductions = Introductions(
            me=local_member.me,
            incarnation=incarnation,
            level=level,
            process=random.getrandbits(64),
            addresses=self._book,
            initial_nodes=initial_nodes,
            cluster_id=cluster_id,
            is_heard=contacts.is_heard,
            on_unknown=on_incarnation_ended,
        )
        self._links = open_links(
            local_member.me, self._introductions.own, on_incarnation_ended, random
        )

    @property
    def links(self) -> PeerLinks:
        """The transport to the peers."""
        return self._links

    @property
    def met(self) -> Mapping[ReplicaId, Introduction]:
        """The handshakes of this node and of the peers that it has met."""
        return self._introductions.met

    def service(
        self,
        on_meet: Callable[[ReplicaId], None],
        receive: Callable[[ReplicaId, list[GroupMessage]], None],
    ) -> PeerService:
        """Returns the service for incoming peer streams. It calls `on_meet` for each one
        accepted."""

        def meet(peer: ReplicaId, said: Introduction) -> None:
            self._introductions.meet(peer, said)
            self.follow()
            on_meet(peer)

        return PeerService(self._introductions, meet, receive)

    def replica_at(self, address: str) -> ReplicaId | None:
        """Returns the peer at `address`, or None if there is none."""
        at = [to for to, ways in self._book.ways().items() if ways[0] == address]
        return at[-1] if at else None

    @property
    def own_address(self) -> str:
        """The address that the peers have for this node."""
        return self._book.own

    def addresses(self) -> dict[ReplicaId, str]:
        """Returns the known addresses of all nodes, including this one."""
        return self._book.current()

    def tried(self) -> list[str]:
        """Returns every address at which this node tries to reach a peer."""
        ways = self._book.ways().values()
        return list(dict.fromkeys(address for each in ways for address in each))

    def learn(self, addresses: Mapping[ReplicaId, str]) -> None:
        """Adds the peer addresses that another node has reported."""
        for replica, address in addresses.items():
            self._book.learn(replica, address)
        self.follow()

    def settle_at(self, address: str) -> None:
        """Sets the address that this node announces for as long as it runs."""
        self._book.hear(self._me, address)
        self._introductions.renew()
        self.follow()

    def follow(self) -> None:
        """Updates the failure detector and the links to cover exactly the currently known peers."""
        ways = self._book.ways()
        self._contacts.watch(ways)
        self._links.follow(ways)

    def follow_map(self, cluster_map: ClusterMap) -> str | None:
        """Adopts a new map. Returns why the map rejects this node's incarnation, or None."""
        self._book.follow(cluster_map)
        self._introductions.follow(cluster_map)
        self.follow()
        return self._introductions.objection_to_this_node()

    async def close(self) -> None:
        """Closes all links."""
        await self._links.close()


class KeptIncarnations:
    """Makes the incarnations in the cluster map durable as soon as they change.

    After a crash, and until the node reaches a majority again, only these incarnations distinguish
    a peer with a wiped disk from an intact peer.
    """

    def __init__(
        self, flush: Callable[[], None], flush_worker: Worker, fail: Callable[[BaseException], None]
    ) -> None:
        """`flush` flushes the engine, and `fail` fails the host."""
        self._flush = flush
        self._flush_worker = flush_worker
        self._fail = fail
        self._incarnations: dict[ReplicaId, int] = {}

    def follow_map(self, cluster_map: ClusterMap) -> None:
        """Flushes the engine, which stores the map, if an incarnation has changed."""
        incarnations = {node.replica: node.incarnation for node in cluster_map.nodes}
        if incarnations != self._incarnations:
            self._incarnations = incarnations
            self._flush_worker.submit(self._flush, self._on_flushed)

    def _on_flushed(self, outcome: BaseException | None) -> None:
        # A full disk is not fatal: space may return, and the commit log has the same data.
        if isinstance(outcome, BaseException) and not isinstance(outcome, ResourceExhausted):
            self._fail(outcome)
        elif outcome is None:
            known = sorted(
                replica for replica, incarnation in self._incarnations.items() if incarnation
            )
            _log.info("incarnations are on stable storage", replicas=known)
