"""Checks that each streamed change comes from one write, and that each write has its change.

Clients learn the revisions of some writes. For the others, the responses before and after bound the
revision. So changes have revisions, and writes have intervals of revisions. Each change needs its
own write, and each acknowledged write needs a change if a stream covers its interval. If both
matchings exist separately, one matching satisfies both (Mendelsohn and Dulmage, "Some
generalizations of the problem of distinct representatives", 1958).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from heapq import heappop, heappush
from math import inf
from typing import Final

from kvstore.codec.text import to_cell
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.operation import Ending, Kind, Operation
from kvstore.proof.judge.registers.decide import in_time, never
from kvstore.proof.judge.revisions import Revisions
from kvstore.proof.judge.stream import Change, ChangeKind

_PROMISE: Final = "stream"
IsCovered = Callable[[int, bytes, int, float], bool]
"""Returns whether some stream delivered every change of a key between two revisions."""
Effect = tuple[ChangeKind, bytes | None]
"""The kind of change that a write makes, and the new value. For a put, None means unknown."""


@dataclass(frozen=True, slots=True)
class _Write:
    """A write that may have changed its key at a revision with `after` < revision ≤ `through`."""

    operation: Operation
    after: int
    through: float
    is_certain: bool
    """Whether the write is known to have changed its key."""


def change_of(write: Operation) -> Change | None:
    """Returns the change that `write` made, if its client learned the revision."""
    effect = _effect_of(write)
    if not (write.is_ok and write.receipt and write.partition is not None and effect):
        return None
    return Change(write.partition, write.receipt.revision, effect[0], write.key, effect[1])


def _effect_of(write: Operation) -> Effect | None:
    """Returns the kind of change and the new value of `write`, or None if it changed nothing."""
    if write.outcome is Ending.FAIL or write.applied is False:
        return None
    effect: Effect | None = None
    match write.op:
        case Kind.PUT:
            effect = (ChangeKind.PUT, write.input)
        case Kind.CAS if write.input is not None:
            effect = (ChangeKind.PUT, write.input)
        case Kind.DELETE | Kind.CAS:
            effect = (ChangeKind.DELETE, None)
        case Kind.INCREMENT:
            effect = (ChangeKind.PUT, write.output)
        case Kind.APPEND:
            effect = (ChangeKind.PUT, None)
    return effect


def judge_writes(
    operations: Iterable[Operation],
    given: Iterable[Change],
    revisions: Revisions,
    is_covered: IsCovered,
    should_stop: Callable[[], bool] = never,
) -> tuple[list[Finding], list[Finding]]:
    """Matches the changes that watches delivered with the writes that clients made.

    Returns the findings for acknowledged writes without a change, and those for changes without a
    write. `operations` are all operations on the watched keys. `given` holds all delivered changes,
    without duplicates. Raises OutOfTime once `should_stop` returns True.
    """
    changes_of: dict[bytes, list[Change]] = {}
    for change in sorted(given, key=lambda each: each.revision):
        changes_of.setdefault(change.key, []).append(change)
    operations_of: dict[bytes, list[Operation]] = {}
    for each in operations:
        operations_of.setdefault(each.key, []).append(each)
    lost: list[Finding] = []
    made_up: list[Finding] = []
    for key in in_time(dict.fromkeys((*changes_of, *operations_of)), should_stop):
        changes, of_key = changes_of.get(key, []), operations_of.get(key, [])
        partition = _partition_of(changes, of_key)
        if partition is not None:
            by_effect = _by_effect(of_key, partition, revisions)
            made_up.extend(_made_up(changes, by_effect))
            lost.extend(_lost(changes, by_effect, partition, is_covered))
    return lost, made_up


def _partition_of(changes: Sequence[Change], operations: Sequence[Operation]) -> int | None:
    """Returns the partition of the key, if any response named it."""
    if changes:
        return changes[0].partition
    return next((each.partition for each in operations if each.partition is not None), None)


def _by_effect(
    operations: Iterable[Operation], partition: int, revisions: Revisions
) -> dict[Effect, list[_Write]]:
    """Groups the writes to one key by kind of change and value, with their possible revisions."""
    writes: dict[Effect, list[_Write]] = {}
    for each in operations:
        effect = _effect_of(each)
        if effect is None:
            continue
        after, through = revisions.at_least(partition, each.invoked_ns), inf
        if each.returned_ns is not None:
            through = revisions.at_most(partition, each.returned_ns)
        if each.is_ok and each.receipt is not None:
            after, through = each.receipt.revision - 1, each.receipt.revision
        is_certain = each.is_ok and (each.op is not Kind.DELETE or each.applied is True)
        writes.setdefault(effect, []).append(_Write(each, after, through, is_certain))
    return writes


def _made_up(changes: Sequence[Change], by_effect: dict[Effect, list[_Write]]) -> list[Finding]:
    """Returns findings for changes that no write explains.

    The history represents an expiry as a delete of unknown outcome.
    """
    left: list[Change] = []
    for effect, of_it in _grouped(changes).items():
        if effect == (ChangeKind.PUT, None):
            continue  # the watcher did not ask for values
        kind, value = effect
        if kind is ChangeKind.EXPIRY:
            deletes = by_effect.get((ChangeKind.DELETE, None), [])
            able = [each for each in deletes if each.operation.outcome is Ending.UNKNOWN]
        else:
            able = by_effect.get((kind, value), [])
        left.extend(_assign(of_it, able)[0])
    puts = [each for each in left if each.kind is ChangeKind.PUT]
    others = [each for each in left if each.kind is not ChangeKind.PUT]
    puts.sort(key=lambda each: each.revision)
    unexplained = [*others, *_assign(puts, by_effect.get((ChangeKind.PUT, None), []))[0]]
    return [_finding_of_change(each, by_effect) for each in unexplained]


def _lost(
    changes: Sequence[Change],
    by_effect: dict[Effect, list[_Write]],
    partition: int,
    is_covered: IsCovered,
) -> list[Finding]:
    """Returns findings for acknowledged writes that are missing from the change stream.

    Writes with a known revision are skipped, because `streams.py` checks them.
    """
    if any(each.kind is ChangeKind.PUT and each.value is None for each in changes):
        return []
    grouped = _grouped(changes)
    findings = []
    for (kind, value), writes in by_effect.items():
        if kind is ChangeKind.PUT and value is None:
            continue
        told = {each.through for each in writes if each.operation.receipt is not None}
        left = [each for each in grouped.get((kind, value), ()) if each.revision not in told]
        certain = [
            each
            for each in writes
            if each.is_certain
            and each.operation.receipt is None
            and is_covered(partition, each.operation.key, each.after, each.through)
        ]
        for write in _assign(left, certain)[1]:
            detail = (
                f"streams gave all changes of partition {partition} from revision {write.after} to"
                f" {write.through:g}, and not this one"
            )
            findings.append(Finding(_PROMISE, detail, (write.operation,)))
    return findings


def _grouped(changes: Iterable[Change]) -> dict[Effect, list[Change]]:
    grouped: dict[Effect, list[Change]] = {}
    for each in changes:
        grouped.setdefault((each.kind, each.value), []).append(each)
    return grouped


def _assign(
    changes: Iterable[Change], writes: Iterable[_Write]
) -> tuple[list[Change], list[_Write]]:
    """Matches changes with writes, and returns the unmatched changes and the unmatched writes.

    `changes` must be sorted by revision. Each change takes the matching write whose interval ends
    first, which maximizes the matching.
    """
    waiting = sorted(writes, key=lambda each: each.after, reverse=True)
    open_: list[tuple[float, int, _Write]] = []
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


def _finding_of_change(change: Change, by_effect: dict[Effect, list[_Write]]) -> Finding:
    """Returns the finding for a delivered change that no write explains.

    It shows the writes that would match, but already explain other changes.
    """
    kind = ChangeKind.DELETE if change.kind is ChangeKind.EXPIRY else change.kind
    able = [each.operation for each in by_effect.get((kind, change.value), ())]
    value = "" if change.value is None else f' "{to_cell(change.value)}"'
    detail = (
        f"a stream gave {change.kind.value}{value} at revision {change.revision} of partition"
        f" {change.partition}, and no unmatched write explains it"
    )
    return Finding(_PROMISE, detail, tuple(able[:3]), change.key)
