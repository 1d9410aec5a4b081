"""Generates random logs of all operations over a few keys, and encodes the model's operations."""

from struct import pack

from kvstore.codec import steps
from kvstore.codec.change import PERMIT, Action, Mutation, encode_change
from kvstore.codec.command import Floors, OperationKind, encode_floors
from kvstore.codec.locks import Fence
from kvstore.codec.read_only import ReadOnlyChange, ReadOnlyPrefix, encode_read_only_change
from kvstore.codec.transaction import (
    KEYS_END,
    Comparison,
    PartitionTransaction,
    RangeCheck,
    Relation,
    Subject,
    encode_transaction,
    number_operand,
)
from tests.storage import model
from tests.storage.apply.partition import operations

KEYS = [b"a", b"b", b"c", b"d"]
LOCKS = [b"lock", b"lock", b"lock", b"other lock"]
HELD_LOCK = KEYS[0]
"""A lock whose key is in this partition, where any write may acquire or release it."""
NAMES = [letter * 16 for letter in (b"T", b"U", b"V")]
VALUES = model.OPERANDS[Action.PUT]
FEATURES = ["conditions", "counters", "TTLs", "fences", "transactions", "commits", "comparisons"]
FEATURES += ["restores", "ranges", "read-only", "pieces", "locks"]


class OperationGenerator:
    """Draws operations with some `features`. Most numbers in them fit the state of `partition`."""

    def __init__(self, random, features, partition):
        self._random, self._features, self._partition = random, features, partition

    def _uses(self, feature, chance=1.0):
        return feature in self._features and self._random.random() < chance

    def _revision(self, key):
        """Returns the revision of `key`, or one that a write is about to get."""
        record = self._partition.records.get(key)
        present, latest = record.mod_revision if record else 0, self._partition.revision
        return self._random.choice([present, present, latest + 1, latest + 1, latest + 2])

    def write(self, key=None):
        choice = self._random.choice
        key = key or choice(KEYS)
        operands = {Action.PUT: choice(model.OPERANDS[Action.PUT]), Action.DELETE: b""}
        if self._uses("counters"):
            for action, some in model.OPERANDS.items():
                if action not in (Action.PUT, Action.DELETE, Action.TOUCH):
                    operands[action] = choice(some) if len(some) > 1 else some[0]
        if self._uses("TTLs"):
            operands[Action.TOUCH] = b""
        action = choice([Action.PUT, *operands])
        change = Mutation(action, operands[action])
        if self._uses("conditions", 0.4):
            conditions = [("if_revision", self._revision(key))] * 3
            conditions += [("if_absent", True), ("if_value", b"1"), ("returns_previous", True)]
            setattr(change, *choice(conditions))
        if action is not Action.DELETE and self._uses("TTLs", 0.5):
            change.ttl_ms = choice([1, 10, 30])
        if self._partition.rules and action not in (Action.DELETE, Action.TOUCH):
            change.keeps_ttl = self._uses("TTLs", 0.3)
        if self._uses("fences", 0.7):
            seen = self._partition.fences.get(LOCKS[0], 1)
            change.fence = Fence(choice(LOCKS), max(1, seen + choice([-1, 0, 0, 1, 1, 2])))
        if self._partition.rules and self._uses("locks", 0.7):
            if key == HELD_LOCK and action is Action.PUT and self._uses("locks", 0.7):
                change.operand = model.LOCK_VALUE
            change.fence = self._fence_of_a_holder() if key in self._fenced_keys() else None
            if change.fence and change.fence.is_exact and self._uses("locks", 0.3):
                change.permit = PERMIT.pack(choice(NAMES), choice([0, self._partition.index]))
        return model.Write(key, change)

    def _fenced_keys(self):
        return KEYS if HELD_LOCK in self._partition.records else KEYS[1:]

    def _token(self):
        """Returns the token of the lock's holder, or a similar one."""
        record = self._partition.records.get(HELD_LOCK)
        token = record.create_revision if record else self._partition.revision
        return max(1, token + self._random.choice([0, 0, 0, 0, -1, 1]))

    def _fence_of_a_holder(self):
        random, token = self._random, self._token()
        if self._partition.rules < 2 or random.random() < 0.15:
            return Fence(HELD_LOCK, token)
        return Fence(HELD_LOCK, token, is_exact=True, is_recorded=random.random() < 0.1)

    def _step_part(self):
        """Returns the part of a prepare or commit, perhaps with a permit."""
        part = self.part()
        if self._partition.rules < 2 or not self._uses("locks", 0.6):
            return part
        permit = Comparison(
            HELD_LOCK, Subject.HOLDER, Relation.EQUAL, number_operand(self._token())
        )
        then = self._random.choice([part.then, []])
        return part._replace(comparisons=[*part.comparisons, permit], then=then)

    def part(self):
        random = self._random
        keys = random.sample(KEYS, random.choice([1, 1, 2]))
        comparisons = []
        if self._uses("comparisons", 0.5):
            key = random.choice(KEYS)
            operand = number_operand(self._revision(key))
            comparisons = [
                Comparison(key, Subject.MOD_REVISION, random.choice(list(Relation)), operand)
            ]
        then = [
            self.write(key) if random.random() < 0.8 else model.Get(key)
            for key in random.choices(keys, k=random.randint(1, 3))
        ]
        has_ranges = self._partition.rules and self._uses("ranges", 0.6)
        ranges = tuple(self._range() for _ in range(random.randint(1, 2) if has_ranges else 0))
        return model.Part(comparisons, then, ranges=ranges)

    def _range(self):
        """Returns a range check that matches a scan now, without expired keys. Sometimes it is
        slightly off."""
        random, partition = self._random, self._partition
        start, end = sorted(random.sample([b"", *KEYS, KEYS_END], 2))
        revisions = [
            each.mod_revision
            for key, each in partition.records.items()
            if start <= key < end
            if not 0 < each.expiry_ms <= partition.clock_ms + 1 or partition._is_held(key)
        ]
        more, later = random.choice([(0, 0)] * 8 + [(1, 0), (0, 1), (-1, 0), (0, -1)])
        count, highest = len(revisions) + more, max(revisions, default=0) + later
        return RangeCheck(start, end, max(0, count), max(0, highest))

    def _prepare(self, name):
        """Returns a prepare, or a piece that is usually the next one and has keys of its own."""
        if not (self._partition.rules and self._uses("pieces", 0.8)):
            return model.Prepare(name, self._step_part())
        pieces, choice = self._partition.pieces_of(name), self._random.choice
        last = pieces[-1].piece if pieces else 0
        part = self._step_part()
        free = [each for each in part.then if not self._partition._is_held(each.key)]
        part = choice([part, part._replace(then=free), part._replace(then=[])])
        return model.Prepare(name, part, max(1, last + choice([1] * 6 + [-1, 0, 2])))

    def _resolve(self, name):
        intent, choice = self._partition.intents.get(name), self._random.choice
        if pieces := self._partition.pieces_of(name):
            intent = choice([pieces[0], *pieces])
        number = intent.number if intent else 1
        return model.Resolve(name, choice([number] * 5 + [0]), choice([0, 1, 2, steps.WRITES_MAX]))

    def _commit(self, name):
        choice = self._random.choice
        start_index = choice([0, self._partition.index])
        return model.Commit(name, self._step_part(), start_index, choice([0, 1, steps.WRITES_MAX]))

    def _expire(self):
        key = self._random.choice(KEYS)
        record = self._partition.records.get(key)
        return model.Expire(key, record.expiry_ms if record and record.expiry_ms else 5)

    def _floors(self):
        choice, partition = self._random.choice, self._partition
        revision = max(0, partition.revision + choice([-1, 0, 1, 1000]))
        return model.RaiseFloors(revision, choice([0, 1, partition.fences.get(LOCKS[0], 1) + 1]))

    def _read_only(self):
        choice, partition = self._random.choice, self._partition
        version = max(0, partition.read_only_version + choice([0, 0, 0, -1, 1]))
        prefix = choice([b"", b"a", b"b", b"bb", *partition.owners])
        return model.SetReadOnly(version, prefix, choice([None, None, LOCKS[0], b""]))

    def of_any_client(self):
        """An operation that release 0.1.0 has, too."""
        if self._uses("transactions", 0.4):
            return self.part()._replace(otherwise=tuple(self.part().then))
        return self.write()

    def operation(self):
        name = self._random.choice(NAMES)
        index = self._partition.txn_statuses.get(name, (None, 1))[1]
        makers = [self.of_any_client] * 3
        makers += [lambda: self._prepare(name)] * 4 + [lambda: self._resolve(name)] * 3
        if self._uses("TTLs"):
            makers.append(self._expire)
        if self._uses("commits"):
            makers += [lambda: self._commit(name), lambda: model.Abort(name)]
            makers.append(lambda: model.Forget(name, index))
        if self._partition.rules and self._uses("commits", 0.2):
            makers.append(lambda: model.Yield(KEYS[0]))
        if self._partition.rules and self._uses("restores", 0.5):
            makers.append(self._floors)
        if self._partition.rules and self._uses("read-only"):
            makers.append(self._read_only)
        return self._random.choice(makers)()


def _transaction(part):
    branches = [operations(*map(encoded, each)) for each in (part.then, part.otherwise)]
    return PartitionTransaction(part.comparisons, *branches, part.ranges)


def _write(key, change):
    if change == Mutation(change.action, change.operand) and change.action <= Action.DELETE:
        return OperationKind[change.action.name], key, change.operand
    return OperationKind.CHANGE, key, encode_change(change)


def _step(operation):
    match operation:
        case model.Prepare(name, part, piece):
            step = steps.Prepare(name, 1000, b"home", _transaction(part), piece)
            return steps.encode_prepare(step)
        case model.Commit(name, part, start_index, writes):
            step = steps.Commit(name, start_index, writes, [7], [b"elsewhere"], _transaction(part))
            return steps.encode_commit(step)
        case model.Resolve(name, intent, writes):
            return steps.encode_resolve(steps.Resolve(name, intent, writes))
        case model.Abort(name):
            return steps.encode_abort(name)
        case model.Forget(name, index):
            return steps.encode_forget(name, index)
    return operation.key


def encoded(operation):
    """Kind, key and argument of an operation of the model."""
    match operation:
        case model.Write(key, change):
            return _write(key, change)
        case model.Get(key):
            return OperationKind.GET, key, b""
        case model.Expire(key, expiry_ms):
            return OperationKind.EXPIRE, key, pack("<Q", expiry_ms)
        case model.RaiseFloors(revision, token):
            return OperationKind.RAISE_FLOORS, b"", encode_floors(Floors(revision, token))
        case model.SetReadOnly(version, prefix, owner):
            change = ReadOnlyChange(version, ReadOnlyPrefix(prefix, owner or b""), owner is None)
            return OperationKind.READ_ONLY, b"", encode_read_only_change(change)
        case model.Part(_, then):
            argument = encode_transaction(_transaction(operation))
            return OperationKind.TRANSACTION, then[0].key, argument
    return OperationKind[type(operation).__name__.upper()], b"any", _step(operation)
