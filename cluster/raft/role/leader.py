"""The leader role: commits (dissertation 3.6.2), peer responses (3.5) and check-quorum (6.2).

Sending is in replication.py, membership changes in membership.py, and reads in read_service.py.

A leader commits only what its own log has persisted, although Raft could commit with two followers.
The leader could not apply such an entry, so no write would finish sooner, and every linearizable
read would wait for the leader's disk. A leader that is leaving the voters does not wait for its
disk.
"""

from kvstore.cluster.errors import InvariantViolation, TooManyUncommitted
from kvstore.cluster.ids import Index, MemberId
from kvstore.cluster.raft.configuration import Configuration, MembershipChange
from kvstore.cluster.raft.messages import (
    AppendResponse,
    Entry,
    EntryKind,
    HeartbeatResponse,
)
from kvstore.cluster.raft.quorum import is_majority, quorum_value
from kvstore.cluster.raft.role.membership import (
    LearnerNotReady,
    MembershipChanger,
    VotersUnreachable,
)
from kvstore.cluster.raft.role.read_service import ReadService
from kvstore.cluster.raft.role.replication import Replication
from kvstore.cluster.raft.role.transfer import LeaderTransfer
from kvstore.cluster.raft.state import ReplicaState


class Leader:
    """The leader role for one term: appends proposals, replicates them, and advances the commit
    index. Outgoing messages are assembled once per `Ready`."""

    __slots__ = (
        "_append_due",
        "_awake_until",
        "_grace_until",
        "_heartbeat_due",
        "_heartbeat_elapsed",
        "_membership",
        "_now",
        "_state",
        "_term_start",
        "is_removed",
        "progress",
        "reads",
        "replication",
        "transfer",
        "uncommitted_bytes",
    )

    def __init__(self, state: ReplicaState) -> None:
        config = state.config
        log = state.log
        self._state = state
        self._now = 0
        """The leader's clock in ticks, for tracking peer activity. Stops while the group is
        quiescent."""
        self._grace_until = config.election_ticks_min
        """Check-quorum is suspended until this tick."""
        self._awake_until = 0
        """The group stays awake until this tick, so that a rejected membership change can be
        retried."""
        self._heartbeat_elapsed = 0
        self._heartbeat_due = False
        self._append_due = True
        self.replication = Replication(state)
        self.replication.update_peers(self._now - config.election_ticks_min)
        self.progress = self.replication.progress
        self.transfer = LeaderTransfer(state, self.progress)
        self.is_removed = False
        """Whether this leader's removal from the voters is committed, so that it must step down."""
        self.uncommitted_bytes = 0
        """The payload size of this term's proposals that no `Ready` has returned as committed."""
        # Older entries are committed only together with one of this term (3.6.2, figure 3.7).
        self._term_start = log.last_index + 1
        self._membership = MembershipChanger(state, self._term_start)
        self.reads = ReadService(state, self.progress, self.transfer, self._term_start)
        log.append(Entry(Index(self._term_start), state.term, EntryKind.NORMAL, b""))

    @property
    def has_work(self) -> bool:
        """Whether the leader has work for the next `Ready`."""
        return self._append_due or self._heartbeat_due or self.reads.has_work

    @property
    def has_committed(self) -> bool:
        """Whether an entry of this term is committed, and with it all entries of earlier terms."""
        return self._state.log.commit >= self._term_start

    # Proposals and commit

    def propose(self, data: bytes) -> Index:
        """Appends `data` to the log and returns its index. The entry is sent with the
        next `Ready`."""
        if self.transfer.to is not None:
            self.transfer.check_not_running()
        state = self._state
        uncommitted = self.uncommitted_bytes + len(data)
        if uncommitted > state.config.uncommitted_bytes_max:
            raise TooManyUncommitted(
                f"{self.uncommitted_bytes} bytes wait for their commit; with {len(data)} more "
                f"they pass the limit of {state.config.uncommitted_bytes_max}"
            )
        self.uncommitted_bytes = uncommitted
        index = Index(state.log.last_index + 1)
        state.log.append(Entry(index, state.term, EntryKind.NORMAL, data))
        self._append_due = True
        return index

    def propose_membership(self, change: MembershipChange) -> Index:
        """Starts a configuration change (4.3), if the rules in membership.py allow it."""
        self.transfer.check_not_running()
        self._membership.check_can_start()
        try:
            configuration = self._membership.next_configuration(
                change, self.progress, self.is_active
            )
        except LearnerNotReady, VotersUnreachable:
            # Stay awake for the retry. If the group became quiescent again, every retry would fail.
            self._awake_until = self._now + self._state.config.election_ticks_min
            raise
        return self._append_configuration(configuration)

    def _append_configuration(self, configuration: Configuration) -> Index:
        """Appends `configuration`, and immediately starts replicating to exactly its members."""
        state = self._state
        entry = state.log.append_configuration(state.term, configuration)
        state.update_configuration()
        self._membership.on_appended()
        self.replication.update_peers(self._now - state.config.election_ticks_min)
        self.reads.on_configuration()
        self.uncommitted_bytes += len(entry.data)
        self._append_due = True
        return entry.index

    def advance_commit(self) -> None:
        """Commits the entries that this leader and a majority have persisted, if they include an
        entry of this term.

        Raft could commit without the leader's disk (10.2.1). But the leader applies only what it
        has persisted, so no write would finish sooner, and reads would wait for that disk. A
        leader that is leaving the voters does not wait, so that its disk cannot delay its removal.
        """
        state = self._state
        log, configuration = state.log, state.configuration
        index = quorum_value(configuration, self._match_index)
        if index > log.persisted and state.replica in configuration.voters:
            index = log.persisted
        if index > log.commit and index >= self._term_start:
            log.commit_to(Index(index))
            if self._membership.may_be_changing:
                self._continue_change()

    def _continue_change(self) -> None:
        """Leaves joint consensus once it is committed (4.3), or detects this leader's removal."""
        configuration = self._membership.on_commit(may_append=self.transfer.to is None)
        if configuration is not None:
            self._append_configuration(configuration)
        self.is_removed = self._membership.is_removed

    def _match_index(self, replica: MemberId) -> int:
        progress = self.progress.get(replica)
        return self._state.log.persisted if progress is None else progress.match

    def release(self, committed: tuple[Entry, ...]) -> None:
        """Subtracts the size of the `committed` entries of a `Ready` from `uncommitted_bytes`."""
        for entry in committed:
            if entry.index >= self._term_start:
                self.uncommitted_bytes -= len(entry.data)

    # Time

    def tick(self) -> bool:
        """Advances by one tick, which may schedule heartbeats or quiesce an idle group.

        Returns False if check-quorum fails and the leader must step down.
        """
        state = self._state
        self._now += 1
        if self.transfer.tick():
            self._continue_change()
        self._heartbeat_elapsed += 1
        if self._heartbeat_elapsed < state.config.heartbeat_ticks:
            return True
        if self._now >= self._grace_until and not is_majority(state.configuration, self.is_active):
            return False
        self._heartbeat_elapsed = 0
        self.replication.expire_snapshots(self._now)
        is_steady = self.replication.check_steady_traffic()
        # Do not become quiescent under steady traffic: the next request would wake the group.
        state.quiet = not is_steady and self._can_quiesce()
        if state.quiet:
            self.reads.drop_lease()
        if not is_steady or self.reads.needs_heartbeats:
            self._heartbeat_due = bool(state.peers)
        return True

    def request_heartbeats(self) -> None:
        """Adds heartbeats to the next `Ready`, without advancing time."""
        self._heartbeat_due = bool(self._state.peers)

    def is_active(self, replica: MemberId) -> bool:
        """Returns whether `replica` was heard from within the minimum election timeout."""
        progress = self.progress.get(replica)
        if progress is None:
            return replica == self._state.replica
        return self._now - progress.last_contact_at < self._state.config.election_ticks_min

    def excuse_silence(self, peer: MemberId, ticks: int) -> None:
        """Moves the last contact with `peer` forward by `ticks`, but not into the future."""
        progress = self.progress.get(peer)
        if progress is not None:
            progress.last_contact_at = min(self._now, progress.last_contact_at + ticks)

    def _can_quiesce(self) -> bool:
        """Returns whether the group may stop ticking: every peer is active and caught up, and no
        work is pending.

        Enforces invariant Q1 of docs/internals/protocols.md.
        """
        log = self._state.log
        last = log.last_index
        if not log.applied == log.commit == log.persisted == last:
            return False
        if not self.reads.is_idle() or self.transfer.to is not None:
            return False
        if self._now < self._awake_until:
            return False
        return all(
            progress.match == last and self.is_active(peer)
            for peer, progress in self.progress.items()
        )

    def wake(self) -> None:
        """Leaves quiescence: treats earlier peer activity as stale, and suspends check-quorum for a
        grace period.

        The first responses take a whole round trip, which is long on a link that is full in both
        directions. Later responses only have to keep coming.
        """
        self._now += self._state.config.election_ticks_min
        self._grace_until = self._now + self._state.config.round_trip_ticks_max
        self._heartbeat_elapsed = self._state.config.heartbeat_ticks

    def shorten_grace(self) -> None:
        """Resumes check-quorum within the minimum election timeout, because a peer is silent."""
        soon = self._now + self._state.config.election_ticks_min
        self._grace_until = min(self._grace_until, soon)

    # Responses

    def on_append_response(self, response: AppendResponse) -> None:
        """Updates the sender's progress, and advances the commit index if possible."""
        progress = self.progress.get(response.sender)
        if progress is None:
            return
        log = self._state.log
        progress.last_contact_at = self._now
        if response.accepted:
            if response.index > log.last_index:
                raise InvariantViolation(
                    f"replica {response.sender} acknowledges {response.index} in term "
                    f"{response.term}, but its leader's log ends at {log.last_index}"
                )
            # Acknowledging a committed entry, as the last replica of three does, commits nothing.
            if progress.on_accepted(response.index) and progress.match > log.commit:
                self.advance_commit()
            if response.sender == self.transfer.to:
                self.transfer.advance()
        else:
            could_match = log.find_conflict_by_term(
                response.hint_index, response.hint_term, progress.match
            )
            progress.on_rejected(response.index, could_match)
        if progress.needs_append(log.last_index):
            self._append_due = True

    def on_heartbeat_response(self, response: HeartbeatResponse) -> None:
        """Confirms reads, and schedules a request to the sender if entries may have been lost."""
        progress = self.progress.get(response.sender)
        if progress is None:
            return
        progress.last_contact_at = self._now
        last_index = self._state.log.last_index
        progress.on_heartbeat_response(last_index)
        if progress.needs_append(last_index):
            self._append_due = True
        if response.check_number:
            self.reads.on_response(progress, response.check_number, response.protection_us)

    def on_snapshot_failed(self, peer: MemberId, index: Index) -> None:
        """Records that the snapshot at `index` that was sent to `peer` will not arrive."""
        progress = self.progress.get(peer)
        if progress is not None and index and progress.snapshot_index == index:
            progress.on_snapshot_failed()

    # Reads

    def on_confirmed(self, peer: MemberId, check_number: int) -> None:
        """Records that `peer` still follows this leader, in response to leadership check
        `check_number`."""
        progress = self.progress.get(peer)
        if progress is not None:
            progress.last_contact_at = self._now
            self.reads.on_response(progress, check_number)

    # Transfer and removal

    def transfer_leadership(self, to: MemberId) -> None:
        """Transfers leadership to `to` once it has the whole log. Rejects proposals meanwhile."""
        self.reads.drop_lease()
        self.transfer.begin(to)

    def resign(self) -> None:
        """Asks another voter to campaign, as the last act before stepping down (4.2.2)."""
        self.transfer.appoint_successor(self.is_active)

    # Bundle assembly

    def send_pending(self, now_us: int | None) -> None:
        """Sends what is due: one leadership check for all waiting reads, heartbeats and entries."""
        if self.reads.begin_check():
            self._heartbeat_due = True
        if self._heartbeat_due:
            self._heartbeat_due = False
            self.replication.send_heartbeats(self.reads.heartbeat_check(now_us))
        if self._append_due:
            self._append_due = False
            self.replication.send_entries(self._now)
