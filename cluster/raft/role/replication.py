"""Builds a leader's messages, once per `Ready`: heartbeats, entries (dissertation 3.5), and
snapshots for followers that need compacted entries (5.3).

A leader under load omits a heartbeat only if every peer has accepted or rejected a request since
the last one was due. A follower acknowledges entries only after its fsync, and drops them when its
disk is full. Without heartbeats, leader and followers would then lose contact.

An idle group goes quiet after a last heartbeat. A voter that misses this heartbeat campaigns, which
wakes the leader. A learner that misses it does no harm, because learners never campaign.
"""

from typing import Final

from kvstore.cluster.ids import Index, MemberId, Term
from kvstore.cluster.raft.messages import AppendRequest, Entry, HeartbeatRequest, SnapshotRequest
from kvstore.cluster.raft.progress import Progress, ProgressState
from kvstore.cluster.raft.snapshot import SnapshotMeta
from kvstore.cluster.raft.state import ReplicaState

_Batch = tuple[tuple[Entry, ...], int]
"""Entries and their total payload size."""

_STEADY_TICKS_MIN: Final = 2
"""Traffic must last at least this many ticks to count as steady: one tick is not enough."""


class Replication:
    """Replicates the log to the peers of one leader in one term."""

    __slots__ = ("_state", "progress")

    def __init__(self, state: ReplicaState) -> None:
        self._state = state
        self.progress: dict[MemberId, Progress] = {}
        """The progress of every peer, by ascending id. The dict is mutated but never replaced."""

    def update_peers(self, last_contact_at: int) -> None:
        """Updates `progress` to the current configuration: adds new members, as if last heard
        from at tick `last_contact_at`, and drops removed ones."""
        state = self._state
        config = state.config
        before = dict(self.progress)
        self.progress.clear()
        for peer in state.peers:
            self.progress[peer] = before.get(peer) or Progress(
                next_index=state.log.last_index + 1,
                last_contact_at=last_contact_at,
                messages_max=config.inflight_messages_max,
                bytes_max=config.inflight_bytes_max,
            )

    def check_steady_traffic(self) -> bool:
        """Returns whether append traffic is steady enough to make heartbeats unnecessary.

        Reads may still need heartbeats. Traffic is steady if, since the last call, each peer
        was sent an append request in every tick and has responded at least once.

        The response is required for two reasons. A follower with a stuck disk acknowledges no
        appends, so without heartbeats the leader would consider it dead. A follower with a full
        disk drops appends, so without heartbeats it would consider the leader dead. Both
        followers still respond to heartbeats immediately.
        """
        ticks = max(_STEADY_TICKS_MIN, self._state.config.heartbeat_ticks)
        is_steady = bool(self.progress)
        for progress in self.progress.values():
            is_steady = (
                is_steady and progress.has_append_response and progress.sending_ticks >= ticks
            )
            progress.has_append_response = False
            progress.sending_ticks = 0
        return is_steady

    def send_heartbeats(self, check_number: int) -> None:
        """Sends each peer a heartbeat, whose response confirms `check_number`."""
        state = self._state
        for peer in self.progress:
            commit = self.commit_index_for(peer)
            state.send(
                HeartbeatRequest(state.replica, peer, state.term, commit, check_number, state.quiet)
            )

    def commit_index_for(self, peer: MemberId) -> Index:
        """Returns the commit index that is safe to send to `peer` without entries. Beyond `match`,
        the peer's log may still hold entries of other leaders."""
        return Index(min(self._state.log.commit, self.progress[peer].match))

    def send_entries(self, now: int) -> None:
        """Sends each peer as many entries as its flow-control window allows. Peers at the same
        index share one batch. `now` is the leader's tick."""
        first = self._state.log.first_index()
        batches: dict[tuple[int, int], _Batch] = {}
        for peer, progress in self.progress.items():
            if progress.next < first:
                self._send_snapshot(peer, progress, now)
            else:
                self._send_entries(peer, progress, batches, now)

    def _send_snapshot(self, peer: MemberId, progress: Progress, now: int) -> None:
        """Sends a snapshot to a peer that needs compacted entries, if the peer was heard from
        recently and has no snapshot in flight."""
        state = self._state
        log = state.log
        if progress.state is ProgressState.SNAPSHOT or not progress.needs_append(log.last_index):
            return
        if now - progress.last_contact_at >= state.config.election_ticks_min:
            return
        index = log.applied
        snapshot = SnapshotMeta(index, log.term(index), log.configurations.at(index))
        state.send(SnapshotRequest(state.replica, peer, state.term, snapshot))
        progress.on_snapshot_sent(index, now)

    def expire_snapshots(self, now: int) -> None:
        """Abandons the snapshots that were not acknowledged in time."""
        ticks_max = self._state.config.snapshot_ticks_max
        for progress in self.progress.values():
            if progress.snapshot_index and now - progress.snapshot_at >= ticks_max:
                progress.on_snapshot_failed()

    def _send_entries(
        self,
        peer: MemberId,
        progress: Progress,
        batches: dict[tuple[int, int], _Batch],
        now: int,
    ) -> None:
        while True:
            entries, size = self._next_batch(progress, batches)
            if not entries and not progress.is_request_due:
                return
            self._send_append(peer, progress.next - 1, entries)
            progress.on_sent(len(entries), size, now)
            if progress.next > self._state.log.last_index:
                return

    def _next_batch(self, progress: Progress, batches: dict[tuple[int, int], _Batch]) -> _Batch:
        """Returns the next entries to send, or none if all were sent or the window is full."""
        log = self._state.log
        sendable = progress.sendable_bytes()
        if progress.next > log.last_index or sendable <= 0:
            return (), 0
        key = (progress.next, min(sendable, self._state.config.append_bytes_max))
        batch = batches.get(key)
        if batch is None:
            entries = log.entries(*key)
            batch = batches[key] = (entries, sum([len(entry.data) for entry in entries]))
        return batch if progress.fits(batch[1]) else ((), 0)

    def _send_append(self, peer: MemberId, prev: int, entries: tuple[Entry, ...]) -> None:
        state = self._state
        prev_term: Term = state.log.term(prev)
        state.send(
            AppendRequest(
                state.replica, peer, state.term, Index(prev), prev_term, state.log.commit, entries
            )
        )
