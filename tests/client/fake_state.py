"""A small model of a partition's state machine, with conditional writes and transactions. It is
written from docs/internals/format-command.md, independently of the real state machine."""

import struct
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from kvstore.codec.change import (
    INTEGER_MAX,
    INTEGER_MIN,
    NO_PERMIT,
    OWN_REVISION,
    Action,
    ChangeResult,
    ChangeStatus,
    Mutation,
    decode_change,
    encode_change_result,
    unpack_append,
    unpack_increment,
)
from kvstore.codec.command import Command, OperationKind, decode_command
from kvstore.codec.record import Record, decode_record, encode_record
from kvstore.codec.results import encode_results
from kvstore.codec.steps import StepResult, StepStatus, decode_prepare, encode_step_result
from kvstore.codec.transaction import (
    Branch,
    BranchResult,
    Comparison,
    Relation,
    Subject,
    decode_transaction,
    encode_branch_result,
)

BYTES_MAX = 8 << 20
"""What one command may rewrite or return; more is answered with BUSY."""

Result = tuple[int, bytes | None]
_NEEDS_KEY = (Action.DELETE, Action.TOUCH)
INCREMENTS = (Action.INCREMENT, Action.BOUNDED_INCREMENT)


class HistoryEntry(NamedTuple):
    """An entry of the change history, with the previous record of its key."""

    revision: int
    kind: OperationKind
    key: bytes
    value: bytes
    previous: bytes | None


class Refused(Exception):
    """An operation of a transaction was rejected."""

    def __init__(self, result: ChangeResult) -> None:
        super().__init__(result.status.name)
        self.result = result


@dataclass
class FakeState:
    """The data of one partition. Only tests advance `clock_ms`."""

    data: dict[bytes, bytes] = field(default_factory=dict)
    revision: int = 0
    clock_ms: int = 1_000_000
    fences: dict[bytes, int] = field(default_factory=dict)
    budget_bytes: int = BYTES_MAX
    history: list[HistoryEntry] = field(default_factory=list)
    """All changes, in order."""

    def expire(self) -> None:
        """Removes the keys that have expired."""
        for key in [key for key, record in self.data.items() if self._is_expired(record)]:
            self._append_history(OperationKind.EXPIRE, key)
            del self.data[key]

    def _is_expired(self, record: bytes) -> bool:
        return 0 < decode_record(record).expiry_ms <= self.clock_ms

    def write(self, body: bytes) -> bytes:
        """Applies an encoded command, without deduplication, and returns its results."""
        return self.apply(decode_command(body))

    def apply(self, command: Command) -> bytes:
        """Applies a decoded command and returns its results."""
        self.expire()
        self.budget_bytes = BYTES_MAX
        results = [
            self._do(kind, key, argument)
            for kind, key, argument in zip(
                command.kinds, command.keys, command.arguments, strict=True
            )
        ]
        revisions, extras = [each for each, _ in results], [extra for _, extra in results]
        simple = all(extra is None for extra in extras)
        return encode_results(revisions, None if simple else extras)

    def _do(self, kind: int, key: bytes, argument: bytes, inside: bool = False) -> Result:
        if kind == OperationKind.PUT:
            return self._store(key, argument, 0), None
        if kind == OperationKind.DELETE:
            return self._remove(key), None
        if kind == OperationKind.GET:
            assert inside
            return 0, self.data.get(key)
        if kind == OperationKind.TRANSACTION:
            return self._transact(argument)
        if kind in (OperationKind.PREPARE, OperationKind.RESOLVE):
            return 0, encode_step_result(self._step_of_permit(kind, argument))
        assert kind == OperationKind.CHANGE
        revision, result = self._change(key, decode_change(argument))
        if inside and result.status not in (ChangeStatus.DONE, ChangeStatus.ABSENT):
            raise Refused(result)
        return revision, encode_change_result(result)

    def _step_of_permit(self, kind: int, argument: bytes) -> StepResult:
        """Grants or ends a permit, which makes no later holder wait here."""
        if kind == OperationKind.PREPARE:
            (holder,) = decode_prepare(argument).transaction.comparisons
            if refusal := self._unless_holder(holder.key, int.from_bytes(holder.operand, "little")):
                return StepResult(StepStatus.FAILED, rest=encode_change_result(refusal))
        return StepResult(StepStatus.DONE)

    def _store(self, key: bytes, value: bytes, expiry_ms: int) -> int:
        self._append_history(OperationKind.PUT, key, value)
        old = self._record(key)
        version, created = (1, self.revision)
        if old is not None:
            version, created = old.version + 1, old.create_revision
        self.data[key] = encode_record(value, version, created, self.revision, expiry_ms)
        return self.revision

    def _remove(self, key: bytes) -> int:
        if key not in self.data:
            return 0
        self._append_history(OperationKind.DELETE, key)
        del self.data[key]
        return self.revision

    def _append_history(self, kind: OperationKind, key: bytes, value: bytes = b"") -> None:
        """Advances the revision and appends the change to the history."""
        self.revision += 1
        self.history.append(HistoryEntry(self.revision, kind, key, value, self.data.get(key)))

    def _record(self, key: bytes) -> Record | None:
        stored = self.data.get(key)
        return None if stored is None else decode_record(stored)

    # --- changes

    def _change(self, key: bytes, change: Mutation) -> tuple[int, ChangeResult]:
        old = self._record(key)
        if change.fence is not None and change.fence.token == OWN_REVISION:
            change = replace(change, fence=replace(change.fence, token=self.revision + 1))
        elif change.fence is not None and change.fence.is_exact and change.permit == NO_PERMIT:
            refusal = self._unless_holder(change.fence.lock, change.fence.token)
            if refusal is not None:
                return 0, refusal
        refusal = self._refusal(old, change)
        if refusal is not None:
            return 0, refusal
        fence = change.fence
        is_kept = fence is not None and (fence.is_recorded or fence.lock in self.fences)
        if is_kept and (old is not None or change.action not in _NEEDS_KEY):
            self.fences[fence.lock] = fence.token
        previous = self.data.get(key) if change.returns_previous else None
        expiry_ms = 0 if change.ttl_ms is None else self.clock_ms + change.ttl_ms
        if change.keeps_ttl and old is not None:
            expiry_ms = old.expiry_ms
        if change.action is Action.DELETE:
            status = ChangeStatus.DONE if old is not None else ChangeStatus.ABSENT
            return self._remove(key), ChangeResult(status, 0, previous)
        if change.action is Action.TOUCH:
            if old is None:
                return 0, ChangeResult(ChangeStatus.ABSENT)
            result = ChangeResult(ChangeStatus.DONE, 0, previous)
            return self._store(key, old.value, expiry_ms), result
        if change.action is Action.PUT:
            result = ChangeResult(ChangeStatus.DONE, 0, previous)
            return self._store(key, change.operand, expiry_ms), result
        if old is not None and change.ttl_ms is None:
            expiry_ms = old.expiry_ms
        value, number = self._sum(old, change)
        result = ChangeResult(ChangeStatus.DONE, number, previous)
        return self._store(key, value, expiry_ms), result

    def _unless_holder(self, lock: bytes, token: int) -> ChangeResult | None:
        record = self._record(lock)
        holder = 0 if record is None else record.create_revision
        refusal = ChangeResult(ChangeStatus.FENCED, holder if holder > token else 0)
        return None if holder == token else refusal

    def _refusal(self, old: Record | None, change: Mutation) -> ChangeResult | None:
        """Returns the result that rejects `change`, or None if it can be applied."""
        if change.fence is not None and change.fence.token < self.fences.get(change.fence.lock, 0):
            return ChangeResult(ChangeStatus.FENCED, self.fences[change.fence.lock])
        revision = 0 if old is None else old.mod_revision
        holds = not (change.if_absent and old is not None)
        holds &= change.if_revision in (None, revision)
        if change.if_value is not None:
            holds &= old is not None and old.value == change.if_value
        if not holds:
            return ChangeResult(ChangeStatus.CONDITION_FAILED, revision)
        if change.returns_previous and old is not None:
            self.budget_bytes -= len(old.value)
        if change.action in (Action.APPEND, Action.TOUCH) and old is not None:
            self.budget_bytes -= len(old.value)
        if self.budget_bytes < 0:
            return ChangeResult(ChangeStatus.BUSY)
        if change.action in INCREMENTS:
            return _cannot_add(old, change)
        if change.action is Action.APPEND:
            bytes_max, suffix = unpack_append(change.operand)
            size = len(suffix) + (0 if old is None else len(old.value))
            if size > bytes_max:
                return ChangeResult(ChangeStatus.TOO_LARGE, size)
        return None

    def _sum(self, old: Record | None, change: Mutation) -> tuple[bytes, int]:
        if change.action in INCREMENTS:
            by, initial, _ = _increment_of(change)
            number = (initial if old is None else int(old.value)) + by
            return b"%d" % number, number
        value = (b"" if old is None else old.value) + unpack_append(change.operand)[1]
        return value, len(value)

    # --- transactions

    def _transact(self, argument: bytes) -> Result:
        transaction = decode_transaction(argument)
        succeeded = all(self._comparison_holds(each) for each in transaction.comparisons)
        branch = transaction.then if succeeded else transaction.otherwise
        before = dict(self.data), self.revision, dict(self.fences)
        history_length = len(self.history)
        results: list[Result] = []
        try:
            for kind, key, part in zip(branch.kinds, branch.keys, branch.arguments, strict=True):
                results.append(self._do(kind, key, part, inside=True))
        except Refused as refused:
            self.data, self.revision, self.fences = before
            del self.history[history_length:]
            body = encode_change_result(refused.result)
            failed = BranchResult(Branch.FAILED, len(results), body)
            return 0, encode_branch_result(failed)
        body = encode_results([each for each, _ in results], [extra for _, extra in results])
        result = BranchResult(Branch.THEN if succeeded else Branch.ELSE, 0, body)
        return max((each for each, _ in results), default=0), encode_branch_result(result)

    def _comparison_holds(self, comparison: Comparison) -> bool:
        old = self._record(comparison.key)
        current: bytes | int
        operand: bytes | int = comparison.operand
        if comparison.subject is Subject.VALUE:
            current = b"" if old is None else old.value
        else:
            current = 0 if old is None else getattr(old, comparison.subject.name.lower())
            operand = int.from_bytes(comparison.operand, "little")
        return {
            Relation.EQUAL: current == operand,
            Relation.NOT_EQUAL: current != operand,
            Relation.LESS: current < operand,  # type: ignore[operator]  # two of one type
            Relation.GREATER: current > operand,  # type: ignore[operator]  # two of one type
        }[comparison.relation]


def _increment_of(change: Mutation) -> tuple[int, int, range]:
    """Returns the amount, the initial value and the allowed sums."""
    if change.action is Action.INCREMENT:
        return *unpack_increment(change.operand), range(INTEGER_MIN, INTEGER_MAX + 1)
    by, initial, bound = struct.unpack("<qqq", change.operand)
    return by, initial, range(bound, INTEGER_MAX + 1) if by < 0 else range(INTEGER_MIN, bound + 1)


def _cannot_add(old: Record | None, change: Mutation) -> ChangeResult | None:
    by, initial, sums = _increment_of(change)
    current = initial
    if old is not None:
        digits = old.value.removeprefix(b"-")
        if not digits.isdigit() or not INTEGER_MIN <= int(old.value) <= INTEGER_MAX:
            return ChangeResult(ChangeStatus.NOT_A_NUMBER)
        current = int(old.value)
    if current + by not in sums:
        return ChangeResult(ChangeStatus.OVERFLOW, current)
    return None
