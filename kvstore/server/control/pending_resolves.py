"""Remembers the outcomes that a leader has learned of its intents, until they are resolved.

The leader then asks for each outcome once and proposes each resolve once, however slowly its log
commits, and the resolves of many transactions share a log entry.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from kvstore.cluster.ids import Index
from kvstore.codec.steps import Resolve, encode_resolve
from kvstore.codec.weight import COMPLEX_WEIGHT_MAX
from kvstore.server.replica.heavy_resolves import weight_of
from kvstore.server.replica.replica import Replica
from kvstore.server.storage.state.intents import Intent

Propose = Callable[[Sequence[bytes]], Index]
"""Proposes encoded resolves in one entry. Returns its index, or 0 if that was refused."""


@dataclass(slots=True)
class _Pending:
    intent: Intent
    step: Resolve
    index: Index = Index(0)
    """The last entry that was proposed with `step`."""


class PendingResolves:
    """The resolves of one replica in one term as leader, without those of large transactions."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._term = replica.core.term
        self._pending: dict[tuple[bytes, int], _Pending] = {}
        """By the transaction id and the log index of the intent."""

    def is_for(self, replica: Replica) -> bool:
        """Returns whether `replica` still leads in the term in which this object was created."""
        return replica is self._replica and replica.is_leader and replica.core.term == self._term

    def knows(self, intent: Intent) -> bool:
        """Returns whether the outcome of the transaction of `intent` is known."""
        return _name_of(intent) in self._pending

    def add(self, intent: Intent, step: Resolve) -> None:
        """Records the `step` that resolves `intent`."""
        self._pending.setdefault(_name_of(intent), _Pending(intent, step))

    def keep_only(self, intents: Sequence[Intent]) -> None:
        """Forgets the resolves of all intents but `intents`, because those are gone."""
        names = [name for name in map(_name_of, intents) if name in self._pending]
        self._pending = {name: self._pending[name] for name in names}

    def propose_now(self, intent: Intent, step: Resolve, propose: Propose) -> Index:
        """Returns the index of an entry that resolves `intent`, or 0 if it cannot be proposed."""
        self.add(intent, step)
        pending = self._pending[_name_of(intent)]
        if pending.step != step or pending.index <= self._replica.core.applied:
            pending.step, pending.index = step, propose([encode_resolve(step)])
        return pending.index

    def propose_due(self, before_ms: int, propose: Propose) -> None:
        """Proposes to discard the intents that have not committed, and to apply those that have
        and were prepared by `before_ms` on the partition's clock."""
        state, applied = self._replica.state, self._replica.core.applied
        entry: list[_Pending] = []
        total = 0
        for each in self._pending.values():
            is_due = not each.step.intent or each.intent.clock_ms <= before_ms
            if state is None or each.index > applied or not is_due:
                continue
            if state.intents.get(each.step.id) is None:
                continue
            weight = weight_of(state, each.step)
            if entry and total + weight > COMPLEX_WEIGHT_MAX:
                _propose_together(entry, propose)
                entry, total = [], 0
            entry.append(each)
            total += weight
        if entry:
            _propose_together(entry, propose)


def _name_of(intent: Intent) -> tuple[bytes, int]:
    return intent.step.id, intent.index


def _propose_together(entry: Sequence[_Pending], propose: Propose) -> None:
    index = propose([encode_resolve(each.step) for each in entry])
    for each in entry:
        each.index = index
