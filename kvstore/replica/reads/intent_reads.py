"""Reads of keys on which a multi-partition transaction has a pending write (intent).

An intent is a write that is prepared but not yet applied. Only the transaction's primary partition
knows whether the transaction has committed, so such a read waits for a status check there. If it
has committed, its intent is resolved (applied) here first. Otherwise the current value is correct,
provided that the intent still exists after this node has confirmed its leadership again: the
primary forgets a transaction only when none of its intents is left.

That suffices for single keys. A scan must show one point in time, so its status checks are valid
only while nothing is written here: a write may have been caused by a transaction that committed
after its check. If something was written, the scan pauses writes and checks again.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from kvstore.cluster.ids import GroupId, Index
from kvstore.replica.context import Shared
from kvstore.replica.reads.write_pauses import WritePauses
from kvstore.replica.replica import Replica
from kvstore.replica.requests import Excuses, ReadRequest, SessionRead, StaleRead
from kvstore.storage.state.intents import Intent
from kvstore.storage.state.partition_state import PartitionState

Ask = Callable[[Replica, Intent], None]
"""Checks the status of an intent's transaction, for the reads that `IntentReads.take` returns."""


class IntentReads:
    """Defers reads of keys with prepared writes (intents) until their status is known."""

    def __init__(self, shared: Shared, pauses: WritePauses) -> None:
        self._pauses = pauses
        self._scheduler = shared.scheduler
        self._admission = shared.admission
        self._waiting: dict[tuple[GroupId, bytes], list[ReadRequest]] = {}
        """The deferred reads, by group and transaction id."""
        self.ask: Ask | None = None
        """Starts a transaction status check. Set once the node can contact other partitions."""

    def defers(self, replica: Replica, state: PartitionState, request: ReadRequest) -> bool:
        """Defers `request` if it needs a transaction status check, and returns whether it did."""
        if request.view is not None:
            return False  # it reads from a view opened earlier
        met = met_intents(state, request)
        if not met or self.ask is None:
            return False
        excuses = request.excuses
        if excuses is not None and request.is_atomic and excuses.revision != state.revision:
            self._pauses.begin(replica, request)
            excuses = None
        if excuses is None:
            excuses = request.excuses = Excuses(state.applied_index, state.revision)
        unknown = [
            intent
            for intent in met
            if intent.number <= excuses.index
            and excuses.intents.get(intent.step.id) != intent.number
        ]
        excuses.unknown = len(unknown)
        for intent in unknown:
            self._waiting.setdefault((replica.group, intent.step.id), []).append(request)
            self.ask(replica, intent)
        return bool(unknown)

    def take(self, group: GroupId, name: bytes) -> list[ReadRequest]:
        """Removes and returns the reads that wait for the status of the transaction `name`.

        The caller must check that status after this call: an earlier result may be outdated for
        these reads.
        """
        return self._waiting.pop((group, name), [])

    def settle(
        self, replica: Replica, intent: Intent, requests: Sequence[ReadRequest], done_at: Index
    ) -> None:
        """Resumes the reads that waited to learn whether the transaction of `intent` has committed.

        `done_at` is the index of the entry that applies the transaction's writes, or 0 if it had
        not committed.
        """
        for request in requests:
            excuses = request.excuses
            if excuses is None or request.is_settled:
                continue
            if not done_at:
                excuses.intents[intent.step.id] = intent.number
            excuses.unknown -= 1
            if excuses.unknown:
                continue
            if not replica.is_leader:
                request.settle(self._admission.refusal(replica))
                continue
            if done_at > replica.core.applied:
                replica.wait_for(done_at, request)
            else:
                replica.waiting_reads.append(request)
            self._scheduler.touch(replica)


def met_intents(state: PartitionState, request: ReadRequest) -> list[Intent]:
    """Returns the pending transaction writes (intents) that `request` may have to see.

    Session and stale reads ignore intents logged after their minimum index. A session that has not
    seen the intent's entry has not seen its transaction commit either. A stale read may miss such a
    transaction, because it is newer than the age that the read reports.
    """
    intents = state.intents
    if request.scan is not None:
        met = intents.written_between(request.scan.start, request.scan.end)
    else:
        found = {key: intent for key in request.keys if (intent := intents.writer(key)) is not None}
        met = list({intent.step.id: intent for intent in found.values()}.values())
    min_index = request.min_index if isinstance(request, (SessionRead, StaleRead)) else None
    return met if min_index is None else [intent for intent in met if intent.number <= min_index]
