"""Checks the revisions in responses (receipts): they never go back, and match the values read."""

from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import accumulate
from typing import Final

from kvstore.codec.text import to_cell
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.history import History
from kvstore.proof.judge.operation import READ_KINDS, Operation, OpKind, OpOutcome, RecordedReceipt

_STALE: Final = "stale"


_NEVER_NS: Final = 1 << 80
_WRITES: Final = frozenset({OpKind.PUT, OpKind.CAS, OpKind.DELETE})


@dataclass(slots=True)
class _SessionProgress:
    """The write and the read with the highest revisions so far in one session."""

    write: Operation | None = None
    read: Operation | None = None


def judge_sessions(history: History) -> list[Finding]:
    """Returns findings for reads served from a state older than their session had seen.

    A session is one client's sequence of operations in one partition. A receipt gives the revision
    at which a read was served, or that a write was assigned.

    - **Read your writes.** A read's revision is at least that of every write in the session that
      was acknowledged before the read began.
    - **Monotonic reads.** It is also at least that of every earlier read in the session.

    Operations without a receipt or partition are ignored. So are `stale` reads, which have neither
    guarantee.
    """
    findings = []
    sessions: dict[tuple[int, int], _SessionProgress] = {}
    # Operations wait here until they have ended, and constrain only those that begin later.
    ended: dict[tuple[int, int], list[Operation]] = {}
    for operation in sorted(history.operations, key=lambda each: each.invoked_ns):
        receipt, partition = operation.receipt, operation.partition
        if receipt is None or partition is None or receipt.level == _STALE or not operation.is_ok:
            continue
        key = (operation.client, partition)
        session = sessions.setdefault(key, _SessionProgress())
        waiting = ended.setdefault(key, [])
        _absorb_completed(session, waiting, operation)
        if operation.op in READ_KINDS:
            findings.extend(_judge_read(session, operation, receipt))
        waiting.append(operation)
    return findings


def _absorb_completed(
    session: _SessionProgress, waiting: list[Operation], current: Operation
) -> None:
    """Moves the operations that ended before `current` began from `waiting` into `session`."""
    in_flight = []
    for operation in waiting:
        if operation.returned_ns is None or operation.returned_ns >= current.invoked_ns:
            in_flight.append(operation)
        elif operation.op in READ_KINDS:
            session.read = _higher(session.read, operation)
        else:
            session.write = _higher(session.write, operation)
    waiting[:] = in_flight


def _higher(known: Operation | None, operation: Operation) -> Operation:
    """Returns whichever of the two operations has the higher revision."""
    return operation if known is None or _revision(known) < _revision(operation) else known


def _revision(operation: Operation) -> int:
    return -1 if operation.receipt is None else operation.receipt.revision


def _judge_read(
    session: _SessionProgress, read: Operation, receipt: RecordedReceipt
) -> list[Finding]:
    findings = []
    for guarantee, earlier in (
        ("read your writes", session.write),
        ("monotonic reads", session.read),
    ):
        if earlier is not None and receipt.revision < _revision(earlier):
            detail = (
                f"client {read.client} had seen revision {_revision(earlier)} of partition"
                f" {read.partition}, and was then served at {receipt.revision}"
            )
            findings.append(Finding(guarantee, detail, (earlier, read)))
    return findings


def judge_revisions(operations: Sequence[Operation]) -> list[Finding]:
    """Returns findings for reads of one register that contradict the revision they report.

    The check needs at least one write with a known revision. Otherwise it is skipped, because the
    key may have been written by clients that the history does not record.

    A response's receipt gives the revision of the state that served a read. So, at every
    consistency level and on every replica, the read must return the last write up to that revision,
    or a write of unknown revision that may have followed it. Any other result was either already
    overwritten at that revision, or written later.
    """
    writes = [each for each in operations if each.op in _WRITES and _may_have_written(each)]
    with_revision = sorted([each for each in writes if each.receipt is not None], key=_revision)
    if not with_revision:
        return []
    revisions = [_revision(each) for each in with_revision]
    by_value: dict[bytes | None, list[Operation]] = {}
    for each in writes:
        if each.receipt is None:
            by_value.setdefault(each.input, []).append(each)
    without_revision = {
        value: _UnknownRevisionWrites(of_value) for value, of_value in by_value.items()
    }
    findings = []
    for read in operations:
        if read.op is not OpKind.GET or not read.is_ok or read.receipt is None:
            continue
        position = bisect_right(revisions, read.receipt.revision)
        last = with_revision[position - 1] if position else None
        if read.output == (None if last is None else last.input):
            continue
        others = without_revision.get(read.output)
        if others is None or not others.may_come_between(last, read):
            findings.append(_finding(read, last, with_revision[position:]))
    return findings


class _UnknownRevisionWrites:
    """Writes of one value whose revisions are not known."""

    def __init__(self, writes: Sequence[Operation]) -> None:
        ordered = sorted(writes, key=lambda each: each.invoked_ns)
        self._begins_ns = [each.invoked_ns for each in ordered]
        ends_ns = [_NEVER_NS if each.returned_ns is None else each.returned_ns for each in ordered]
        self._latest_end_ns = list(accumulate(ends_ns, max))

    def may_come_between(self, last: Operation | None, read: Operation) -> bool:
        """Returns whether one of the writes may have taken effect between `last` and `read`."""
        begun = bisect_right(self._begins_ns, read.returned_ns or read.invoked_ns)
        after_ns = 0 if last is None else last.invoked_ns
        return begun > 0 and self._latest_end_ns[begun - 1] >= after_ns


def _may_have_written(operation: Operation) -> bool:
    return operation.outcome is not OpOutcome.FAIL and operation.applied is not False


def _finding(read: Operation, last: Operation | None, later: Sequence[Operation]) -> Finding:
    """Returns the finding for a read whose value does not match the revision that it reports.

    `last` is the last write up to that revision, and `later` has the writes after it.
    """
    at = _revision(read)
    held = "nothing" if read.output is None else f'"{to_cell(read.output)}"'
    for write in later:
        if write.input == read.output:
            detail = f"a read at revision {at} found {held}, not written until {_revision(write)}"
            return Finding("receipt", detail, (write, read))
    if last is None:
        return Finding("receipt", f"a read at revision {at} found {held}; nobody wrote it", (read,))
    detail = f"a read at revision {at} found {held}, overwritten at {_revision(last)}"
    return Finding("receipt", detail, (last, read))
