"""Tracks the other nodes: their addresses, the ids of their data, and the links to them."""

from collections.abc import Callable, Iterable, Mapping
from random import Random
from typing import Final

import structlog

from kvstore.cluster.addresses import AddressBook
from kvstore.cluster.ids import META_GROUP, ReplicaId, replica_of
from kvstore.cluster.membership import PeerContacts
from kvstore.cluster.neighbors import Neighbors
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.partition.meta import why_data_is_needed
from kvstore.errors import ResourceExhausted
from kvstore.net.wire.peer import PeerHandshake
from kvstore.server.node.dependencies import OpenPeerLinks, PeerLinks
from kvstore.server.node.local_member import LocalMember
from kvstore.server.replica.host import Host
from kvstore.server.service.peer.handshake import PeerHandshakes
from kvstore.server.service.peer.peer_service import PeerService
from kvstore.server.service.peer.rejection import HandshakeRejection, rejection_from_peer
from kvstore.server.service.peer.watermarks import PeerWatermarks
from kvstore.system.environment import GroupMessage, Worker

MONITOR_AFTER_CALL_TICKS: Final = 600
"""How long a node keeps monitoring a peer after the last call that it forwarded there."""
_STARTING_TICKS: Final = 10
"""How long a restarted peer gets no leaderships. In that time, all links to the peer are opened
again, and the peer learns the newest users, without which it would refuse calls."""

_log = structlog.get_logger("kvstore.node")


class Peers:
    """Tracks the other nodes: their addresses, handshakes and liveness, and the links to them.

    No link opens before the first call of `refresh_addresses`.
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
        process: int,
        watermarks: PeerWatermarks,
        on_refused: Callable[[HandshakeRejection], None],
    ) -> None:
        """Sets up the address book, the handshakes and the links to this node's peers.

        `incarnation` is the random id of this node's data, and `process` that of this process.
        `on_refused` is called if a peer rejects the data permanently.
        """
        self._me = local_member.me
        self._contacts = contacts
        self._is_disconnected = False
        self.watermarks: Final = watermarks
        self._address_book = AddressBook(local_member.me, local_member.addresses, initial_nodes)
        self._candidate_addresses: dict[ReplicaId, tuple[str, ...]] = {}
        self._replica_at: dict[str, ReplicaId] = {}
        self._neighbors = Neighbors(local_member.me, MONITOR_AFTER_CALL_TICKS)
        self._linked_observers: list[ReplicaId] = []
        self._introductions = PeerHandshakes(
            me=local_member.me,
            incarnation=incarnation,
            level=level,
            process=process,
            addresses=self._address_book,
            initial_nodes=initial_nodes,
            cluster_id=cluster_id,
            has_recent_contact=contacts.is_alive,
            on_incarnation_mismatch=on_refused,
            watermarks=watermarks,
        )
        self._links = open_links(
            local_member.me,
            self._introductions.handshake_for,
            lambda message: on_refused(rejection_from_peer(message)),
            random,
        )

    @property
    def me(self) -> ReplicaId:
        """This node's replica id."""
        return self._me

    @property
    def links(self) -> PeerLinks:
        """The transport to the peers."""
        return self._links

    @property
    def handshakes(self) -> Mapping[ReplicaId, PeerHandshake]:
        """The latest handshake of each peer that has connected, and this node's own."""
        return self._introductions.by_replica

    @property
    def release_warnings(self) -> list[str]:
        """What to do about each peer that is refused because its release is too old."""
        return self._introductions.release_warnings

    def handshake_for(self, peer: ReplicaId) -> PeerHandshake:
        """Returns this node's handshake for `peer`."""
        return self._introductions.handshake_for(peer)

    def service(
        self,
        on_handshake: Callable[[ReplicaId], None],
        receive: Callable[[ReplicaId, list[GroupMessage]], None],
        on_arriving: Callable[[ReplicaId], None],
    ) -> PeerService:
        """Returns the gRPC service for incoming peer streams.

        The service calls `on_handshake` for each stream that it accepts, and passes the stream's
        messages to `receive`. It calls `on_arriving` while messages arrive in parts.
        """

        def meet(peer: ReplicaId, handshake: PeerHandshake) -> None:
            before = self.handshakes.get(peer)
            if before is not None and before.process != handshake.process:
                # This also replaces what the last process has announced when it stopped.
                self._contacts.record_unfit(peer, accepts_entries=True, for_ticks=_STARTING_TICKS)
            self._introductions.record_accepted(peer, handshake)
            self.refresh_addresses()
            on_handshake(peer)

        return PeerService(self._introductions, meet, receive, on_arriving)

    def disconnect(self, reason: str) -> None:
        """Closes all links, and refuses all peers with `reason`, for as long as the node runs."""
        self._is_disconnected = True
        self._introductions.refuse_all(reason)
        self._update_links()

    @property
    def refused_callers(self) -> Mapping[ReplicaId, str]:
        """The addresses of the peers that have called this node since it has disconnected."""
        return self._introductions.refused_callers

    def record_forwarded_call(self, address: str) -> ReplicaId | None:
        """Records that this node forwards an RPC to `address`, and returns the peer there.

        That peer is then monitored for a while. Returns None if no peer has this address.
        """
        peer = self._replica_at.get(address)
        if peer is not None and self._neighbors.record_forwarded_call(peer):
            self._update_links()
        return peer

    @property
    def own_address(self) -> str:
        """The address that the peers have for this node."""
        return self._address_book.own

    def addresses(self) -> dict[ReplicaId, str]:
        """Returns the known addresses of all nodes, including this one."""
        return self._address_book.current()

    def candidate_addresses(self) -> list[str]:
        """Returns every address at which this node tries to reach a peer."""
        candidates = self._address_book.candidates().values()
        return list(dict.fromkeys(address for each in candidates for address in each))

    def learn_addresses(self, addresses: Mapping[ReplicaId, str]) -> None:
        """Adds the peer addresses that another node has reported."""
        for replica, address in addresses.items():
            self._address_book.record_reported(replica, address)
        self.refresh_addresses()

    def learn_voters(self, voters: Iterable[ReplicaId]) -> None:
        """Links to the meta group's voters that another node has reported."""
        self._neighbors.record_reported_voters(voters)
        self._update_links()

    def set_own_address(self, address: str) -> None:
        """Sets the address that this node announces for as long as it runs."""
        self._address_book.record_announced(self._me, address)
        self._introductions.rebuild_own()
        self.refresh_addresses()

    def refresh_addresses(self) -> None:
        """Updates the failure detector and the links after a change to the address book."""
        self._candidate_addresses = self._address_book.candidates()
        self._replica_at = {
            candidates[0]: peer for peer, candidates in self._candidate_addresses.items()
        }
        self._update_links()

    def update_neighbors(self, host: Host) -> None:
        """Recomputes the peers that this node monitors (its neighbors) from the leaders and members
        of its Raft groups.
        """
        voters: set[ReplicaId] = set()
        members: set[ReplicaId] = set()
        for group, replica in host.replicas.items():
            is_meta = group == META_GROUP
            found = voters if is_meta else members
            found.update(map(replica_of, replica.voters if is_meta else replica.members))
            if replica.leader is not None:  # a lagging replica's log may not list its leader
                found.add(replica.leader)
        if self._neighbors.update_groups(frozenset(voters), frozenset(members)):
            self._update_links()

    def tick(self) -> None:
        """Updates the links to peers if the set of peers that need a link may have changed.

        That happens when a peer starts or stops monitoring this node, and when this node has
        not forwarded an RPC to a peer for a while.
        """
        self._introductions.tick()
        if self._neighbors.tick() or self._linked_observers != list(self._contacts.observers):
            self._update_links()

    def _update_links(self) -> None:
        """Monitors exactly this node's neighbors (cluster/neighbors.py), and keeps links to them
        and to the peers that monitor this node."""
        self._contacts.set_tracked(
            self._neighbors.select(self._candidate_addresses), self._candidate_addresses
        )
        self._linked_observers = list(self._contacts.observers)
        linked = () if self._is_disconnected else (*self._contacts.peers, *self._linked_observers)
        self._links.set_peers({peer: self._candidate_addresses[peer] for peer in linked})

    def apply_map(self, cluster_map: ClusterMap) -> HandshakeRejection | None:
        """Adopts a new cluster map. Returns why the cluster no longer accepts this node, or None.

        There are two possible reasons. The map may have replaced this node's replica id. Or the
        map may record a different incarnation (the random id of the node's data), as happens
        after the disk was wiped.
        """
        self._address_book.update_map(cluster_map)
        self._introductions.update_map(cluster_map)
        self._neighbors.update_map(cluster_map)
        self.refresh_addresses()
        return self._introductions.check_own_incarnation()

    async def close(self) -> None:
        """Closes all links."""
        await self._links.close()


class NeighborUpdater:
    """Periodically updates which peers this node monitors, as its Raft groups change members."""

    def __init__(self, host: Host, peers: Peers) -> None:
        self._host = host
        self._peers = peers
        self._rounds_seen = -1

    def tick(self) -> None:
        """Updates the monitored peers, at most once per election timeout. Call this after the
        host's tick.
        """
        host = self._host
        is_due = self._rounds_seen < 0 or host.ticks % host.config.election_ticks_min == 0
        if is_due and host.rounds != self._rounds_seen:  # groups change only during rounds
            self._rounds_seen = host.rounds
            self._peers.update_neighbors(host)


class MapFlusher:
    """Makes the cluster map durable as soon as it changes what a node needs after a crash.

    Until the node reaches a majority again, only its stored map tells it:

    - the incarnations of its peers, and so whether a peer's disk was wiped;
    - their addresses, and whether the feature level allows new ones;
    - which of them may hold a last copy, and so must not be refused as outdated;
    - its own partitions, which it must be able to show to `kvstore recover`.
    """

    def __init__(
        self,
        me: ReplicaId,
        flush: Callable[[], None],
        flush_worker: Worker,
        fail: Callable[[BaseException], None],
    ) -> None:
        """`flush` flushes the engine and runs on `flush_worker`. `fail` reports a fatal error."""
        self._me = me
        self._partitions: frozenset[int] = frozenset()
        self._flush = flush
        self._flush_worker = flush_worker
        self._fail = fail
        self._incarnations: dict[ReplicaId, int] = {}
        self._essentials: object = None

    def on_map(self, cluster_map: ClusterMap) -> None:
        """Flushes the engine, which stores the cluster map, if `cluster_map` has such a change."""
        nodes = {
            node.replica: (
                node.incarnation,
                node.address,
                bool(why_data_is_needed(cluster_map, node.replica)),
            )
            for node in cluster_map.nodes
        }
        before, self._partitions = self._partitions, frozenset(cluster_map.partitions_of(self._me))
        if nodes != self._essentials or self._partitions - before:
            self._essentials = nodes
            self._incarnations = {node.replica: node.incarnation for node in cluster_map.nodes}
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
