"""Checks that the changes that watches delivered match the clients' writes one to one.

Every change has a revision. Clients learn the revisions of only some writes. For any other
write, the responses before and after it give an interval of possible revisions.

There are two requirements. Each change must match a write of its own. Each acknowledged write
must match a change of its own, if a watch stream covers the write's interval. If each
requirement can be met by a separate matching, then a single matching meets both (Mendelsohn and
Dulmage, "Some generalizations of the problem of distinct representatives", 1958).
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from heapq import heappop, heappush
from math import inf
from typing import Final

from kvstore.codec.text import to_cell
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome
from kvstore.proof.judge.registers.decide import interruptible, never_stop
from kvstore.proof.judge.revisions import RevisionBounds
from kvstore.proof.judge.stream import RecordedChange, RecordedChangeKind

_GUARANTEE: Final = "stream"
IsCovered = Callable[[int, bytes, int, float], bool]
"""Returns whether some stream delivered every change of a key between two revisions."""
WriteEffect = tuple[RecordedChangeKind, bytes | None]
"""The kind of change that a write makes, and the new value. For a put, None means unknown."""


@dataclass(frozen=True, slots=True)
class _CandidateWrite:
    """A write that may have changed its key at a revision with `after` < revision ≤ `through`."""

    operation: Operation
    after: int
    through: float
    is_certain: bool
    """Whether the write is known to have changed its key."""


def change_of(write: Operation) -> RecordedChange | None:
    """Returns the change that `write` made, if its client learned the revision."""
    effect = _effect_of(write)
    if not (write.is_ok and write.receipt and write.partition is not None and effect):
        return None
    return RecordedChange(write.partition, write.receipt.revision, effect[0], write.key, effect[1])


def _effect_of(write: Operation) -> WriteEffect | None:
    """Returns the kind of change and the new value of `write`, or None if it changed nothing."""
    if write.outcome is OpOutcome.FAIL or write.applied is False:
        return None
    effect: WriteEffect | None = None
    match write.op:
        case OpKind.PUT:
            effect = (RecordedChangeKind.PUT, write.input)
        case OpKind.CAS if write.input is not None:
            effect = (RecordedChangeKind.PUT, write.input)
        case OpKind.DELETE | OpKind.CAS:
            effect = (RecordedChangeKind.DELETE, None)
        case OpKind.INCREMENT:
            effect = (RecordedChangeKind.PUT, write.output)
        case OpKind.APPEND:
            effect = (RecordedChangeKind.PUT, None)
    return effect


def judge_writes(
    operations: Iterable[Operation],
    delivered: Iterable[RecordedChange],
    revisions: RevisionBounds,
    is_covered: IsCovered,
    should_stop: Callable[[], bool] = never_stop,
) -> tuple[list[Finding], list[Finding]]:
    """Matches the changes that watches delivered with the writes that clients made.

    Returns the findings for acknowledged writes without a change, and those for changes without a
    write. `operations` are all operations on the watched keys. `delivered` holds all delivered
    changes, without duplicates. Raises OutOfTime once `should_stop` returns True.
    """
    changes_of: dict[bytes, list[RecordedChange]] = {}
    for change in sorted(delivered, key=lambda each: each.revision):
        changes_of.setdefault(change.key, []).append(change)
    operations_of: dict[bytes, list[Operation]] = {}
    for each in operations:
        operations_of.setdefault(each.key, []).append(each)
    lost: list[Finding] = []
    unexplained_findings: list[Finding] = []
    for key in interruptible(dict.fromkeys((*changes_of, *operations_of)), should_stop):
        changes, of_key = changes_of.get(key, []), operations_of.get(key, [])
        partition = _partition_of(changes, of_key)
        if partition is not None:
            by_effect = _writes_by_effect(of_key, partition, revisions)
            unexplained_findings.extend(_judge_unexplained_changes(changes, by_effect))
            lost.extend(_judge_lost_writes(changes, by_effect, partition, is_covered))
    return lost, unexplained_findings


def _partition_of(changes: Sequence[RecordedChange], operations: Sequence[Operation]) -> int | None:
    """Returns the partition of the key, if any response named it."""
    if changes:
        return changes[0].partition
    return next((each.partition for each in operations if each.partition is not None), None)


def _writes_by_effect(
    operations: Iterable[Operation], partition: int, revisions: RevisionBounds
) -> dict[WriteEffect, list[_CandidateWrite]]:
    """Groups the writes to one key by kind of change and value, with their possible revisions."""
    writes: dict[WriteEffect, list[_CandidateWrite]] = {}
    for each in operations:
        effect = _effect_of(each)
        if effect is None:
            continue
        after, through = revisions.at_least(partition, each.invoked_ns), inf
        if each.returned_ns is not None:
            through = revisions.at_most(partition, each.returned_ns)
        if each.is_ok and each.receipt is not None:
            after, through = each.receipt.revision - 1, each.receipt.revision
        is_certain = each.is_ok and (each.op is not OpKind.DELETE or each.applied is True)
        writes.setdefault(effect, []).append(_CandidateWrite(each, after, through, is_certain))
    return writes


def _judge_unexplained_changes(
    changes: Sequence[RecordedChange], by_effect: dict[WriteEffect, list[_CandidateWrite]]
) -> list[Finding]:
    """Returns findings for changes that no write explains.

    The history represents an expiry as a delete of unknown outcome.
    """
    left: list[RecordedChange] = []
    for effect, of_effect in _changes_by_effect(changes).items():
        if effect == (RecordedChangeKind.PUT, None):
            continue  # the watcher did not ask for values
        kind, value = effect
        if kind is RecordedChangeKind.EXPIRY:
            deletes = by_effect.get((RecordedChangeKind.DELETE, None), [])
            candidates = [each for each in deletes if each.operation.outcome is OpOutcome.UNKNOWN]
        else:
            candidates = by_effect.get((kind, value), [])
        left.extend(_match_changes(of_effect, candidates)[0])
    puts = [each for each in left if each.kind is RecordedChangeKind.PUT]
    others = [each for each in left if each.kind is not RecordedChangeKind.PUT]
    puts.sort(key=lambda each: each.revision)
    unexplained = [
        *others,
        *_match_changes(puts, by_effect.get((RecordedChangeKind.PUT, None), []))[0],
    ]
    return [_unexplained_change_finding(each, by_effect) for each in unexplained]


def _judge_lost_writes(
    changes: Sequence[RecordedChange],
    by_effect: dict[WriteEffect, list[_CandidateWrite]],
    partition: int,
    is_covered: IsCovered,
) -> list[Finding]:
    """Returns findings for acknowledged writes that are missing from the change stream.

    Writes with a known revision are skipped, because `streams.py` checks them.
    """
    if any(each.kind is RecordedChangeKind.PUT and each.value is None for each in changes):
        return []
    grouped = _changes_by_effect(changes)
    findings = []
    for (kind, value), writes in by_effect.items():
        if kind is RecordedChangeKind.PUT and value is None:
            continue
        known_revisions = {each.through for each in writes if each.operation.receipt is not None}
        left = [
            each for each in grouped.get((kind, value), ()) if each.revision not in known_revisions
        ]
        certain = [
            each
            for each in writes
            if each.is_certain
            and each.operation.receipt is None
            and is_covered(partition, each.operation.key, each.after, each.through)
        ]
        for write in _match_changes(left, certain)[1]:
            detail = (
                f"streams gave all changes of partition {partition} from revision {write.after} to"
                f" {write.through:g}, and not this one"
            )
            findings.append(Finding(_GUARANTEE, detail, (write.operation,)))
    return findings


def _changes_by_effect(
    changes: Iterable[RecordedChange],
) -> dict[WriteEffect, list[RecordedChange]]:
    grouped: dict[WriteEffect, list[RecordedChange]] = {}
    for each in changes:
        grouped.setdefault((each.kind, each.value), []).append(each)
    return grouped


def _match_changes(
    changes: Iterable[RecordedChange], writes: Iterable[_CandidateWrite]
) -> tuple[list[RecordedChange], list[_CandidateWrite]]:
    """Matches changes with writes, and returns the unmatched changes and the unmatched writes.

    `changes` must be sorted by revision. Each change takes the matching write whose interval ends
    first, which maximizes the matching.
    """
    waiting = sorted(writes, key=lambda each: each.after, reverse=True)
    open_: list[tuple[float, int, _CandidateWrite]] = []
    changes_left, writes_left = [], []
    for change in changes:
        while waiting and waiting[-1].after < change.revision:
            write = waiting.pop()
            heappush(open_, (write.through, len(waiting), write))
        while open_ and open_[0][0] < change.revision:
            writes_left.append(heappop(open_)[2])
        if open_:
            heappop(open_)
        else:
            changes_left.append(change)
    return changes_left, [*writes_left, *[write for _, _, write in open_], *waiting]


def _unexplained_change_finding(
    change: RecordedChange, by_effect: dict[WriteEffect, list[_CandidateWrite]]
) -> Finding:
    """Returns the finding for a change that a watch delivered but no write explains.

    The finding lists writes that have the same effect but are already matched to other
    changes.
    """
    kind = RecordedChangeKind.DELETE if change.kind is RecordedChangeKind.EXPIRY else change.kind
    candidates = [each.operation for each in by_effect.get((kind, change.value), ())]
    value = "" if change.value is None else f' "{to_cell(change.value)}"'
    detail = (
        f"a stream gave {change.kind.value}{value} at revision {change.revision} of partition"
        f" {change.partition}, and no unmatched write explains it"
    )
    return Finding(_GUARANTEE, detail, tuple(candidates[:3]), change.key)
