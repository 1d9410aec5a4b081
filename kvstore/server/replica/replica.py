"""One replica: a Raft core, its log, its state, and the requests that wait for them.

A leader that steps down still learns the outcome of its proposals. A proposal has succeeded if the
entry applied at its index has the proposal's term, and a different entry there proves that it was
not applied. Only a proposal that stays undecided for an election timeout has an unknown outcome.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from kvstore.cluster.errors import NotLeader, ProposalRefused
from kvstore.cluster.ids import GroupId, Index, MemberId, ReplicaId, Term, replica_of
from kvstore.cluster.raft.core import Raft
from kvstore.cluster.raft.messages import Entry
from kvstore.cluster.raft.ready import ReadState, Ready, Role
from kvstore.codec.read_only import decode_read_only_refusal, is_read_only_refusal
from kvstore.server.replica.log.log_store import LogStore
from kvstore.server.replica.requests import (
    FollowerRead,
    ReadRequest,
    SectionResult,
    SectionStatus,
    WriteRequest,
)
from kvstore.server.storage.state.partition_state import PartitionState

_LEADER: Final = Role.LEADER

OUTCOME_UNKNOWN = SectionResult(
    SectionStatus.UNKNOWN,
    detail="leadership changed while the write was under way: it may be applied",
)

NO_REPLICA = SectionResult(
    SectionStatus.NOT_LEADER, detail="this node has no replica of the partition"
)


class Replica:
    """One member of a Raft group, with the client requests that wait for it.

    A request is queued until the host hands it to the Raft core. It is settled when it is applied
    (a write) or confirmed (a read), or when leadership is lost.
    """

    def __init__(
        self,
        group: GroupId,
        me: MemberId,
        core: Raft,
        log: LogStore,
        state: PartitionState | None,
        *,
        completes_installation: bool = False,
    ) -> None:
        self.group = group
        self.me = me
        """This replica's member id. Messages to other ids are not for this replica, even if they
        address an earlier member on the same node.
        """
        self.core = core
        self.log = log
        self.state = state
        """None for the meta group."""
        self.completes_installation = completes_installation
        """Whether a crash interrupted a snapshot install before the log's new compaction point was
        saved."""
        self.is_watched = False
        """Whether watch calls are waiting for this replica to apply entries."""
        self.is_installing = False
        """Whether a snapshot is being installed."""
        self.is_paused = False
        """Whether writes and expiries are paused for a scan (reads/write_pauses.py)."""
        self.snapshot_pauses = 0
        """The number of cluster-wide snapshots that currently pause this leader's visible writes
        (reads/cluster_snapshots.py)."""
        self.waiting_writes: deque[WriteRequest] = deque()
        self.waiting_reads: list[ReadRequest] = []
        self.follower_reads: list[tuple[int, FollowerRead]] = []
        """Session and stale reads that wait for more entries, each with its deadline tick."""
        self._proposed: dict[Index, tuple[Term, WriteRequest]] = {}
        self._unconfirmed_reads: dict[int, list[ReadRequest]] = {}
        self._unconfirmed_count = 0
        self.confirmed_reads: deque[tuple[Index, list[ReadRequest]]] = deque()
        """Reads that wait for their read index to be applied, sorted by that index."""
        self._was_leader_in: Term | None = None

    @property
    def is_leader(self) -> bool:
        """Whether this replica believes that it leads. Only ReadIndex and commits prove it."""
        return self.core.role is _LEADER

    @property
    def leader(self) -> ReplicaId | None:
        """The leader, if known."""
        leader = self.core.leader
        return None if leader is None else replica_of(leader)

    @property
    def voters(self) -> frozenset[MemberId]:
        """The group's voters, according to the local log."""
        return self.core.configuration.all_voters

    @property
    def members(self) -> frozenset[MemberId]:
        """The group's members, according to the local log."""
        return self.core.configuration.members

    def member_of(self, replica: ReplicaId) -> MemberId | None:
        """Returns the member id of `replica` according to the local log; None if not a member."""
        return next((each for each in self.members if replica_of(each) == replica), None)

    @property
    def proposed(self) -> int:
        """The number of proposed writes that have not been answered yet."""
        return len(self._proposed)

    def entry_of(self, request: WriteRequest) -> tuple[Index, Term] | None:
        """Returns the index and term of a write that is proposed but unanswered; otherwise None."""
        if request.is_proposed:
            for index in reversed(self._proposed):  # it was proposed just now
                term, proposed = self._proposed[index]
                if proposed is request:
                    return index, term
        return None

    @property
    def requests(self) -> int:
        """The number of requests that wait for a majority."""
        reads = len(self.waiting_reads) + self._unconfirmed_count
        return len(self.waiting_writes) + len(self._proposed) + reads

    @property
    def is_newly_elected(self) -> bool:
        """Whether this replica leads, and the first entry of its term has not left the core yet."""
        return self._was_leader_in != self.core.term and self.is_leader

    @property
    def is_awaited(self) -> bool:
        """Whether committed entries must be applied without delay.

        They must if a client is waiting for them, or if this replica is the leader, because the
        leader is responsible for expiring keys.
        """
        has_waiters = bool(self._proposed or self.confirmed_reads or self.follower_reads)
        return has_waiters or self.is_watched or self.is_leader

    def propose_waiting(
        self,
        prepare: Callable[[Replica, bytes], bytes],
        on_proposed: Callable[[Replica, Index, int], None],
    ) -> None:
        """Proposes the waiting writes in order, until the core refuses one.

        `prepare` returns the final form of a command, and may raise ProposalRefused. `on_proposed`
        gets the index and size of each proposed write.
        """
        waiting = self.waiting_writes
        while waiting:
            request = waiting[0]
            if not request.is_settled:
                try:
                    index = self.core.propose(prepare(self, request.command))
                except ProposalRefused:
                    break
                self._record_proposed(index, request)
                on_proposed(self, index, len(request.command))
            waiting.popleft()

    def request_read_index(self, context: int, now_us: int | None) -> None:
        """Requests one read index for all waiting reads, with `context` as the request's id.

        `now_us` is the current time, for leases.
        """
        reads, self.waiting_reads = self.waiting_reads, []
        try:
            self.core.read_index(context, now_us)
        except NotLeader:
            self._refuse(reads, SectionResult(SectionStatus.NOT_LEADER, leader=self.leader))
        except ProposalRefused as refusal:
            self._refuse(reads, SectionResult(SectionStatus.OVERLOADED, detail=str(refusal)))
        else:
            self._unconfirmed_reads[context] = reads
            self._unconfirmed_count += len(reads)

    def collect_confirmed_reads(self) -> None:
        """Moves the reads whose read index the Raft core has confirmed to `confirmed_reads`."""
        if self._unconfirmed_reads:
            for state in self.core.take_read_states():
                self._confirm(state)

    def on_ready(self, ready: Ready) -> list[WriteRequest]:
        """Records the reads that `ready` confirms, and handles a loss of leadership.

        After a loss of leadership, refuses all requests that are not yet proposed or confirmed, and
        returns the proposed writes, whose outcome is unknown.

        Enforces invariant E3 of docs/internals/protocols.md.
        """
        for state in ready.read_states:
            self._confirm(state)
        leads_in = ready.term if ready.role is _LEADER else None
        if leads_in == self._was_leader_in:
            return []
        lost, self._was_leader_in = self._was_leader_in is not None, leads_in
        if not lost:
            return []
        self.refuse_waiting(SectionResult(SectionStatus.NOT_LEADER, leader=self.leader))
        return [request for _term, request in self._proposed.values()]

    def refuse_writes(self, response: SectionResult) -> None:
        """Fails the queued writes, which have not been proposed yet, with `response`."""
        writes = list(self.waiting_writes)
        self.waiting_writes.clear()
        self._refuse(writes, response)

    def refuse_waiting(self, response: SectionResult) -> None:
        """Fails the unproposed writes and the unconfirmed reads with `response`."""
        self.refuse_writes(response)
        reads = self.waiting_reads
        self.waiting_reads = []
        for unconfirmed in self._unconfirmed_reads.values():
            reads.extend(unconfirmed)
        self._unconfirmed_reads.clear()
        self._unconfirmed_count = 0
        while self.confirmed_reads and self.confirmed_reads[-1][0] > self.core.commit:
            reads.extend(self.confirmed_reads.pop()[1])  # their index may never be applied
        self._refuse(reads, response)

    def close(self) -> None:
        """Fails all requests because the node has left the group. Proposed writes get status
        UNKNOWN."""
        self.refuse_waiting(NO_REPLICA)
        for _index, reads in self.confirmed_reads:
            self._refuse(reads, NO_REPLICA)
        gone = SectionResult(SectionStatus.UNAVAILABLE, detail=NO_REPLICA.detail)
        self._refuse([request for _tick, request in self.follower_reads], gone)
        self._refuse([request for _term, request in self._proposed.values()], OUTCOME_UNKNOWN)
        self.confirmed_reads.clear()
        self.follower_reads.clear()
        self._proposed.clear()

    def settle_applied(self, entry: Entry, result: bytes) -> None:
        """Answers the write that was proposed at the index of `entry`, which was just applied."""
        proposed = self._proposed.pop(entry.index, None)
        if proposed is None:
            return
        term, request = proposed
        if term != entry.term:
            # Another leader's entry committed at this index, so ours never will.
            request.settle(SectionResult(SectionStatus.NOT_LEADER, leader=self.leader))
        elif is_read_only_refusal(result):
            positions, reason = decode_read_only_refusal(result)
            detail = f"the key is read-only, and nothing was changed: {reason}"
            request.settle(SectionResult(SectionStatus.READ_ONLY, positions, detail))
        else:
            revision = 0 if self.state is None else self.state.revision
            request.settle(
                SectionResult(SectionStatus.OK, result, "", None, entry.index, term, revision)
            )

    def on_snapshot_installed(self, index: Index) -> None:
        """Reloads the state after a snapshot at `index`. Proposed writes that the snapshot covers
        get status UNKNOWN."""
        if self.state is not None:
            self.state.reload()
        for covered in [each for each in self._proposed if each <= index]:
            self._proposed.pop(covered)[1].settle(OUTCOME_UNKNOWN)

    def take_ready_reads(self) -> list[ReadRequest]:
        """Removes and returns the confirmed reads whose read index is applied."""
        readable: list[ReadRequest] = []
        confirmed = self.confirmed_reads
        applied = self.core.applied
        while confirmed and confirmed[0][0] <= applied:
            requests = confirmed.popleft()[1]
            readable.extend([request for request in requests if not request.is_settled])
        return readable

    def defer_read(self, index: Index, request: ReadRequest) -> None:
        """Defers a read for which leadership is already confirmed until `index` is applied."""
        self.confirmed_reads.append((index, [request]))

    @property
    def has_ready_reads(self) -> bool:
        """Whether a linearizable read can be served now, because its read index is applied."""
        confirmed = self.confirmed_reads
        return bool(confirmed) and confirmed[0][0] <= self.core.applied

    def _record_proposed(self, index: Index, request: WriteRequest) -> None:
        request.is_proposed = True
        earlier = self._proposed.get(index)
        if earlier is not None:
            # Proposed in an earlier term and no longer in our log. Another replica may still have
            # the entry, and commit it if elected.
            earlier[1].settle(OUTCOME_UNKNOWN)
        self._proposed[index] = (self.core.term, request)

    def _confirm(self, state: ReadState) -> None:
        requests = self._unconfirmed_reads.pop(state.context, None)
        if requests is not None:
            self._unconfirmed_count -= len(requests)
            confirmed = self.confirmed_reads
            position = len(confirmed)
            while position and confirmed[position - 1][0] > state.index:
                position -= 1  # these reads wait for an index that is not committed yet
            confirmed.insert(position, (state.index, requests))

    @staticmethod
    def _refuse(requests: Sequence[WriteRequest | ReadRequest], response: SectionResult) -> None:
        for request in requests:
            request.settle(response)
