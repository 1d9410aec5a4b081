"""The steps of a transaction over several partitions: arguments of operations, and their answers.

```
prepare   u8 format = 1 | 16 bytes id | u32 patience ms | u16 length | key at the home | transaction
commit    u8 format = 1 | 16 bytes id | u64 ticket | u32 writes elsewhere | u32 n | n × u64 hold
          list of n keys, one in each prepared partition | transaction
resolve   u8 format = 1 | 16 bytes id | u64 hold | u32 writes        both 0: it did not commit
abort     u8 format = 1 | 16 bytes id
forget    u8 format = 1 | 16 bytes id | u64 index of the fate that is not needed any more
```

docs/transactions.md says what each step is for. A `transaction` is that of codec/transaction.py:
its comparisons have to hold, and the operations of its first branch are done.

```
answer    u8 status | u64 number | u32 writes | 16 bytes id | rest by status
fate      u8 kind | u64 index | u32 writes | u32 n | n × u64 hold | list of n keys
holder    16 bytes name | u64 ms since it holds the key | u32 home partition
```

A fate is what a partition knows of a transaction: how it ended, or that it holds keys.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum, unique
from hashlib import blake2b
from struct import Struct, error
from typing import Any, Final

from kvstore.codec.byteslist import CodecError, decode_list, encode_list, u64s
from kvstore.codec.command import Command, OperationKind
from kvstore.codec.transaction import Transaction, decode_transaction, encode_transaction

STEP_FORMAT: Final = 1
ID_BYTES: Final = 16
WRITES_MAX: Final = (1 << 32) - 1
"""The largest count of writes that steps, answers and fates can carry."""
INTENT_MS_MAX: Final = 2000
"""Nodes abort a transaction that is undecided this long after a prepare, whatever it asked for."""

_PREPARE: Final = Struct("<B16sIH")
_COMMIT: Final = Struct("<B16sQII")
_RESOLVE: Final = Struct("<B16sQI")
_ABORT: Final = Struct("<B16s")
_FORGET: Final = Struct("<B16sQ")
_ANSWER: Final = Struct("<BQI16s")
_TXN_STATUS: Final = Struct("<BQII")
_HOLDER: Final = Struct("<16sQI")
_NOBODY: Final = bytes(ID_BYTES)


@dataclass(init=False, slots=True, unsafe_hash=True)  # as in cluster.raft.messages
class Prepare:
    """Holds the keys of one partition until the fate of the transaction is known."""

    id: bytes
    timeout_ms: int
    """After that, others may abort it."""
    home: bytes
    """A key of the partition that decides."""
    transaction: Transaction

    def __init__(
        self,
        id: bytes,
        timeout_ms: int,
        home: bytes,
        transaction: Transaction,
    ) -> None:
        self.id = id
        self.timeout_ms = timeout_ms
        self.home = home
        self.transaction = transaction


@dataclass(init=False, slots=True, unsafe_hash=True)  # as in cluster.raft.messages
class Commit:
    """Decides at the home partition, and does its part there."""

    id: bytes
    ticket: int
    """An index that the home had applied before anything was prepared."""
    writes: int
    """That the others will make."""
    intents: Sequence[int]
    """By which each of the others holds its keys."""
    keys: Sequence[bytes]
    """A key of each."""
    transaction: Transaction

    def __init__(
        self,
        id: bytes,
        ticket: int,
        writes: int,
        intents: Sequence[int],
        keys: Sequence[bytes],
        transaction: Transaction,
    ) -> None:
        self.id = id
        self.ticket = ticket
        self.writes = writes
        self.intents = intents
        self.keys = keys
        self.transaction = transaction


@dataclass(init=False, slots=True, unsafe_hash=True)  # as in cluster.raft.messages
class Resolve:
    """Does what a hold was for, if the transaction has committed with it; ends the hold anyway."""

    id: bytes
    intent: int
    writes: int
    """Of the whole transaction. If it did not commit, this and `intent` are 0."""

    def __init__(
        self,
        id: bytes,
        intent: int,
        writes: int,
    ) -> None:
        self.id = id
        self.intent = intent
        self.writes = writes


@unique
class StepStatus(IntEnum):
    """How a step ended."""

    DONE = 0
    """Of a prepare: `number` is the hold, `rest` has the results (codec/results.py). Of a commit:
    the results."""
    HELD = 1
    """Another transaction holds a key; `rest` is that key."""
    CHANGED = 2
    """The comparison at `number` does not hold."""
    FAILED = 3
    """The operation at `number` was refused; `rest` is its answer (codec/change.py)."""
    ABORTED = 4
    """Somebody has aborted the transaction."""
    STALE = 5
    """The ticket is older than what is remembered of aborts; `number` is a newer one."""
    FULL = 6
    """The partition has too much held already."""
    COMMITTED = 7
    """Of an abort: it came too late; `rest` is the fate."""


@dataclass(init=False, slots=True, unsafe_hash=True)  # as in cluster.raft.messages
class StepAnswer:
    """The answer to a step."""

    status: StepStatus
    number: int = 0
    writes: int = 0
    """Of a prepare: that this partition will make. Of a commit: of the whole transaction."""
    id: bytes = _NOBODY
    rest: bytes = b""

    def __init__(
        self,
        status: StepStatus,
        number: int = 0,
        writes: int = 0,
        id: bytes = _NOBODY,
        rest: bytes = b"",
    ) -> None:
        self.status = status
        self.number = number
        self.writes = writes
        self.id = id
        self.rest = rest


def shown_name(name: bytes) -> bytes:
    """How a transaction is called where others see it: who knows its id may end it."""
    return blake2b(name, digest_size=ID_BYTES).digest()


@unique
class TxnStatusKind(IntEnum):
    """What a partition knows of a transaction."""

    COMMITTED = 1
    ABORTED = 2
    HELD = 3
    """It holds keys here by the hold `index`, and another partition decides."""


@dataclass(init=False, slots=True, unsafe_hash=True)  # as in cluster.raft.messages
class TxnStatus:
    """See the module."""

    kind: TxnStatusKind
    index: int
    """Of the entry that decided."""
    writes: int = 0
    intents: Sequence[int] = ()
    keys: Sequence[bytes] = ()

    def __init__(
        self,
        kind: TxnStatusKind,
        index: int,
        writes: int = 0,
        intents: Sequence[int] = (),
        keys: Sequence[bytes] = (),
    ) -> None:
        self.kind = kind
        self.index = index
        self.writes = writes
        self.intents = intents
        self.keys = keys


@dataclass(frozen=True, slots=True)
class Holder:
    """A transaction that holds a key, for those who wonder."""

    name: bytes
    """See `shown_name`."""
    since_ms: int
    home: int
    """The partition that decides. Its keys may be none of the reader's business."""


def encode_holder(holder: Holder) -> bytes:
    """`holder` as the result of a read."""
    return _HOLDER.pack(holder.name, max(0, holder.since_ms), holder.home)


def decode_holder(data: bytes) -> Holder:
    """The holder in `data`; raises CodecError."""
    try:
        return Holder(*_HOLDER.unpack(data))
    except error as problem:
        raise CodecError(f"a holder of {len(data)} bytes is none") from problem


def encode_prepare(step: Prepare) -> bytes:
    """`step` as the argument of an operation; and so the others."""
    head = _PREPARE.pack(STEP_FORMAT, step.id, step.timeout_ms, len(step.home))
    return b"".join((head, step.home, encode_transaction(step.transaction)))


def decode_prepare(data: bytes) -> Prepare:
    """The step in `data`; raises CodecError. And so the others."""
    name, timeout_ms, length = _unpacked(_PREPARE, data)
    end = _PREPARE.size + length
    transaction = _only_then(data[end:])
    return Prepare(name, timeout_ms, data[_PREPARE.size : end], transaction)


def encode_commit(step: Commit) -> bytes:
    """See encode_prepare."""
    count = len(step.intents)
    head = _COMMIT.pack(STEP_FORMAT, step.id, step.ticket, step.writes, count)
    intents = u64s(count).pack(*step.intents)
    return b"".join((head, intents, encode_list(step.keys), encode_transaction(step.transaction)))


def decode_commit(data: bytes) -> Commit:
    """See decode_prepare."""
    name, ticket, writes, count = _unpacked(_COMMIT, data)
    intents, keys, end = _places(data, _COMMIT.size, count)
    return Commit(name, ticket, writes, intents, keys, _only_then(data[end:]))


def encode_resolve(step: Resolve) -> bytes:
    """See encode_prepare."""
    return _RESOLVE.pack(STEP_FORMAT, step.id, step.intent, step.writes)


def decode_resolve(data: bytes) -> Resolve:
    """See decode_prepare."""
    return Resolve(*_unpacked(_RESOLVE, data, whole=True))


def encode_abort(name: bytes) -> bytes:
    """See encode_prepare; `name` is the id."""
    return _ABORT.pack(STEP_FORMAT, name)


def decode_abort(data: bytes) -> bytes:
    """See decode_prepare."""
    (name,) = _unpacked(_ABORT, data, whole=True)
    return bytes(name)


def encode_forget(name: bytes, index: int) -> bytes:
    """See encode_prepare; `name` is the id."""
    return _FORGET.pack(STEP_FORMAT, name, index)


def decode_forget(data: bytes) -> tuple[bytes, int]:
    """See decode_prepare."""
    name, index = _unpacked(_FORGET, data, whole=True)
    return name, index


def keys_of(command: Command) -> list[bytes]:
    """All keys that `command` names, those inside its transactions too; each once."""
    keys = dict.fromkeys(command.keys)
    for kind, argument in zip(command.kinds, command.arguments, strict=True):
        transaction = transaction_in(kind, argument)
        if transaction is not None:
            keys.update(dict.fromkeys(transaction.keys()))
    return list(keys)


def transaction_in(kind: int, argument: bytes) -> Transaction | None:
    """The transaction that an operation does, or its part of one; None: it has none."""
    if kind == OperationKind.TRANSACTION:
        return decode_transaction(argument)
    if kind == OperationKind.PREPARE:
        return decode_prepare(argument).transaction
    if kind == OperationKind.COMMIT:
        return decode_commit(argument).transaction
    return None


def encode_step_answer(answer: StepAnswer) -> bytes:
    """`answer` as the extra of a result (codec/results.py)."""
    return _ANSWER.pack(answer.status, answer.number, answer.writes, answer.id) + answer.rest


def decode_step_answer(data: bytes) -> StepAnswer:
    """The answer in `data`; raises CodecError."""
    try:
        status, number, writes, name = _ANSWER.unpack_from(data)
        return StepAnswer(StepStatus(status), number, writes, name, data[_ANSWER.size :])
    except (error, ValueError) as problem:
        raise CodecError(f"an answer of {len(data)} bytes makes no sense: {problem}") from problem


def encode_txn_status(txn_status: TxnStatus) -> bytes:
    """`txn_status` as it is stored and read."""
    count = len(txn_status.intents)
    head = _TXN_STATUS.pack(txn_status.kind, txn_status.index, txn_status.writes, count)
    return b"".join((head, u64s(count).pack(*txn_status.intents), encode_list(txn_status.keys)))


def decode_txn_status(data: bytes) -> TxnStatus:
    """The fate in `data`; raises CodecError."""
    try:
        kind, index, writes, count = _TXN_STATUS.unpack_from(data)
        intents, keys, end = _places(data, _TXN_STATUS.size, count)
        if end != len(data):
            raise CodecError("a fate is followed by more bytes")
        return TxnStatus(TxnStatusKind(kind), index, writes, intents, keys)
    except (error, ValueError) as problem:
        raise CodecError(f"a fate of {len(data)} bytes makes no sense: {problem}") from problem


def _unpacked(form: Struct, data: bytes, *, whole: bool = False) -> tuple[Any, ...]:
    """The fields of `data` behind its format; `whole`: nothing follows them."""
    try:
        number, *fields = form.unpack(data) if whole else form.unpack_from(data)
    except error as problem:
        raise CodecError(f"a step of {len(data)} bytes makes no sense: {problem}") from problem
    if number != STEP_FORMAT:
        raise CodecError(f"steps of format {number} are not known here")
    return tuple(fields)


def _places(data: bytes, at: int, count: int) -> tuple[Sequence[int], list[bytes], int]:
    """Holds, a key for each, and where they end."""
    if at + 8 * count > len(data):
        raise CodecError(f"{count} holds do not fit in {len(data)} bytes")
    keys, end = decode_list(data, at + 8 * count, count)
    if len(keys) != count:
        raise CodecError(f"{len(keys)} keys go with {count} holds")
    return u64s(count).unpack_from(data, at), keys, end


def _only_then(data: bytes) -> Transaction:
    transaction = decode_transaction(data)
    if transaction.otherwise.kinds:
        raise CodecError("a step has no operations for when its comparisons do not hold")
    return transaction
