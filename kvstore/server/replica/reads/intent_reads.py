"""Serves reads of keys on which a multi-partition transaction has a pending write (intent).

An intent is a write that is prepared but not yet applied. Only the transaction's primary partition
knows whether the transaction has committed, so the read waits for a status check in that partition.
It then waits for the intent to be resolved, or for another leadership check. A scan also starts
over, with writes paused, if the partition has changed meanwhile. Invariants T5 and T6 of
docs/internals/protocols.md say why.

The first remaining piece of a large transaction stands for all of them. Once the partition applies
that piece, earlier checks no longer count, so no response has only some of the pieces.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress

from kvstore.cluster.ids import GroupId, Index
from kvstore.codec.record import HEADER_BYTES
from kvstore.errors import ResourceExhausted
from kvstore.server.replica.context import HostContext
from kvstore.server.replica.reads.write_pauses import WritePauses
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.requests import (
    IntentChecks,
    ReadRequest,
    SectionResult,
    SectionStatus,
    SessionRead,
    StaleRead,
)
from kvstore.server.storage.state.intents import Intent
from kvstore.server.storage.state.partition_state import PartitionState

CheckStatus = Callable[[Replica, Intent], None]
"""Checks the status of an intent's transaction, for the reads that `IntentReads.take_waiting`
returns."""


class IntentReads:
    """Defers reads of keys with prepared writes (intents) until their status is known."""

    def __init__(self, shared: HostContext, pauses: WritePauses) -> None:
        self._pauses = pauses
        self._scheduler = shared.scheduler
        self._admission = shared.admission
        self._waiting: dict[tuple[GroupId, bytes], list[ReadRequest]] = {}
        """The deferred reads, by group and transaction id."""
        self.check_status: CheckStatus | None = None
        """Starts a transaction status check. Set once the node can contact other partitions."""

    def defer_if_blocked(
        self, replica: Replica, state: PartitionState, request: ReadRequest
    ) -> bool:
        """Defers `request` if it must first learn whether a prepared transaction has committed.

        Returns whether the request was deferred or refused.

        Enforces invariant T6 of docs/internals/protocols.md.
        """
        if request.view is not None:
            return False  # it reads from a view opened earlier
        blocking = blocking_intents(state, request)
        if not blocking:
            return False
        if self.check_status is None:
            detail = "a transaction holds a key, and this node cannot ask for its outcome now"
            request.settle(SectionResult(SectionStatus.UNAVAILABLE, detail=detail))
            return True
        # Even an entry without writes can hide an expired key, with its time or by ending a lock.
        checks = request.intent_checks
        if checks is not None and request.is_atomic and checks.index != state.applied_index:
            self._pauses.begin(replica, request)
            checks = None
        if checks is None:
            checks = request.intent_checks = IntentChecks(state.applied_index)
            if request.wants_ttls and len(request.keys) <= state.keys_per_read:
                with suppress(ResourceExhausted):
                    checks.outline = _outline(state.get_many(request.keys), blocking)
        unknown = [
            intent
            for intent in blocking
            if (intent.index <= checks.index or intent.step.piece > 1)
            and checks.uncommitted.get(intent.step.id) != intent.index
        ]
        checks.pending = len(unknown)
        for intent in unknown:
            self._waiting.setdefault((replica.group, intent.step.id), []).append(request)
            self.check_status(replica, intent)
        return bool(unknown)

    def defer_if_torn(
        self,
        replica: Replica,
        state: PartitionState,
        request: ReadRequest,
        records: Sequence[bytes | None],
    ) -> bool:
        """Defers a transaction's reread, as a scan, unless its `records` show one point in time.

        That is necessary only if a key is absent, because the client confirms the other keys by
        their revisions. If the keys and their intents are as they were when the status checks
        began, they show that moment. Returns whether the request was deferred.

        Enforces invariant T6 of docs/internals/protocols.md.
        """
        if request.intent_checks is None or len(records) < 2 or None not in records:
            return False
        if request.intent_checks.outline == _outline(records, blocking_intents(state, request)):
            return False
        request.is_atomic = True
        return self.defer_if_blocked(replica, state, request)

    def resume_writes(self, group: GroupId) -> None:
        """Ends a pause of writes for scans, because they have to wait for a large transaction."""
        self._pauses.end(group)

    def take_waiting(self, group: GroupId, txn_id: bytes) -> list[ReadRequest]:
        """Removes and returns the reads that wait for the status of the transaction `txn_id`.

        The caller must check that status after this call: an earlier result may be outdated for
        these reads.
        """
        return self._waiting.pop((group, txn_id), [])

    def resume(
        self,
        replica: Replica,
        intent: Intent,
        requests: Sequence[ReadRequest],
        resolve_index: Index,
    ) -> None:
        """Resumes the reads that waited to learn whether the transaction of `intent` has committed.

        `resolve_index` is the index of the entry that applies the transaction's writes, or 0 if it
        had not committed.

        Enforces invariant T5 of docs/internals/protocols.md.
        """
        for request in requests:
            checks = request.intent_checks
            if checks is None or request.is_settled:
                continue
            if not resolve_index:
                checks.uncommitted[intent.step.id] = intent.index
            checks.pending -= 1
            if checks.pending:
                continue
            if not replica.is_leader:
                request.settle(self._admission.not_leader_result(replica))
                continue
            if resolve_index > replica.core.applied:
                checks.uncommitted.clear()  # no leadership check will follow these statuses
                replica.defer_read(resolve_index, request)
            else:
                replica.waiting_reads.append(request)
            self._scheduler.mark_dirty(replica)


def blocking_intents(state: PartitionState, request: ReadRequest) -> list[Intent]:
    """Returns the pending transaction writes (intents) that `request` may have to see.

    Session reads and stale reads ignore intents that were logged after the read's minimum
    index. This is safe for a session, because a session that has not seen the intent's log
    entry has not seen the transaction commit either. It is safe for a stale read, because
    the transaction is more recent than the staleness that the read reports.
    """
    intents = state.intents
    if request.scan is not None:
        blocking = intents.written_between(request.scan.start, request.scan.end)
    else:
        blocking = [intent for key in request.keys if (intent := intents.writer(key)) is not None]
    txn_ids = dict.fromkeys([intent.step.id for intent in blocking])
    blocking = [first for txn_id in txn_ids if (first := intents.first_of(txn_id)) is not None]
    min_index = request.min_index if isinstance(request, (SessionRead, StaleRead)) else None
    return (
        blocking
        if min_index is None
        else [intent for intent in blocking if intent.index <= min_index]
    )


def _outline(records: Sequence[bytes | None], intents: Sequence[Intent]) -> list[object]:
    """Returns a value that differs whenever one of `records` or `intents` does."""
    headers = [record and record[:HEADER_BYTES] for record in records]
    return [headers, [(intent.step.id, intent.index) for intent in intents]]
