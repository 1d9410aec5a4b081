"""Decides which peers this node accepts: cluster members with the expected replica id and data.

A node's data are identified by a random id, its *incarnation*. "The map" is the cluster map.

| the sender's handshake shows | its stream is |
| --- | --- |
| another cluster, or another replica as the receiver | refused |
| another incarnation of the receiver | refused; this node's data are the unknown ones |
| a replaced replica, but a later recovery | refused; this node's map is the outdated one |
| a replica that was replaced, whatever the receiver | refused permanently |
| less of either commit log than was seen before | refused: see `watermarks.py` |
| the same data as another live process | refused: the data were copied |
| an unknown incarnation of a current replica | refused permanently |
| a release that lacks the base level, or the cluster's feature level | refused |
| a replica that is not in the map yet | accepted: this node's map is outdated |
| any other replica in the map | accepted |

A node without a map accepts the peers named in its data directory or settings. It also trusts any
node of a cluster that has already formed, since it may be the last to learn of that.

A random number for each process distinguishes a running node from a second process started on a
copy of its data. Peers keep talking to the process that they already hear from, and switch only
after an election timeout of silence.
"""

from collections.abc import Callable, Mapping
from hashlib import sha256
from typing import Final

from kvstore.cluster.addresses import AddressBook
from kvstore.cluster.errors import REPLACED, UNKNOWN_TO_RECOVERY
from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.levels import BASE_LEVEL, BASE_RELEASE, RELEASE, ROWS
from kvstore.cluster.lineage import was_skipped
from kvstore.cluster.partition.map import NODES_MAX, ClusterMap
from kvstore.net.wire.peer import PeerHandshake
from kvstore.server.service.peer.rejection import Cause, HandshakeRejection
from kvstore.server.service.peer.watermarks import PeerWatermarks

_INITIAL_PREFIX: Final = "initial-"
_TOO_OLD_TICKS: Final = 100
"""How long the status names a peer that is too old, after its last call."""


def has_joined_cluster(handshake: PeerHandshake) -> bool:
    """Returns whether the sender of `handshake` belongs to a cluster that has formed."""
    return not handshake.cluster.startswith(_INITIAL_PREFIX)


def _initial_cluster_id(nodes: Mapping[str, str]) -> str:
    """Returns the id that the initial `nodes` use until they have founded their cluster."""
    return _INITIAL_PREFIX + sha256(repr(sorted(nodes.items())).encode()).hexdigest()[:32]


def reject_removed(cluster_map: ClusterMap, replica: ReplicaId) -> HandshakeRejection:
    """Returns the rejection of `replica`, which `cluster_map` has replaced or removed."""
    finding, cause = f"{REPLACED} {replica} by another", Cause.REPLACED
    if was_skipped(cluster_map.recoveries, replica):
        finding, cause = UNKNOWN_TO_RECOVERY, Cause.UNKNOWN_TO_RECOVERY
    message = f"cluster {cluster_map.cluster_id} {finding}"
    return HandshakeRejection(message, is_permanent=True, cause=cause)


class PeerHandshakes:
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
        has_recent_contact: Callable[[ReplicaId], bool],
        on_incarnation_mismatch: Callable[[HandshakeRejection], None],
        watermarks: PeerWatermarks,
    ) -> None:
        """Prepares to build this node's handshakes and to check those of its peers.

        `incarnation` is the random id of this node's data, and `process` is the random id of
        this process. `has_recent_contact` returns whether a peer has sent a message recently.
        `on_incarnation_mismatch` is called if a peer has recorded a different incarnation for
        this node.
        """
        self._me = me
        self._incarnation = incarnation
        self._level = level
        self._process = process
        self._addresses = addresses
        self._has_recent_contact = has_recent_contact
        self._cluster_id = cluster_id
        self._known_cluster_id = ""
        self._on_incarnation_mismatch = on_incarnation_mismatch
        self._watermarks = watermarks
        self._map: ClusterMap | None = None
        self._refusal = ""
        self.refused_callers: Final[dict[ReplicaId, str]] = {}
        """The address of each peer that has called this node since it has begun to refuse all."""
        self._too_old: dict[ReplicaId, tuple[str, int]] = {}
        """For each peer that was refused for its release: why, and the ticks left to say so."""
        # Sent with every batch, and cached until its content changes.
        self._own: dict[ReplicaId, PeerHandshake] = {}
        self._own_progress = watermarks.progress
        self.version = 0
        """Increases whenever accepted streams must be checked again."""
        self._initial_cluster_id = self._mapped_cluster_id = _initial_cluster_id(initial_nodes)
        self.by_replica: Final[dict[ReplicaId, PeerHandshake]] = {me: self.handshake_for(me)}
        """The latest accepted handshake of each peer, and this node's own, by replica id."""

    def update_map(self, cluster_map: ClusterMap) -> None:
        """Switches to a new cluster map, and has all accepted streams checked against it."""
        self._map = cluster_map
        self._watermarks.update_map(cluster_map)
        # An initial node that starts late has the original list, whatever this node's settings say.
        nodes = {str(node.node_id): node.address for node in cluster_map.nodes}
        self._mapped_cluster_id = _initial_cluster_id(nodes)
        self.rebuild_own()
        self.version += 1

    @property
    def release_warnings(self) -> list[str]:
        """What to do about each peer that was lately refused because its release is too old."""
        return [problem for problem, _ in self._too_old.values()]

    def tick(self) -> None:
        """Forgets the refused peers that have stopped calling."""
        if self._too_old:
            self._too_old = {
                peer: (problem, ticks - 1)
                for peer, (problem, ticks) in self._too_old.items()
                if ticks > 1
            }

    def refuse_all(self, reason: str) -> None:
        """Refuses every peer from now on, also on the streams that were accepted."""
        self._refusal = reason
        self.version += 1

    def rebuild_own(self) -> None:
        """Rebuilds this node's handshake, whose content may have changed."""
        self._own.clear()
        self.by_replica[self._me] = self.handshake_for(self._me)

    def handshake_for(self, to: ReplicaId) -> PeerHandshake:
        """Returns this node's handshake for the peer `to`."""
        # A node that has learned its cluster's id keeps it.
        self._known_cluster_id = self._known_cluster_id or self._cluster_id()
        cluster = self._known_cluster_id or self._initial_cluster_id
        if self._own_progress is not self._watermarks.progress:
            self._own_progress = self._watermarks.progress
            self._own.clear()
        own = self._own.get(to)
        if own is None or own.cluster != cluster:
            node = None if self._map is None else self._map.replica(to)
            # An initial node that has never started may have an older release than the cluster.
            level = self._map.level if self._map and node and node.incarnation else BASE_LEVEL
            own = self._own[to] = PeerHandshake(
                cluster=cluster,
                incarnation=self._incarnation,
                receiver_incarnation=0 if node is None else node.incarnation,
                address=self._addresses.announced,
                level=self._level,
                process=self._process,
                recovery_index=0 if self._map is None else self._map.recovery_index,
                progress=self._watermarks.progress_for(to),
                receiver_watermark=self._watermarks.watermark_of(to),
                sends_rows=level >= ROWS,
            )
        return own

    def record_accepted(self, sender: ReplicaId, handshake: PeerHandshake) -> None:
        """Stores the `handshake` of an accepted stream from `sender`, and the address in it."""
        self._addresses.record_announced(sender, handshake.address)
        before = self.by_replica.get(sender)
        if before is not None and before.process != handshake.process:
            self.version += 1  # the previous process may only be paused, and resume
        self.by_replica[sender] = handshake

    def check_peer(
        self, sender: ReplicaId, to: ReplicaId, handshake: PeerHandshake
    ) -> HandshakeRejection | None:
        """Checks the `handshake` of a stream from `sender` to `to`. Returns why the stream is
        rejected, or None if it is accepted. An accepted handshake raises the sender's watermark."""
        if self._refusal:
            is_for_me = to == self._me and handshake.cluster == self._cluster_id()
            if is_for_me and handshake.address and len(self.refused_callers) < NODES_MAX:
                self.refused_callers[sender] = handshake.address
            return HandshakeRejection(self._refusal)
        is_duplicate = self._is_second_process(sender, handshake)
        rejection = (
            self._check_identities(sender, to, handshake)
            or self._watermarks.check_logs(sender, handshake, is_second_process=is_duplicate)
            or self._check_process(sender, handshake)
        )
        if rejection is None:
            self._watermarks.record_accepted(sender, handshake)
            self._own.pop(sender, None)
        return rejection

    def _check_identities(
        self, sender: ReplicaId, to: ReplicaId, handshake: PeerHandshake
    ) -> HandshakeRejection | None:
        """Rejects a stream whose cluster, replica ids or incarnations are not the expected ones."""
        known = self._cluster_id()
        has_cluster_id = has_joined_cluster(handshake)
        # A node without a cluster id trusts a peer that has one: it may be the last to learn it.
        own_ids = (known, self._initial_cluster_id, self._mapped_cluster_id)
        if handshake.cluster not in own_ids and not (has_cluster_id and not known):
            return HandshakeRejection(
                f"this node belongs to another cluster than the sender's, {handshake.cluster}"
            )
        if self._map is not None and self._map.has_replaced(sender):
            # This holds even if the sender addresses another replica. A wiped node may know only
            # the founders, all of which may have been replaced.
            return self._check_incarnation(sender, handshake)
        if to != self._me or sender == self._me or not self._may_be_peer(sender, has_cluster_id):
            has_moved = self._map is not None and not self._map.unstarted_nodes
            reason = "nodes were started with different --initial-nodes"
            return HandshakeRejection(
                f"this is replica {self._me} and rejects messages from {sender} for {to}:"
                f" {'that node has another address now' if has_moved else reason}"
            )
        if handshake.receiver_incarnation not in (0, self._incarnation):
            message = f"cluster {handshake.cluster} knows replica {to} by another incarnation"
            self._on_incarnation_mismatch(HandshakeRejection(message, is_permanent=True))
            return HandshakeRejection(message)
        return self._check_incarnation(sender, handshake)

    def check_own_incarnation(self) -> HandshakeRejection | None:
        """Returns a rejection if the cluster map no longer recognizes this node.

        That is the case if the node's replica id was replaced, or if the map records a
        different incarnation (the random id of the node's data). Otherwise returns None.
        """
        return self._check_incarnation(self._me, self.handshake_for(self._me))

    def _may_be_peer(self, sender: ReplicaId, has_cluster_id: bool) -> bool:
        if self._map is None:
            return self._addresses.is_known(sender) or has_cluster_id
        return sender < self._map.next_replica or has_cluster_id

    def _check_process(
        self, sender: ReplicaId, handshake: PeerHandshake
    ) -> HandshakeRejection | None:
        """Rejects a sender whose release is too old for the cluster, or whose data are in use by
        another running process. Returns None otherwise."""
        self._too_old.pop(sender, None)
        if problem := self._release_problem(sender, handshake):
            if len(self._too_old) < NODES_MAX:
                self._too_old[sender] = problem, _TOO_OLD_TICKS
            return HandshakeRejection(problem)
        if self._is_second_process(sender, handshake):
            return HandshakeRejection(
                f"replica {sender} is running in another process: a process with the same data"
                f" must wait until that one has stopped"
            )
        return None

    def _release_problem(self, sender: ReplicaId, handshake: PeerHandshake) -> str:
        """Returns what to do about a sender that lacks the cluster's feature level, or ""."""
        level = 0 if self._map is None else self._map.level
        if handshake.level >= (needed := max(level, BASE_LEVEL)):
            return ""
        node = None if self._map is None else self._map.replica(sender)
        name = f"replica {sender}" if node is None else f"node {node.node_id}"
        release = f"release {handshake.release}" if handshake.release else "a release"
        advice = (
            f"upgrade it to {RELEASE}"
            if level == needed
            else f"stop all nodes and upgrade them together, or first upgrade all to {BASE_RELEASE}"
        )
        return (
            f"{name} runs {release} that supports only feature level {handshake.level}, and"
            f" needs {needed}: {advice}"
        )

    def _is_second_process(self, sender: ReplicaId, handshake: PeerHandshake) -> bool:
        """Returns whether this node is in contact with another process that runs as `sender`."""
        before = self.by_replica.get(sender)
        return (
            before is not None
            and before.process != handshake.process
            and self._has_recent_contact(sender)
        )

    def _check_incarnation(
        self, sender: ReplicaId, handshake: PeerHandshake
    ) -> HandshakeRejection | None:
        """Permanently rejects a sender that was replaced, or whose data have another id
        (incarnation) than the cluster map records. Returns None otherwise.

        Enforces invariant M3 of docs/internals/protocols.md.
        """
        cluster_map = self._map
        if cluster_map is None:
            return None
        if handshake.recovery_index > cluster_map.recovery_index and (
            cluster_map.has_replaced(sender)
        ):
            return HandshakeRejection(f"replica {self._me} has missed a recovery of the cluster")
        if cluster_map.has_replaced(sender):
            return reject_removed(cluster_map, sender)
        node = cluster_map.replica(sender)
        if node is not None and node.incarnation not in (0, handshake.incarnation):
            message = (
                f"cluster {cluster_map.cluster_id} knows replica {sender} by another incarnation"
            )
            return HandshakeRejection(message, is_permanent=True)
        return None
