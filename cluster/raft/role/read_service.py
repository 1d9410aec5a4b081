"""Chooses between lease reads (dissertation 6.4.1) and ReadIndex (6.4) on a leader."""

from collections.abc import Mapping

from kvstore.cluster.ids import MemberId
from kvstore.cluster.raft.lease import Lease
from kvstore.cluster.raft.progress import Progress
from kvstore.cluster.raft.quorum import quorum_value
from kvstore.cluster.raft.reads import ReadIndexQueue
from kvstore.cluster.raft.ready import ReadState
from kvstore.cluster.raft.role.transfer import LeaderTransfer
from kvstore.cluster.raft.state import ReplicaState


class ReadService:
    """Confirms a leader's reads, by its lease if it holds one and otherwise by ReadIndex.

    No read is confirmed before the first commit of the term, because until then the leader does not
    know what its predecessors committed.
    """

    __slots__ = (
        "_check_at_tick",
        "_lease",
        "_progress",
        "_protection_us_min",
        "_reads",
        "_state",
        "_term_start",
        "_transfer",
        "_was_leased",
    )

    def __init__(
        self,
        state: ReplicaState,
        progress: Mapping[MemberId, Progress],
        transfer: LeaderTransfer,
        term_start: int,
    ) -> None:
        config = state.config
        self._state = state
        self._progress = progress
        self._transfer = transfer
        self._term_start = term_start
        self._reads = ReadIndexQueue(config.reads_waiting_max)
        self._lease: Lease | None = None
        self._protection_us_min = 0
        """How long a voter must promise to elect no other leader for its response to extend the
        lease."""
        if config.lease is not None:
            self._protection_us_min = config.lease.protection_us(config.election_ticks_min)
            self._lease = Lease(config.lease.lease_us(config.election_ticks_min))
        self._was_leased = False
        self._check_at_tick = 0

    @property
    def waiting(self) -> int:
        """The number of unconfirmed reads."""
        return len(self._reads)

    def is_idle(self) -> bool:
        """Returns whether no reads are pending, and none has used the lease since the last call.

        The lease matters because an idle group becomes quiescent, which would end a leader
        lease that is still in use.
        """
        was_leased, self._was_leased = self._was_leased, False
        return not (self._reads or self._reads.confirmed or was_leased)

    def tick_quietly(self) -> bool:
        """Advances by one tick of a quiet group. Returns whether a leadership check from before the
        previous tick is still unconfirmed, so that heartbeats must repeat it."""
        is_late = self._reads.is_open(self._check_at_tick)
        self._check_at_tick = self._reads.latest_check
        return is_late

    @property
    def has_work(self) -> bool:
        """Whether the reads need any work in the next `Ready`."""
        reads = self._reads
        if reads.confirmed:
            return True
        return self._state.log.commit >= self._term_start if reads.waiting else False

    def add(self, context: int, now_us: int | None) -> None:
        """Adds a read, which is confirmed by the lease or waits for the next leadership check."""
        commit = self._state.log.commit
        lease = self._usable_lease()
        has_lease = lease is not None and now_us is not None and lease.is_valid(now_us)
        if has_lease and commit >= self._term_start:
            self._reads.add_confirmed(context, commit)
            self._was_leased = True
        else:
            self._reads.add(context)

    def begin_check(self) -> bool:
        """Starts a leadership check for the waiting reads. Returns whether heartbeats
        must be sent.

        Enforces invariant R2 of docs/internals/protocols.md.
        """
        commit = self._state.log.commit
        if not self._reads.waiting or commit < self._term_start:
            return False
        self._reads.begin_check(commit)
        if self._state.timer.is_sole_voter:
            self._confirm()
            return False
        return True

    def begin_host_check(self) -> int:
        """Starts a leadership check in which the host, not a heartbeat, contacts the peers.

        Returns the check's number, or 0 if the host does not need to contact them. Always
        returns 0 if leases are on, because the check must then use heartbeats, which renew the
        lease.
        """
        if self._lease is not None or not self.begin_check():
            return 0
        return self._reads.latest_check

    @property
    def needs_heartbeats(self) -> bool:
        """Whether heartbeats are needed to confirm waiting reads or to renew the lease."""
        return bool(self._reads.open_check) or self._usable_lease() is not None

    def heartbeat_check(self, now_us: int | None) -> int:
        """Returns the number of the leadership check that outgoing heartbeats should carry.

        Returns 0 if no check is awaiting confirmation. While a leader lease can be used, every
        call starts a new check, so that the responses renew the lease.
        """
        lease = self._usable_lease()
        if lease is None or now_us is None:
            return self._reads.open_check
        number = self._reads.next_check()
        lease.begin_check(number, now_us)
        return number

    def on_response(self, progress: Progress, check_number: int, protection_us: int = 0) -> None:
        """Records that the peer with `progress` responded to leadership check `check_number`, and
        confirms the reads that now have a quorum.

        `protection_us` is how long the peer promises not to help elect another leader.

        Enforces invariant R1 of docs/internals/protocols.md.
        """
        if check_number > progress.check_number:
            progress.check_number = check_number
            if protection_us >= self._protection_us_min:
                progress.protected_check = check_number
            if self._reads.open_check or self._lease is not None:
                self._confirm()

    def on_configuration(self) -> None:
        """Drops the lease and rechecks pending leadership checks after a configuration change.

        The lease is dropped because the new voters have not promised to honor it. The checks
        are rechecked because the responses already received may form a quorum of the new
        voters. In that case, no further response would arrive to trigger the check.
        """
        self.drop_lease()
        self._confirm()

    def drop_lease(self) -> None:
        """Ends the lease, as on a leadership transfer or when the group becomes quiet."""
        if self._lease is not None:
            self._lease.drop()

    def take(self) -> tuple[ReadState, ...]:
        """Returns and clears the confirmed reads."""
        return self._reads.take()

    def _usable_lease(self) -> Lease | None:
        """Returns the lease, or None if leases are off, the group is quiet, a transfer is in
        progress, or TimeoutNow was sent in this term.

        Enforces invariant R4 of docs/internals/protocols.md.
        """
        transfer = self._transfer
        if transfer.to is not None or transfer.has_sent_timeout_now or self._state.quiet:
            return None
        return self._lease

    def _confirm(self) -> None:
        confirmed = quorum_value(self._state.configuration, self._confirmed_check_of)
        self._reads.confirm(confirmed)
        if self._lease is not None:
            self._lease.confirm(quorum_value(self._state.configuration, self._protected_check_of))

    def _confirmed_check_of(self, replica: MemberId) -> int:
        progress = self._progress.get(replica)
        return self._reads.latest_check if progress is None else progress.check_number

    def _protected_check_of(self, replica: MemberId) -> int:
        progress = self._progress.get(replica)
        return self._reads.latest_check if progress is None else progress.protected_check
