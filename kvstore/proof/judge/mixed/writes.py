"""Builds each key's timeline from the change stream, and checks each change against its call."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import groupby
from math import inf

from kvstore.proof.judge.call import WRITE_ACTIONS, AccessAction, KeyAccess, MixedCall
from kvstore.proof.judge.mixed.authors import AtomicEffect, describe_change, effects_of
from kvstore.proof.judge.mixed.model import ABSENT, ModelRecord, replay
from kvstore.proof.judge.mixed.reference import RecordedCall, ReferenceStream
from kvstore.proof.judge.mixed.schedule import Contradiction, LinearizationPoint, OrderConstraints
from kvstore.proof.judge.mixed.timeline import KeyState, KeyTimeline
from kvstore.proof.judge.operation import Operation
from kvstore.proof.judge.stream import RecordedChange, RecordedChangeKind

EarliestExpiry = Callable[[Operation, float], int]
"""Returns the earliest time at which a TTL (in seconds) set by the operation can expire."""


@dataclass(frozen=True, slots=True)
class CallEffect:
    """The changes that a call made in the change stream, and their linearization point."""

    moment: LinearizationPoint
    changes: Sequence[RecordedChange]


class WriteTimelines:
    """The sequence of states of every key, built from the change stream, and the calls' changes.

    The constructor raises Contradiction if a change does not match the call that made it.
    """

    def __init__(
        self,
        reference: ReferenceStream,
        calls: Sequence[RecordedCall],
        schedule: OrderConstraints,
        earliest_expiry: EarliestExpiry,
    ) -> None:
        self._schedule = schedule
        self._earliest_expiry = earliest_expiry
        self._beginning = schedule.add()
        self._timelines: dict[bytes, KeyTimeline] = {}
        self._call_effects: dict[int, CallEffect] = {}
        self.anonymous: list[KeyState] = []
        """The key states produced by changes without a known call, except expiries."""
        effects = effects_of(reference, calls)
        moments = {effect: self._moment_of(effect) for effect in effects}
        by_entry = {id(entry): effect for effect in effects for entry in effect.entries}
        for entries in reference.partitions.values():
            earlier: list[LinearizationPoint] = []
            for effect, run in groupby(entries, lambda entry: by_entry[id(entry)]):
                self._apply(effect, moments[effect], [entry.change for entry in run])
                if not _may_be_late(effect):
                    while earlier:
                        moments[effect].must_follow(earlier.pop())
                earlier.append(moments[effect])
        for timeline in self._timelines.values():
            self._append_expired_state(timeline)

    def timeline(self, key: bytes) -> KeyTimeline:
        """Returns the timeline of `key`."""
        if key not in self._timelines:
            self._timelines[key] = KeyTimeline(self._beginning)
        return self._timelines[key]

    def effect_of(self, call: MixedCall) -> CallEffect | None:
        """Returns the changes that `call` made, or None if no change can be attributed to it."""
        return self._call_effects.get(id(call))

    def _moment_of(self, effect: AtomicEffect) -> LinearizationPoint:
        """Creates the linearization point of `effect`, and links the effect to its call."""
        changes = [entry.change for entry in effect.entries]
        if effect.author is None:
            moment = self._schedule.add(label=describe_change(changes[0]))
        else:
            moment = self._schedule.add(effect.author[0])
            self._call_effects[id(effect.author[1])] = CallEffect(moment, changes)
        moment.end_ns = min(moment.end_ns, *(entry.seen_ns for entry in effect.entries))
        return moment

    def _apply(
        self, effect: AtomicEffect, moment: LinearizationPoint, changes: Sequence[RecordedChange]
    ) -> None:
        """Extends the keys' timelines by the `changes` that `effect` made in one partition."""
        for key in dict.fromkeys(each.key for each in changes):
            of_key = [each for each in changes if each.key == key]
            timeline = self.timeline(key)
            timeline.partition = of_key[0].partition
            if effect.author is not None:
                self._apply_identified(timeline, effect.author, moment, of_key)
            elif of_key[0].kind is RecordedChangeKind.EXPIRY:
                self._apply_expiry(timeline, moment, of_key[0])
            else:
                change = of_key[-1]
                expires_ns = inf if change.value is None else -inf  # a touch may set any TTL
                record = _record_after(timeline.states[-1].record, of_key, None)
                timeline.append(KeyState(record, change.revision, moment, change, expires_ns))
                self.anonymous.append(timeline.states[-1])

    def _apply_identified(
        self,
        timeline: KeyTimeline,
        author: RecordedCall,
        moment: LinearizationPoint,
        changes: Sequence[RecordedChange],
    ) -> None:
        """Checks that the call `author` explains `changes`, which all belong to one key.

        Then appends the key's resulting state to `timeline`.
        """
        (operation, call), before, last = author, timeline.states[-1], changes[-1]
        accesses = [each for each in call.accesses if each.key == last.key]
        values = [each.value for each in changes]
        replayed = replay(accesses, before.record)
        revisions = {each.revision for each in accesses if each.action is AccessAction.PUT} - {None}
        results_match = replayed.results_match and revisions <= {each.revision for each in changes}
        if call.is_strict:  # a get of the call's own write reports 0 if it lacks the revision
            known = {None, 0, before.record.revision, *(each.revision for each in changes)}
            results_match &= all(each.revision in known for each in accesses)
        if replayed.refusal is not None or replayed.values != values or not results_match:
            found = "no key" if before.change is None else describe_change(before.change)
            detail = f"a call and its results do not explain {describe_change(last)}, after {found}"
            raise Contradiction(detail, before.moment.operation, operation)
        may_hide_expiry = not call.is_strict and accesses[0].action is AccessAction.PUT
        if may_hide_expiry and replay(accesses, ABSENT).values == values:
            self._append_expired_state(timeline)
        expires_ns = inf if last.value is None else self._expiry(operation, accesses, before)
        record = _record_after(before.record, changes, replayed.ttl_s)
        timeline.append(KeyState(record, last.revision, moment, last, expires_ns))

    def _expiry(
        self, operation: Operation, accesses: Sequence[KeyAccess], before: KeyState
    ) -> float:
        """Returns the earliest time at which the key can expire after `accesses`, or inf."""
        expires_ns = before.expires_ns
        for access in accesses:
            if access.ttl_s is not None:
                new_ns = self._earliest_expiry(operation, access.ttl_s)
                expires_ns = min(expires_ns, new_ns) if access.keep_ttl else new_ns
            elif (
                access.action in WRITE_ACTIONS - {AccessAction.INCREMENT, AccessAction.APPEND}
                and not access.keep_ttl
            ):
                expires_ns = inf
        return expires_ns

    def _apply_expiry(
        self, timeline: KeyTimeline, moment: LinearizationPoint, change: RecordedChange
    ) -> None:
        before = timeline.states[-1]
        if before.expires_ns == inf:
            raise Contradiction(f"{describe_change(change)} ended no TTL", before.moment.operation)
        self._append_expired_state(timeline)
        moment.start_ns = before.expires_ns
        timeline.append(KeyState(ABSENT, change.revision, moment, change))

    def _append_expired_state(self, timeline: KeyTimeline) -> None:
        """If the key's last value has a TTL, appends a state in which that value has expired."""
        last = timeline.states[-1]
        if last.expires_ns != inf:
            moment = self._schedule.add()
            timeline.append(KeyState(ABSENT, last.revision, moment, hidden_ns=last.expires_ns))


def _record_after(
    record: ModelRecord, changes: Sequence[RecordedChange], ttl_s: float | None
) -> ModelRecord:
    for change in changes:
        record = record.written(change.value, change.revision, ttl_s)
    return record


def _may_be_late(effect: AtomicEffect) -> bool:
    """Returns whether the stream may deliver the effect after later writes to other keys.

    A cross-partition transaction takes effect when its primary partition decides.
    """
    if effect.author is None:
        return effect.entries[0].change.transaction is not None
    return effect.author[1].is_spread
