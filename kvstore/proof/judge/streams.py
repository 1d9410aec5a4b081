"""Judges change streams: each must deliver all changes of its keys once, in revision order.

A revision identifies one write in its partition. So whatever one stream delivered at a revision, or
a client learned of its own write, all other streams must deliver there too.

1. **In order, once.** A partition's revisions increase from the stream's start position to its end
   position.
2. **Not ahead.** The partition has reached every position that a stream reports.
3. **The same for all.** No two sources report different changes for one revision.
4. **Nothing missed.** A stream delivers every known change between its two positions. After a
   snapshot, it delivers every change of a key that is newer than the snapshot's version.
5. **Nothing lost, nothing made up.** Changes and writes match one to one (`streamed_writes.py`).
"""

from bisect import bisect_right, insort
from collections.abc import Callable, Container, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from kvstore.codec.text import to_cell
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome
from kvstore.proof.judge.registers.decide import interruptible, never_stop
from kvstore.proof.judge.revisions import RevisionBounds
from kvstore.proof.judge.stream import RecordedChange, RecordedChangeKind, RecordedStream
from kvstore.proof.judge.streamed_writes import change_of, judge_writes

StreamPart = tuple[Operation, RecordedStream]
"""A watch operation, and the changes that it delivered."""
_GUARANTEE: Final = "stream"


@dataclass(frozen=True, slots=True)
class StreamFindings:
    """The violations found in the change streams of a history."""

    certain: list[Finding]
    """Violations that hold even if the end of the history is missing."""
    unexplained: list[Finding]
    """Changes that no known write explains, though a write missing from the history might."""


def judge_streams(
    operations: Sequence[Operation], should_stop: Callable[[], bool] = never_stop
) -> StreamFindings:
    """Checks all streams against each other and against the writes under their prefixes.

    Raises OutOfTime once `should_stop` returns True.
    """
    parts = [(each, each.stream) for each in operations if each.stream is not None]
    prefixes = tuple({operation.key for operation, _stream in parts})
    others = [each for each in operations if each.stream is None and each.key.startswith(prefixes)]
    revisions, known, coverage = RevisionBounds(operations), _KnownChanges(), StreamCoverage(parts)
    expiring = {each.key for each in others if _may_be_expiry(each)}
    findings: list[Finding] = []
    for part in interruptible(parts, should_stop):
        findings.extend(_judge_order(part))
        findings.extend(_judge_positions(part, revisions))
        findings.extend(known.record(part[0], _changes_with_revisions(part[1])))
    delivered = known.changes()
    for each in interruptible(others, should_stop):
        change = change_of(each)
        if change is not None:
            findings.extend(known.record(each, (change,)))
    for part in interruptible(parts, should_stop):
        findings.extend(_judge_previous(part, known))
        for partition in part[1].through:
            if partition in part[1].after:
                findings.extend(_judge_gaps(part, partition, known))
            else:
                findings.extend(_judge_snapshot(part, partition, known, coverage, expiring))
    lost, unexplained = judge_writes(others, delivered, revisions, coverage.covers, should_stop)
    return StreamFindings([*findings, *lost], unexplained)


def _changes_with_revisions(stream: RecordedStream) -> list[RecordedChange]:
    """Returns the changes of `stream` that carry the true revision of their write.

    That excludes the entries of a keys-only snapshot, which carry the snapshot's revision.
    """
    return [each for each in stream.changes if not each.is_snapshot or each.value is not None]


@dataclass(slots=True)
class _ReportedChange:
    """A change, and the operation that reported it."""

    change: RecordedChange
    reporter: Operation


class _KnownChanges:
    """All changes that were reported to any client, by partition and revision."""

    def __init__(self) -> None:
        self._reported: dict[int, dict[int, _ReportedChange]] = {}
        self._revisions: dict[int, list[int]] = {}
        """The known revisions of each partition, sorted."""

    def record(self, reporter: Operation, changes: Sequence[RecordedChange]) -> Iterator[Finding]:
        """Records the changes that `reporter` reported, and yields a finding for each conflict."""
        for change in changes:
            partition, revision = change.partition, change.revision
            reported = self._reported.setdefault(partition, {})
            known = reported.get(revision)
            if known is None:
                reported[revision] = _ReportedChange(change, reporter)
                insort(self._revisions.setdefault(partition, []), revision)
            elif not _agree(known.change, change):
                detail = (
                    f"it is {_format_change(known.change)} for one, and"
                    f" {_format_change(change)} for another"
                )
                yield _finding(change, detail, known.reporter, reporter)
            elif known.change.value is None:
                known.change = change

    def changes(self) -> list[RecordedChange]:
        """Returns all known changes."""
        return [reported.change for of in self._reported.values() for reported in of.values()]

    def between(
        self, partition: int, after: int, through: int, prefix: bytes
    ) -> Iterator[_ReportedChange]:
        """Yields the changes of keys with `prefix` that have after < revision ≤ through."""
        revisions = self._revisions.get(partition, [])
        for position in range(bisect_right(revisions, after), bisect_right(revisions, through)):
            reported = self._reported[partition][revisions[position]]
            if reported.change.key.startswith(prefix):
                yield reported


class StreamCoverage:
    """The revision ranges for which some stream delivered all changes."""

    def __init__(self, parts: Sequence[StreamPart]) -> None:
        self._spans: dict[tuple[int, bytes], list[tuple[int, int]]] = {}
        """By partition and prefix: disjoint (after, through) ranges."""
        for operation, stream in parts:
            for partition, after in stream.after.items():
                spans = self._spans.setdefault((partition, operation.key), [])
                spans.append((after, stream.through.get(partition, after)))
        for spans in self._spans.values():
            spans[:] = _merge_ranges(spans)

    def covers(self, partition: int, key: bytes, after: int, through: float) -> bool:
        """Returns whether streams cover every change of `key` between `after` and `through`."""
        return any(
            start <= after and through <= end
            for length in range(len(key) + 1)
            for start, end in self._spans.get((partition, key[:length]), ())
        )


def _merge_ranges(spans: Sequence[tuple[int, int]]) -> list[tuple[int, int]]:
    joined: list[tuple[int, int]] = []
    for after, through in sorted(spans):
        if joined and after <= joined[-1][1]:
            joined[-1] = (joined[-1][0], max(joined[-1][1], through))
        else:
            joined.append((after, through))
    return joined


def _judge_order(part: StreamPart) -> Iterator[Finding]:
    """Checks that a stream delivers changes in order, once, and within its revision range."""
    operation, stream = part
    position = dict(stream.after)
    in_snapshot: dict[bytes, int] = {}
    """The revisions of the keys in the snapshot."""
    for change in stream.changes:
        partition, revision, key = change.partition, change.revision, change.key
        if not key.startswith(operation.key):
            yield _finding(change, f'it does not begin with "{to_cell(operation.key)}"', operation)
        if change.is_snapshot:
            if key in in_snapshot:
                yield _finding(change, "the snapshot has the key twice", operation)
            in_snapshot[key] = revision
            continue
        last = position.get(partition, 0)
        if revision <= last:
            yield _finding(change, f"the stream was at {last} already", operation)
        elif revision <= in_snapshot.get(key, 0):
            detail = f"the snapshot had the key at {in_snapshot[key]} already"
            yield _finding(change, detail, operation)
        position[partition] = max(revision, last)
        if revision > stream.through.get(partition, 0):
            detail = f"the stream is complete up to {stream.through.get(partition, 0)} only"
            yield _finding(change, detail, operation)


def _judge_positions(part: StreamPart, revisions: RevisionBounds) -> Iterator[Finding]:
    """Checks that a stream never reports a revision that its partition had not yet reached.

    A stream that is ahead of its partition would miss later writes.
    """
    operation, stream = part
    for position, at_ns in (
        (stream.after, operation.invoked_ns),
        (stream.through, operation.returned_ns or 0),
    ):
        for partition, revision in position.items():
            most = revisions.at_most(partition, at_ns)
            if revision > most:
                detail = (
                    f"it was at revision {revision} of partition {partition}, which had only"
                    f" reached {most}"
                )
                shown = replace(operation, stream=stream.excerpt_around(partition, revision))
                yield Finding(_GUARANTEE, detail, (shown,))
                return


def _judge_gaps(part: StreamPart, partition: int, known: _KnownChanges) -> Iterator[Finding]:
    """Checks that a stream delivered every known change of `partition` in its revision range."""
    operation, stream = part
    after, through = stream.after[partition], stream.through[partition]
    delivered = _delivered_revisions(stream, partition)
    for reported in known.between(partition, after, through, operation.key):
        if reported.change.revision not in delivered:
            detail = f"a stream from {after} to {through} did not give it"
            yield _finding(reported.change, detail, reported.reporter, operation)


def _judge_snapshot(
    part: StreamPart,
    partition: int,
    known: _KnownChanges,
    coverage: StreamCoverage,
    expiring: Container[bytes],
) -> Iterator[Finding]:
    """Checks that a watch with an initial snapshot missed no known change of `partition`.

    If a key is missing from the snapshot, the key did not exist when the snapshot was
    taken. So the last change to it that the watch did not deliver must be a removal. If
    that change is a put instead, then either the snapshot wrongly lacks the key, or the
    watch missed its removal. The keys in `expiring` have a TTL and are exempt, because a
    store may hide an expired key before it removes the key.
    """
    operation, stream = part
    delivered, through = _delivered_revisions(stream, partition), stream.through[partition]
    in_snapshot = {each.key: each.revision for each in stream.changes if each.is_snapshot}
    last_before: dict[bytes, _ReportedChange] = {}
    first_delivered: dict[bytes, int] = {}
    for reported in known.between(partition, 0, through, operation.key):
        key, revision = reported.change.key, reported.change.revision
        if revision in delivered:
            first_delivered.setdefault(key, revision)
        elif revision > in_snapshot.get(key, revision) or key in first_delivered:
            detail = f"a stream from a snapshot to {through} did not give it"
            yield _finding(reported.change, detail, reported.reporter, operation)
        elif key not in in_snapshot and key not in expiring:
            last_before[key] = reported
    for key, reported in last_before.items():
        until = first_delivered.get(key, through + 1) - 1
        if reported.change.kind is RecordedChangeKind.PUT and coverage.covers(
            partition, key, reported.change.revision, until
        ):
            detail = f"the key is missing from a snapshot, and was not removed up to {until}"
            yield _finding(reported.change, detail, reported.reporter, operation)


def _delivered_revisions(stream: RecordedStream, partition: int) -> set[int]:
    return {
        each.revision for each in _changes_with_revisions(stream) if each.partition == partition
    }


def _may_be_expiry(operation: Operation) -> bool:
    """Returns whether `operation` is a delete of unknown outcome.

    A history may use such a delete to represent the expiry of a key.
    """
    return operation.op is OpKind.DELETE and operation.outcome is OpOutcome.UNKNOWN


def _judge_previous(part: StreamPart, known: _KnownChanges) -> Iterator[Finding]:
    """Checks that the previous record delivered with each change was the key's latest version."""
    operation, stream = part
    for change in stream.changes:
        if change.previous is None:
            continue
        revision, value = change.previous
        put = replace(
            change, revision=revision, kind=RecordedChangeKind.PUT, value=value, previous=None
        )
        since = known.between(change.partition, revision - 1, change.revision - 1, change.key)
        for reported in since:
            if reported.change.key == change.key and not _agree(reported.change, put):
                detail = f"it replaced {_format_change(reported.change)}, not {_format_change(put)}"
                yield _finding(change, detail, reported.reporter, operation)


def _agree(one: RecordedChange, other: RecordedChange) -> bool:
    """Returns whether two changes are the same, treating a missing value as a match."""
    return (one.revision, one.key, one.kind) == (other.revision, other.key, other.kind) and (
        one.value == other.value or None in (one.value, other.value)
    )


def _format_change(change: RecordedChange) -> str:
    value = "" if change.value is None else f' "{to_cell(change.value)}"'
    return f'{change.kind.value} "{to_cell(change.key)}"{value} at {change.revision}'


def _finding(change: RecordedChange, detail: str, *operations: Operation) -> Finding:
    """Returns a finding about `change`.

    The finding shows only an excerpt of each watch's stream, around that change.
    """
    shown = [
        replace(each, stream=each.stream.excerpt_around(change.partition, change.revision))
        if each.stream is not None
        else each
        for each in operations
    ]
    headline = f"{_format_change(change)} of partition {change.partition}: {detail}"
    return Finding(_GUARANTEE, headline, tuple(shown))
