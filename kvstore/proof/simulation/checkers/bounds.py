"""Checks that hosts, replicas and the sessions of partitions do not grow without bound."""

from typing import Final

from kvstore.cluster.ids import GroupId, MemberId
from kvstore.cluster.raft.config import RaftConfig
from kvstore.cluster.raft.status import PeerStatus, RaftStatus
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.checkers.checker import (
    Checker,
    ObservedCluster,
    ObservedNode,
    ReplicaChange,
    ReplicaChecker,
)
from kvstore.server.replica.log.log_pipeline import RECORD_BYTES_TARGET
from kvstore.server.replica.scrub.scrubber import HASH_JOBS_MAX
from kvstore.server.storage.state.sessions import WINDOW

_INVARIANT: Final = "bounded hosts"
_BATCH_BYTES_MAX: Final = 64 << 20
"""The size limit of a batch.

Admission accepts a single batch of any size, so only the transport limits it.
"""
_BUNDLES_PER_GROUP_MAX: Final = 4096
"""The most pending message bundles per group.

While a disk stalls, a group receives at most one window of appends and some heartbeats.
"""


class BoundedHosts(Checker):
    """Checks that a node's admitted requests, pending disk writes and cached logs stay bounded.

    At the end of a run, with nothing in flight, all counts must be zero.
    """

    def on_round(self, node: ObservedNode) -> None:
        """Checks the bounds on admitted requests, snapshots open for scrubs, and pending writes."""
        host = node.host
        admission, limits = host.admission, host.admission.limits
        if admission.requests < 0 or admission.bytes < 0:
            raise self._violation(node, "more requests have left than had entered")
        if admission.bytes > max(limits.bytes_max, _BATCH_BYTES_MAX):
            raise self._violation(node, f"{admission.bytes} bytes of requests are under way")
        if host.parts.scrubber.hashing > HASH_JOBS_MAX:
            raise self._violation(node, f"{host.parts.scrubber.hashing} views of scrubs are open")
        waiting = host.parts.pipeline.waiting
        if waiting > _BUNDLES_PER_GROUP_MAX * len(host.replicas):
            raise self._violation(node, f"{waiting} bundles wait for the disk")

    def on_persisted(self, node: ObservedNode) -> None:
        """Checks how much of each log is cached in memory."""
        host = node.host
        # Entries that are not yet applied or written cannot be evicted, nor can the last record.
        kept_bytes_max = host.config.uncommitted_bytes_max + 2 * RECORD_BYTES_TARGET
        for group, replica in host.replicas.items():
            cached = replica.log.cached_bytes
            if cached > replica.log.cached_bytes_max + kept_bytes_max:
                raise self._violation(node, f"{cached} bytes of group {group}'s log are in memory")

    def at_end(self, cluster: ObservedCluster) -> None:
        """Checks that all counts have returned to zero."""
        for node in cluster.nodes:
            host = node.host
            counts = {
                "requests": host.admission.requests,
                "bytes of requests": host.admission.bytes,
                "bundles on their way to the disk": host.parts.pipeline.waiting,
            }
            for group, replica in host.replicas.items():
                waiting = len(replica.waiting_reads) + len(replica.waiting_writes)
                counts[f"requests that wait in group {group}"] = waiting
            for what, count in counts.items():
                if count:
                    raise self._violation(node, f"at rest, there are {count} {what}")

    def _violation(self, node: ObservedNode, detail: str) -> Violation:
        return Violation(_INVARIANT, f"replica {node.replica_id}: {detail}")


class BoundedReplicas(ReplicaChecker):
    """Checks that a replica stays within the limits on its pending work.

    The limits apply to proposals, unacknowledged appends, reads and uncommitted data. A
    small simulation never reaches a high limit, so this checker also verifies that each
    counter returns to zero when nothing is pending. A counter that leaks would eventually
    make its queue look permanently full.
    """

    def __init__(self) -> None:
        self._config = RaftConfig()
        self._highest: dict[tuple[MemberId, GroupId], int] = {}
        """The highest log index since the node started. No proposal can be above it."""

    def on_start(self, node: ObservedNode) -> None:
        """Records the limits that the node is configured with."""
        self._config = node.host.config

    def on_change(self, change: ReplicaChange) -> None:
        """Checks pending proposals and, on a leader, waiting reads and unacknowledged appends."""
        key = (change.member, change.group)
        highest = int(change.now.last_index)
        if change.before is not None:
            highest = max(highest, self._highest[key])
        self._highest[key] = highest
        not_applied = highest - change.now.applied
        if change.replica.proposed > not_applied:
            raise Violation(
                "bounded replicas",
                f"{change.location} waits for {change.replica.proposed} proposals, with"
                f" {not_applied} entries to apply",
            )
        if change.now.is_leader:
            problem = self._problem_of_leader(change.status)
            if problem is not None:
                raise Violation("bounded replicas", f"{change.location}, leader: {problem}")

    def _problem_of_leader(self, status: RaftStatus) -> str | None:
        config = self._config
        # Use only the status: `now` may predate the latest proposal.
        if status.applied == status.last_index and status.uncommitted_bytes:
            return f"all is applied, and {status.uncommitted_bytes} bytes count as uncommitted"
        if status.reads_waiting > config.reads_waiting_max:
            return f"{status.reads_waiting} reads wait"
        for peer in status.peers:
            problem = self._problem_of_peer(status, peer)
            if problem is not None:
                return f"{problem} to {peer.replica}"
        return None

    def _problem_of_peer(self, status: RaftStatus, peer: PeerStatus) -> str | None:
        config = self._config
        count, size = peer.inflight_messages, peer.inflight_bytes
        if count > config.inflight_messages_max:
            return f"{count} messages are under way"
        if count > 1 and size > config.inflight_bytes_max:
            return f"{size} bytes are under way"
        if peer.match == status.last_index and (count or size):
            return f"it has everything, and {count} messages, {size} bytes count as under way"
        return None


class BoundedSessions(ReplicaChecker):
    """Checks that a partition limits its sessions, and the results that it keeps for each."""

    def on_change(self, change: ReplicaChange) -> None:
        """Checks both limits whenever the replica has applied entries."""
        state = change.replica.state
        sessions = None if state is None else state.loaded_sessions
        if state is None or sessions is None:
            return
        if change.before is not None and change.before.applied == change.now.applied:
            return
        if len(sessions) > state.sessions_max:
            raise Violation(
                "bounded sessions",
                f"{change.location} keeps {len(sessions)} sessions, and may keep"
                f" {state.sessions_max}",
            )
        if sessions.results_max > WINDOW:
            raise Violation(
                "bounded sessions",
                f"{change.location} keeps {sessions.results_max} results of one session, and may"
                f" keep {WINDOW}",
            )
