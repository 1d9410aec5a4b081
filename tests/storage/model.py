"""The whole state machine of a partition as dicts, written from docs/internals/format-command.md.

Operations are plain values here. A prepare records the writes that it promises, and a resolve makes
exactly those, so the model has no way to refuse a prepared part.
"""

import struct
from copy import copy
from dataclasses import dataclass, field
from typing import NamedTuple

from kvstore.codec.change import (
    NO_PERMIT,
    PERMIT,
    Action,
    ChangeStatus,
    Mutation,
    append_operand,
    bounded_increment_operand,
    increment_operand,
    unpack_append,
)
from kvstore.codec.record import Record
from kvstore.codec.steps import StepStatus
from kvstore.codec.transaction import Branch, Comparison, RangeCheck, Subject

DONE, HELD = ChangeStatus.DONE, ChangeStatus.HELD
LOCK_VALUE = b"12345678\xfflck\0id:"
OPERANDS = {
    Action.PUT: [b"", b"1", b"-9", b"x"],
    Action.DELETE: [b""],
    Action.INCREMENT: [increment_operand(-3, 0), increment_operand(1, 0)],
    Action.APPEND: [append_operand(6, b"12")],
    Action.TOUCH: [b""],
    Action.BOUNDED_INCREMENT: [
        bounded_increment_operand(-1, 2, 0),
        bounded_increment_operand(-2, 0, -10),
        bounded_increment_operand(1, 0, 1),
        bounded_increment_operand(1, 0, 3),
    ],
}
"""For each action, the operands that tests draw from."""


class Write(NamedTuple):
    key: bytes
    change: Mutation


class Get(NamedTuple):
    key: bytes


class Expire(NamedTuple):
    key: bytes
    expiry_ms: int


class Part(NamedTuple):
    """A transaction in one partition, or one partition's part of a larger one."""

    comparisons: list[Comparison]
    then: list[Write | Get]
    otherwise: tuple[Write | Get, ...] = ()
    ranges: tuple[RangeCheck, ...] = ()


class Prepare(NamedTuple):
    name: bytes
    part: Part
    piece: int = 0


class Commit(NamedTuple):
    name: bytes
    part: Part
    start_index: int
    writes: int


class Resolve(NamedTuple):
    name: bytes
    intent: int
    writes: int


class Abort(NamedTuple):
    name: bytes


class Forget(NamedTuple):
    name: bytes
    index: int


class Yield(NamedTuple):
    key: bytes


class RaiseFloors(NamedTuple):
    revision: int
    token: int


class SetReadOnly(NamedTuple):
    version: int
    prefix: bytes
    owner: bytes | None
    """None lifts the prefix."""


def writes_in(operation):
    """All writes that `operation` names."""
    if isinstance(operation, Prepare | Commit):
        operation = operation.part
    inner = [*operation.then, *operation.otherwise] if isinstance(operation, Part) else [operation]
    return [each for each in inner if isinstance(each, Write)]


def intent_name(name, piece):
    return name + piece.to_bytes(2, "big") if piece else name


def keys_in(part):
    """The keys that `part` locks. A permit locks none."""
    compared = [each for each in part.comparisons if each.subject is not Subject.HOLDER]
    return {each.key for each in (*compared, *part.then, *part.otherwise)}


def permits_in(part):
    holders = [each for each in part.comparisons if each.subject is Subject.HOLDER]
    return [(each.key, int.from_bytes(each.operand, "little")) for each in holders]


def is_in_ranges(key, ranges):
    return any(each.start <= key < each.end for each in ranges)


def fences_in(operation):
    """Returns the distinct fences of `operation`, in order."""
    return list(dict.fromkeys(filter(None, (each.change.fence for each in writes_in(operation)))))


def claimed_by(part):
    """Returns the locks and tokens that a step with `part` claims."""
    fences = [(each.lock, each.token) for each in fences_in(part) if each.is_recorded]
    return list(dict.fromkeys(fences))


@dataclass
class Intent:
    number: int
    clock_ms: int
    part: Part
    promised: list[tuple]
    piece: int = 0

    @property
    def written(self):
        return {each.key for each in writes_in(self.part)}


@dataclass
class Partition:
    records: dict[bytes, Record] = field(default_factory=dict)
    fences: dict[bytes, int] = field(default_factory=dict)
    intents: dict[bytes, Intent] = field(default_factory=dict)
    txn_statuses: dict[bytes, tuple[StepStatus, int]] = field(default_factory=dict)
    owners: dict[bytes, bytes] = field(default_factory=dict)
    """The owner of each read-only prefix."""
    read_only_version: int = 0
    made: list[tuple] = field(default_factory=list)
    """Every write that took effect, as key, value, expiry and fence. Without a key, it was a
    touch or delete that found nothing."""
    revision: int = 0
    min_start_index: int = 0
    token_floor: int = 0
    clock_ms: int = 0
    index: int = 0
    rules: int = 0
    is_step: bool = False

    def apply(self, operation):
        """Applies one operation and returns the status of its result."""
        if isinstance(operation, Write):
            return self._write(*operation)
        return getattr(self, f"_{type(operation).__name__.lower()}")(*operation)

    def expire_all(self, keys):
        """Removes those of `keys` that have expired."""
        for key in keys:
            if key in self.records and self.records[key].expiry_ms:
                self._expire(key, self.records[key].expiry_ms)

    def is_blocked(self, operation):
        """Whether a client that is unaware of intents has to retry `operation`."""
        keys = keys_in(operation) if isinstance(operation, Part) else {operation.key}
        fences = fences_in(operation) if self.rules else []
        return any(map(self._is_held, keys)) or any(self._waits(x.lock, x.token) for x in fences)

    def read_only_positions(self, operations):
        """The operations for which a command is refused: those that the first prefix forbids."""
        for prefix, owner in sorted(self.owners.items()):
            positions = [
                position
                for position, operation in enumerate(operations)
                if any(
                    key.startswith(prefix) and not (change.fence and change.fence.lock == owner)
                    for key, change in writes_in(operation)
                )
            ]
            if positions:
                return positions
        return []

    def _setreadonly(self, version, prefix, owner):
        if version == self.read_only_version:
            self.read_only_version += 1
            self.owners = {**self.owners, prefix: owner}
            if owner is None:
                del self.owners[prefix]
        return DONE

    def _is_held(self, key):
        parts = [intent.part for intent in self.intents.values()]
        return any(key in keys_in(part) or is_in_ranges(key, part.ranges) for part in parts)

    def _is_written(self, key):
        return any(key in intent.written for intent in self.intents.values())

    def _tokens(self, lock):
        found = [claimed_by(each.part) + permits_in(each.part) for each in self.intents.values()]
        return [[token for name, token in claims if name == lock] for claims in found]

    def _follows_older(self, lock, token):
        return any(tokens and tokens[-1] < token for tokens in self._tokens(lock))

    def _waits(self, lock, token):
        if not self.rules:
            return self._follows_older(lock, token)
        return any(each != token for tokens in self._tokens(lock) for each in tokens)

    def _unless_holder(self, lock, token):
        if self._is_written(lock):
            return HELD
        record = self.records.get(lock)
        if record and 0 < record.expiry_ms <= self.clock_ms and not self._is_held(lock):
            record = None
        return None if record and record.create_revision == token else ChangeStatus.FENCED

    def _unless_permitted(self, name, start_index):
        has_lapsed = name in self.txn_statuses or start_index < self.min_start_index
        return ChangeStatus.LAPSED if has_lapsed else None

    def _fence_refusal(self, fence, permit):
        lock, token, refusal = fence.lock, fence.token, None
        if self._highest_token(lock) > token:
            return ChangeStatus.FENCED
        if not fence.is_exact:
            holder = self.records.get(lock) if self.rules >= 2 else None
            if holder and holder.value.startswith(LOCK_VALUE) and holder.create_revision > token:
                return ChangeStatus.FENCED
        elif self.is_step:
            if not fence.is_recorded:
                return None
        elif permit == NO_PERMIT:
            refusal = self._unless_holder(lock, token)
        else:
            refusal = self._unless_permitted(*PERMIT.unpack(permit))
        return refusal or (HELD if self._waits(lock, token) else None)

    # Single keys

    def _make(self, key, value, expiry_ms, fence):
        """`fence` is None unless its token is to be recorded."""
        self.made.append((key, value, expiry_ms, fence))
        self.revision += key is not None
        old = self.records.pop(key, None)
        if value is not None:
            version, created = (old.version, old.create_revision) if old else (0, self.revision)
            self.records[key] = Record(value, version + 1, created, self.revision, expiry_ms)
        if fence is not None and (key is not None or self.rules):
            self.fences[fence.lock] = max(fence.token, self._highest_token(fence.lock))

    def _highest_token(self, lock):
        return max(self.token_floor, self.fences.get(lock, 0))

    def _raisefloors(self, revision, token):
        self.revision = max(self.revision, revision)
        self.token_floor = max(self.token_floor, token)
        return DONE

    def _refusal(self, key, change):
        old, fence = self.records.get(key), change.fence
        if self._is_held(key):
            return HELD
        if fence and (refusal := self._fence_refusal(fence, change.permit)):
            return refusal
        fails = (
            (change.if_absent and old)
            or change.if_revision not in (None, old.mod_revision if old else 0)
            or change.if_value not in (None, old and old.value)
        )
        return ChangeStatus.CONDITION_FAILED if fails else None

    def _write(self, key, change):
        if refusal := self._refusal(key, change):
            return refusal
        old, action = self.records.get(key), change.action
        value, expiry_ms, fence = change.operand, 0, change.fence
        if fence and not fence.is_recorded and (self.is_step or fence.lock not in self.fences):
            fence = None
        if action in (Action.DELETE, Action.TOUCH):
            if old is None:
                self._make(None, None, 0, fence)
                return ChangeStatus.ABSENT
            value = None if action is Action.DELETE else old.value
        elif action in (Action.INCREMENT, Action.BOUNDED_INCREMENT):
            by, initial, *bound = struct.unpack(f"<{len(change.operand) // 8}q", change.operand)
            if old and not old.value.removeprefix(b"-").isdigit():
                return ChangeStatus.NOT_A_NUMBER
            total = (int(old.value) if old else initial) + by
            if bound and (total < bound[0] if by < 0 else total > bound[0]):
                return ChangeStatus.OVERFLOW
            value = b"%d" % total
        elif action is Action.APPEND:
            bytes_max, suffix = unpack_append(change.operand)
            value = (old.value if old else b"") + suffix
            if len(value) > bytes_max:
                return ChangeStatus.TOO_LARGE
        else:
            assert action is Action.PUT, f"add the effect of {action.name} to this model"
        if old and change.keeps_ttl:
            expiry_ms = old.expiry_ms
        elif change.ttl_ms is not None:
            expiry_ms = self.clock_ms + change.ttl_ms
        elif old and action not in (Action.PUT, Action.DELETE, Action.TOUCH):
            expiry_ms = old.expiry_ms
        self._make(key, value, expiry_ms, fence)
        return DONE

    def _get(self, key):
        return HELD if self._is_written(key) else DONE

    def _expire(self, key, expiry_ms):
        old = self.records.get(key)
        if old and old.expiry_ms == expiry_ms <= self.clock_ms and not self._is_held(key):
            self._make(key, None, 0, None)
        return DONE

    # Transactions

    def _compares(self, comparisons):
        return all(each.holds_for(self.records.get(each.key)) for each in comparisons)

    def pieces_of(self, name):
        """The pieces of a large transaction that are left, in order."""
        return [each for stored, each in self.intents.items() if stored[:-2] == name]

    def _has_writer_in(self, ranges, own=()):
        others = [intent for intent in self.intents.values() if all(intent is not x for x in own)]
        written = [key for intent in others for key in intent.written]
        return any(is_in_ranges(key, ranges) for key in written)

    def _range_holds(self, check):
        """Removes expired keys on the way, up to the first key that shows a change."""
        revisions = []
        for key in sorted(key for key in self.records if is_in_ranges(key, [check])):
            self.expire_all([key])
            if key in self.records:
                revisions.append(self.records[key].mod_revision)
                if len(revisions) > check.count or revisions[-1] > check.revision:
                    return False
        return (len(revisions), max(revisions, default=0)) == (check.count, check.revision)

    def _tried(self, operations, clock_ms, *, is_step=False):
        """Returns the writes that `operations` would make, or None if one is rejected."""
        trial = copy(self)
        trial.records, trial.fences = dict(self.records), dict(self.fences)
        trial.made, trial.clock_ms, trial.is_step = list(self.made), clock_ms, is_step
        if all(trial.apply(each) in (DONE, ChangeStatus.ABSENT) for each in operations):
            return trial.made[len(self.made) :]
        return None

    def _make_all(self, writes):
        for each in writes:
            self._make(*each)

    def _part(self, comparisons, then, otherwise, ranges):
        if any(self._is_written(each.key) for each in comparisons) or self._has_writer_in(ranges):
            return Branch.FAILED
        holds = all(map(self._range_holds, ranges)) and self._compares(comparisons)
        branch = Branch.THEN if holds else Branch.ELSE
        writes = self._tried(then if branch is Branch.THEN else otherwise, self.clock_ms)
        self._make_all(writes or [])
        return Branch.FAILED if writes is None else branch

    def _has_rival(self, part, own=()):
        return (
            any(self._is_held(each.key) for each in writes_in(part))
            or any(map(self._is_written, keys_in(part)))
            or any(self._follows_older(*each) for each in claimed_by(part))
            or self._has_writer_in(part.ranges, own)
        )

    def _checked(self, part, clock_ms):
        """The status of a prepare or commit of `part`, and its writes."""
        for each in part.comparisons:
            if each.subject is not Subject.HOLDER:
                if not self._compares([each]):
                    return StepStatus.CHANGED, None
                continue
            ((lock, token),) = permits_in(Part([each], []))
            is_outdated = self._highest_token(lock) > token or self._unless_holder(lock, token)
            if is_outdated or self._waits(lock, token):
                return StepStatus.FAILED, None
        writes = self._tried(part.then, clock_ms, is_step=True)
        return StepStatus.FAILED if writes is None else StepStatus.DONE, writes

    def _is_in_order(self, name, piece):
        if pieces := self.pieces_of(name):
            return piece == pieces[-1].piece + 1 and pieces[-1].number < self.index
        return piece <= 1 and name not in self.intents

    def _prepare(self, txn, part, piece):
        name = intent_name(txn, piece)
        if name in self.intents and self.rules:
            return StepStatus.DONE if part == self.intents[name].part else StepStatus.ABORTED
        intent = self.intents.pop(name, None)
        if intent is None and not self._is_in_order(txn, piece):
            return StepStatus.ABORTED
        if intent is None and self._has_rival(part, self.pieces_of(txn)):
            return StepStatus.HELD
        if intent is None and not all(map(self._range_holds, part.ranges)):
            return StepStatus.CHANGED
        intent = intent or Intent(self.index, self.clock_ms, part, [], piece)
        status, intent.promised = self._checked(intent.part, intent.clock_ms)
        if status is StepStatus.DONE:
            self.intents[name] = intent
        return status

    def _commit(self, name, part, start_index, _writes):
        if name in self.txn_statuses:
            return self.txn_statuses[name][0]
        if start_index < self.min_start_index:
            return StepStatus.STALE
        if self._has_rival(part):
            return StepStatus.HELD
        if not all(map(self._range_holds, part.ranges)):
            return StepStatus.CHANGED
        status, writes = self._checked(part, self.clock_ms)
        if status is StepStatus.DONE:
            self._make_all(writes)
            self.txn_statuses[name] = StepStatus.COMMITTED, self.index
        return status

    def _resolve_pieces(self, name, number):
        pieces = self.pieces_of(name)
        if number > pieces[0].number:
            return StepStatus.HELD
        for each in pieces:
            if number in (0, each.number):
                del self.intents[intent_name(name, each.piece)]
                self._make_all(each.promised if number else [])
        return StepStatus.DONE

    def _resolve(self, name, number, writes):
        if self.pieces_of(name):
            return self._resolve_pieces(name, number)
        intent = self.intents.pop(name, None)
        if intent and (writes or self.rules) and intent.number == number:
            self._make_all(intent.promised)
        return StepStatus.DONE

    def _abort(self, name):
        return self.txn_statuses.setdefault(name, (StepStatus.ABORTED, self.index))[0]

    def _forget(self, name, index):
        status, decided_at = self.txn_statuses.get(name, (None, None))
        if decided_at == index:
            del self.txn_statuses[name]
            if status is StepStatus.ABORTED:
                self.min_start_index = max(self.min_start_index, index)
        return StepStatus.DONE

    def _yield(self, _key):
        return StepStatus.HELD
