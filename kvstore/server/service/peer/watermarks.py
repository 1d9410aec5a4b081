"""Exchanges watermarks in handshakes, and acts on the comparison (cluster/watermarks.py).

Both ends compare: a node checks each peer's log against the watermark that it keeps of that peer,
and its own log against the watermark that the peer reports. The node with the watermark is the
*witness*.

| the log is | its node | the witness |
| --- | --- | --- |
| outdated | leaves all its groups | refuses the node |
| outdated, but the cluster has gone on with it | refuses the witness | leaves all its groups |
| the same, and the witness has gone on too | accepts the witness | warns, and accepts the node |
| the same, but at a retired address | leaves its groups | refuses it, once it has a leader |
| the same, but the witness finds no leader | refuses the witness | leaves them after 15 s |
| possibly the last copy of some data | is not checked | keeps no watermark |

A node of a cloned cluster has seen newer data too, but those of the clone. It is no witness, and is
only refused. Two signs give it away: it is a second process of a peer that is in contact, or its
own log lacks a watermark as well. One rollback cannot make two logs lack each other's watermarks.
"""

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final

import structlog

from kvstore.cluster.errors import OUTDATED_COPY
from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.partition.map import ClusterMap, NodeInfo
from kvstore.cluster.partition.meta import why_data_is_needed
from kvstore.cluster.watermarks import LogProgress, Verdict, Watermark, compare
from kvstore.net.wire.peer import PeerHandshake
from kvstore.server.service.peer.rejection import Cause, HandshakeRejection

_LEADER_WAIT_S: Final = 15.0
"""How long a witness waits for its own cluster, before it takes one at new addresses for that."""

_log: Final = structlog.get_logger("kvstore.node")


class PeerWatermarks:
    """The watermarks of a node's peers, and the progress of its own commit log.

    A node without a cluster map announces nothing and checks no peer, because it does not know the
    cluster's last recovery, at which all logs have begun anew.
    """

    def __init__(
        self,
        progress: LogProgress,
        stored: Mapping[ReplicaId, Watermark],
        *,
        has_meta_leader: Callable[[], bool],
        on_outdated: Callable[[str], None],
        on_left_behind: Callable[[str], None],
    ) -> None:
        """`on_outdated` is called if this node's log is outdated, and `on_left_behind` if the
        cluster has gone on with the outdated log of a peer. Both get the reason."""
        self.progress = progress
        """What this node announces."""
        self.by_replica: Final = dict(stored)
        self.refused: Final[dict[ReplicaId, str]] = {}
        """Why each peer was refused as outdated, until it is accepted again or replaced."""
        self._has_meta_leader = has_meta_leader
        self._on_outdated = on_outdated
        self._on_left_behind = on_left_behind
        self._map: ClusterMap | None = None
        self._is_checked: dict[ReplicaId, bool] = {}
        self._reported: dict[ReplicaId, Watermark | None] = {}
        """The watermark of this node at each peer that it has accepted since its start."""
        self._in_doubt_since_s: dict[ReplicaId, float] = {}

    def update_map(self, cluster_map: ClusterMap) -> None:
        """Switches to a new cluster map, and forgets the replicas that have left the cluster."""
        self._map = cluster_map
        self._is_checked.clear()
        for known in (self.by_replica, self.refused, self._reported, self._in_doubt_since_s):
            for replica in [each for each in known if cluster_map.has_replaced(each)]:
                del known[replica]

    def progress_for(self, peer: ReplicaId) -> LogProgress | None:
        """Returns this node's progress, without the runs that `peer` is known not to need."""
        if self._map is None:
            return None
        if peer not in self._reported:
            return self.progress
        runs, watermark = self.progress.runs, self._reported[peer]
        # The current run may have written nothing, so a first watermark can need the one before.
        needed = runs[-2:]
        if watermark is not None:
            needed = tuple([run for run in runs if run.id >= watermark.run])
        return replace(self.progress, runs=needed or runs)

    def watermark_of(self, peer: ReplicaId) -> Watermark | None:
        """Returns the watermark that the log of `peer` must contain, if there is one."""
        cluster_map = self._map
        if cluster_map is None:
            return None
        if peer not in self._is_checked:
            self._is_checked[peer] = not why_data_is_needed(cluster_map, peer)
        return self.by_replica.get(peer) if self._is_checked[peer] else None

    def check_logs(
        self, sender: ReplicaId, handshake: PeerHandshake, *, is_second_process: bool = False
    ) -> HandshakeRejection | None:
        """Rejects `sender` if its log or this node's lacks the watermark that the other keeps.

        `is_second_process` says that this node is in contact with another process of `sender`.
        """
        own, peer = self._judge_own(handshake), self._judge_peer(sender, handshake)
        node = self._map.replica(sender) if self._map else None
        if own is Verdict.CURRENT:
            return self._check_peer_log(sender, node, handshake.address, peer, is_second_process)
        name = _name_of(node, sender)
        if is_second_process or peer is not Verdict.CURRENT:
            return HandshakeRejection(f"{name} has run with another copy of this node's data")
        reason = f"{name} has seen newer data"
        if own is Verdict.OUTDATED:
            self._on_outdated(reason)
        return HandshakeRejection(reason)

    def _check_peer_log(
        self,
        sender: ReplicaId,
        node: NodeInfo | None,
        address: str,
        verdict: Verdict,
        is_second_process: bool,
    ) -> HandshakeRejection | None:
        """Acts on the `verdict` about the log of `sender`, which announces `address`."""
        if verdict is Verdict.CURRENT:
            return None
        name = _name_of(node, sender)
        reason = f"{name} {OUTDATED_COPY}"
        # A second process may have gone on in a clone, but not in this node's cluster.
        if verdict is Verdict.GONE_ON and not is_second_process:
            if node is not None and node.address == address:
                return self._give_up_watermark(sender, name)
            # The sender is an old machine, or the cluster has gone on at new addresses. Only a
            # cluster that runs without the sender proves the former.
            if not (address and self._has_meta_leader()):
                if address and self._doubted_for_s(sender) >= _LEADER_WAIT_S:
                    doubt = "if that machine is retired, only stop it, and restart this node"
                    return self._give_up_watermark(sender, f"{name} at {address} ({doubt})")
                return HandshakeRejection(reason)
        self.refused[sender] = f"{reason} at {address}" if address else reason
        return HandshakeRejection(reason, is_permanent=True, cause=Cause.OUTDATED_COPY)

    def _doubted_for_s(self, sender: ReplicaId) -> float:
        """Returns the time since the first call for `sender` after its last accepted handshake."""
        now_s = asyncio.get_running_loop().time()
        return now_s - self._in_doubt_since_s.setdefault(sender, now_s)

    def _give_up_watermark(self, sender: ReplicaId, name: str) -> HandshakeRejection | None:
        """Accepts `sender`, with whose outdated log the cluster has gone on, or stands aside."""
        reason = f"{name} {OUTDATED_COPY}, with which the cluster has gone on"
        if sender in self._reported and self._has_meta_leader():
            _log.critical("acknowledged writes may have been lost", reason=reason)
            del self.by_replica[sender]
            return None
        self._on_left_behind(reason)
        return HandshakeRejection(reason)

    def record_accepted(self, sender: ReplicaId, handshake: PeerHandshake) -> None:
        """Raises the watermark of `sender`, whose `handshake` has passed all checks."""
        cluster_map, progress = self._map, handshake.progress
        if cluster_map is None or cluster_map.replica(sender) is None:
            return
        self._reported[sender] = handshake.receiver_watermark
        self.refused.pop(sender, None)
        self._in_doubt_since_s.pop(sender, None)
        if progress is None or handshake.recovery_index != cluster_map.recovery_index:
            return
        before, watermark = self.watermark_of(sender), progress.watermark()
        if watermark is not None and (before is None or watermark.batch > before.batch):
            self.by_replica[sender] = watermark

    def _judge_own(self, handshake: PeerHandshake) -> Verdict:
        """Compares this node's log with the watermark in a peer's `handshake`."""
        cluster_map, watermark = self._map, handshake.receiver_watermark
        # No recovery has replaced the log of a node without a map.
        own_recovery = cluster_map.recovery_index if cluster_map else handshake.recovery_index
        if watermark is None:
            return Verdict.CURRENT
        if handshake.recovery_index < own_recovery:
            return Verdict.CURRENT  # the watermark is of the log that a recovery has replaced
        lacks_recovery = handshake.recovery_index > own_recovery
        return compare(self.progress, watermark, lacks_recovery=lacks_recovery)

    def _judge_peer(self, sender: ReplicaId, handshake: PeerHandshake) -> Verdict:
        """Compares the log of `sender` with the watermark that this node keeps."""
        cluster_map, progress = self._map, handshake.progress
        watermark = self.watermark_of(sender)
        if cluster_map is None or progress is None or watermark is None:
            return Verdict.CURRENT
        if handshake.recovery_index > cluster_map.recovery_index:
            return Verdict.CURRENT  # a recovery has replaced the log
        if progress.runs[-1].id == watermark.run:
            return Verdict.CURRENT  # the two streams of one run can overtake each other
        lacks_recovery = handshake.recovery_index < cluster_map.recovery_index
        return compare(progress, watermark, lacks_recovery=lacks_recovery)


def _name_of(node: NodeInfo | None, replica: ReplicaId) -> str:
    return f"replica {replica}" if node is None else f"node {node.node_id}"
