"""Reads of keys that a transaction over several partitions is going to write.

The partition that holds the keys does not know whether that has happened: the transaction's home
decides. So such a read waits until the home was asked. If the transaction has committed, its part
is done here first. If not, the value that is there is right, provided that the hold still stands
when this node has confirmed its leadership once more: the home forgets a transaction only when no
hold of it is left.

That is enough for each key by itself. A scan shows one moment, so its answers from the homes count
only while nothing is written here: a write may have been caused by a transaction that committed
after its home was asked. If something was written, the scan pauses the writes and asks again.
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
"""Finds out how the transaction has ended, for all reads that `IntentReads.take` gives then."""


class IntentReads:
    """See the module."""

    def __init__(self, shared: Shared, pauses: WritePauses) -> None:
        self._pauses = pauses
        self._scheduler = shared.scheduler
        self._admission = shared.admission
        self._waiting: dict[tuple[GroupId, bytes], list[ReadRequest]] = {}
        """By the transaction whose end they wait for."""
        self.ask: Ask | None = None
        """Set when the node can ask others."""

    def defers(self, replica: Replica, state: PartitionState, request: ReadRequest) -> bool:
        """Whether `request`, which could be answered now, has to wait; it is taken care of then."""
        if request.view is not None:
            return False  # it reads what was there before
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
        """Those that wait to hear of the transaction `name`. The question to its home has to come
        after this: it may have committed since an earlier one."""
        return self._waiting.pop((group, name), [])

    def settle(
        self, replica: Replica, intent: Intent, requests: Sequence[ReadRequest], done_at: Index
    ) -> None:
        """The transaction that has `intent` had not committed when its home was asked; or its part
        is done here when the entry `done_at` is applied."""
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
    """The holds of transactions that may have written, by now, what `request` asks for.

    A session that has not seen the entry of a hold has not seen its transaction commit either. And
    a stale read may miss a transaction whose hold is younger than the age that the read states.
    """
    intents = state.intents
    if request.scan is not None:
        met = intents.written_between(request.scan.start, request.scan.end)
    else:
        found = {key: intent for key in request.keys if (intent := intents.writer(key)) is not None}
        met = list({intent.step.id: intent for intent in found.values()}.values())
    min_index = request.min_index if isinstance(request, (SessionRead, StaleRead)) else None
    return met if min_index is None else [intent for intent in met if intent.number <= min_index]
