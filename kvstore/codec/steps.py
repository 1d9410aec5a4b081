"""The steps of a cross-partition transaction (two-phase commit): their arguments and responses.

```
prepare   u8 format = 1 | 16 bytes id | u32 timeout ms | u16 length | key in primary | transaction
piece     u8 format = 2 | 16 bytes id | u32 timeout ms | u16 length | u16 number | key in primary
          transaction
commit    u8 format = 1 | 16 bytes id | u64 start index | u32 writes elsewhere | u32 n
          n × u64 intent | list of n keys, one in each prepared partition | transaction
resolve   u8 format = 1 | 16 bytes id | u64 intent | u32 writes        both 0: it did not commit
abort     u8 format = 1 | 16 bytes id
forget    u8 format = 1 | 16 bytes id | u64 index of the status record that is no longer needed
renew     u8 format = 1 | 16 bytes id | u64 start index | u32 lease ms
time out  u8 format = 1 | 16 bytes id                                  an abort, unless leased
```

docs/internals/protocols.md explains each step. `transaction` is encoded as in codec/transaction.py:
its comparisons must hold, and the operations of its first branch are applied.

A large transaction is prepared in *pieces*, in its primary partition too. Each piece is a prepare
with an intent of its own. The commit names the last piece of each partition, and each resolve
applies one piece.

While a commit makes progress, its client renews a *lease* in the primary partition. Nodes do not
abort a transaction whose lease is running.

```
response     u8 status | u64 number | u32 writes | 16 bytes id | rest, depending on the status
txn status   u8 kind | u64 index | u32 writes | u32 n | n × u64 intent | list of n keys
holder       16 bytes name | u64 ms for which it has held the key | u32 primary partition
```

A transaction status is what a partition knows about a transaction: its outcome, or that it has an
intent there. An *intent* is a prepared transaction's locks and pending writes. The *start index*
is a log index of the primary partition that was applied before any partition prepared.

Other clients see only a hash of a transaction's id, because anyone who knows the id itself can end
the transaction.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum, unique
from struct import Struct, error
from typing import Any, Final

from kvstore.codec.byteslist import CodecError, decode_list, encode_list, u64s
from kvstore.codec.change import needs_clock
from kvstore.codec.command import OPERATIONS, TRANSACTION_KINDS, ClockUsage, Command, OperationKind
from kvstore.codec.transaction import (
    RANGES_FORMAT,
    PartitionTransaction,
    decode_transaction,
    encode_transaction,
)

STEP_FORMAT: Final = 1
PIECE_FORMAT: Final = 2
"""The format of a prepare that is a piece of a large transaction."""
ID_BYTES: Final = 16
WRITES_MAX: Final = (1 << 32) - 1
"""The largest count of writes that steps, responses and transaction statuses can carry."""
INTENT_MS_MAX: Final = 2000
"""Nodes abort a transaction that is undecided this long after a prepare, whatever its timeout,
unless it has a lease."""
PIECE_MS_MAX: Final = 30_000
"""Replaces INTENT_MS_MAX for a large transaction. One that only reads gets no lease."""
LEASE_MS_MAX: Final = 10_000
"""The longest time for which one renewal protects a transaction."""
HOLD_MS_MAX: Final = 300_000
"""Nodes abort a transaction that is undecided this long after a prepare, even if it has a lease."""
PIECES_MAX: Final = 512
"""The limit on the pieces of one transaction in one partition."""
LARGE_KEYS_MAX: Final = 1 << 17
"""The limit on a large transaction's writes, on its comparisons, and on the keys in its ranges."""
LARGE_BYTES_MAX: Final = 64 << 20
"""The limit on a large transaction's encoded size, and on the size of the records in its ranges."""

_PREPARE: Final = Struct("<B16sIH")
_PIECE: Final = Struct("<B16sIHH")
_COMMIT: Final = Struct("<B16sQII")
_RESOLVE: Final = Struct("<B16sQI")
_ABORT: Final = Struct("<B16s")
_FORGET: Final = Struct("<B16sQ")
_RENEW: Final = Struct("<B16sQI")
_RESULT: Final = Struct("<BQI16s")
_TXN_STATUS: Final = Struct("<BQII")
_HOLDER: Final = Struct("<16sQI")
_NO_ID: Final = bytes(ID_BYTES)


@dataclass(init=False, slots=True, unsafe_hash=True)  # as in cluster.raft.messages
class Prepare:
    """The first step of a two-phase commit: locks a transaction's keys in one partition, and
    stores its writes until the transaction is decided."""

    id: bytes
    timeout_ms: int
    """The time after which others may abort the transaction."""
    primary: bytes
    """A key in the primary partition, which decides the transaction."""
    transaction: PartitionTransaction
    piece: int = 0
    """The number of this piece in its partition, from 1; 0 if the transaction has no pieces."""

    def __init__(
        self,
        id: bytes,
        timeout_ms: int,
        primary: bytes,
        transaction: PartitionTransaction,
        piece: int = 0,
    ) -> None:
        self.id = id
        self.timeout_ms = timeout_ms
        self.primary = primary
        self.transaction = transaction
        self.piece = piece

    @property
    def intent_name(self) -> bytes:
        """The name under which a partition stores the intent. Pieces sort by their numbers."""
        return self.id + self.piece.to_bytes(2, "big") if self.piece else self.id

    @property
    def abort_after_ms(self) -> int:
        """The age of the intent at which nodes abort the transaction if it is undecided."""
        return min(self.timeout_ms, PIECE_MS_MAX if self.piece else INTENT_MS_MAX)


@dataclass(init=False, slots=True, unsafe_hash=True)  # as in cluster.raft.messages
class Commit:
    """Decides a transaction in its primary partition, and applies that partition's writes."""

    id: bytes
    start_index: int
    """A log index that the primary partition had applied before any partition prepared."""
    writes: int
    """The number of writes in the other partitions."""
    intents: Sequence[int]
    """The log index of the intent in each prepared partition, or of its last piece."""
    keys: Sequence[bytes]
    """A key in each prepared partition, parallel to `intents`."""
    transaction: PartitionTransaction

    def __init__(
        self,
        id: bytes,
        start_index: int,
        writes: int,
        intents: Sequence[int],
        keys: Sequence[bytes],
        transaction: PartitionTransaction,
    ) -> None:
        self.id = id
        self.start_index = start_index
        self.writes = writes
        self.intents = intents
        self.keys = keys
        self.transaction = transaction


@dataclass(init=False, slots=True, unsafe_hash=True)  # as in cluster.raft.messages
class Resolve:
    """Releases a prepared transaction's locks (its intent) in one partition.

    Applies the prepared writes if the transaction committed with that intent. Of a large
    transaction, applies only the piece that `intent` names, or discards all pieces if it is 0.
    """

    id: bytes
    intent: int
    writes: int
    """The number of writes of the whole transaction. `writes` and `intent` are 0 after an abort."""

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
    """The outcome of one step of a two-phase commit, such as a prepare."""

    DONE = 0
    """`rest` has the results (codec/results.py). For a prepare, `number` is the
    intent's log index."""
    HELD = 1
    """Another transaction holds a key; `rest` is that key."""
    CHANGED = 2
    """The comparison at position `number` is false. Range checks are numbered after the
    comparisons."""
    FAILED = 3
    """The operation at `number` was refused; `rest` is its result (codec/change.py)."""
    ABORTED = 4
    """The transaction has been aborted."""
    STALE = 5
    """The commit's `start_index` is older than the aborts that the partition remembers. `number`
    is a newer start index."""
    FULL = 6
    """The partition has no capacity for the step now, as when it has too many intents."""
    COMMITTED = 7
    """An abort came after the commit; `rest` is the encoded transaction status."""


@dataclass(init=False, slots=True, unsafe_hash=True)  # as in cluster.raft.messages
class StepResult:
    """The response to a two-phase commit step.

    The meaning of `number` and `rest` depends on `status`.
    """

    status: StepStatus
    number: int = 0
    writes: int = 0
    """The number of writes: in this partition for a prepare, in all partitions for a commit."""
    id: bytes = _NO_ID
    rest: bytes = b""

    def __init__(
        self,
        status: StepStatus,
        number: int = 0,
        writes: int = 0,
        id: bytes = _NO_ID,
        rest: bytes = b"",
    ) -> None:
        self.status = status
        self.number = number
        self.writes = writes
        self.id = id
        self.rest = rest


@unique
class TxnStatusKind(IntEnum):
    """The state of a transaction, as far as one partition knows."""

    COMMITTED = 1
    ABORTED = 2
    HELD = 3
    """The transaction locks keys here with intent `index`, and another partition decides it."""
    LEASED = 4
    """The transaction is undecided, and has a lease until `index` on the partition's clock."""


@dataclass(init=False, slots=True, unsafe_hash=True)  # as in cluster.raft.messages
class TxnStatus:
    """What a partition knows about a transaction: its outcome, or that it is prepared here."""

    kind: TxnStatusKind
    index: int
    """The log index of the entry that decided the transaction, unless `kind` says otherwise."""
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

    @property
    def is_decided(self) -> bool:
        """Whether the transaction has committed or was aborted."""
        return self.kind is TxnStatusKind.COMMITTED or self.kind is TxnStatusKind.ABORTED

    def is_leased_at(self, clock_ms: int) -> bool:
        """Returns whether the transaction's lease is running at the partition's `clock_ms`."""
        return self.kind is TxnStatusKind.LEASED and clock_ms < self.index


@dataclass(frozen=True, slots=True)
class Holder:
    """Describes the prepared transaction that has locked a key, for diagnostics."""

    name: bytes
    """The transaction's public name (`public_txn_name`), which cannot be used to end it."""
    since_ms: int
    primary: int
    """The number of the partition that decides the transaction. Not a key of that partition, since
    the reader may lack access to its keys."""


def encode_holder(holder: Holder) -> bytes:
    """Encodes the description of the transaction that has locked a key, as the result of a read."""
    return _HOLDER.pack(holder.name, max(0, holder.since_ms), holder.primary)


def decode_holder(data: bytes) -> Holder:
    """Decodes the description of the transaction that has locked a key. Raises CodecError."""
    try:
        return Holder(*_HOLDER.unpack(data))
    except error as problem:
        raise CodecError(f"a holder of {len(data)} bytes is malformed") from problem


def encode_prepare(step: Prepare) -> bytes:
    """Encodes the argument of a PREPARE operation."""
    if step.piece:
        head = _PIECE.pack(PIECE_FORMAT, step.id, step.timeout_ms, len(step.primary), step.piece)
    else:
        head = _PREPARE.pack(STEP_FORMAT, step.id, step.timeout_ms, len(step.primary))
    return b"".join((head, step.primary, encode_transaction(step.transaction)))


def decode_prepare(data: bytes) -> Prepare:
    """Decodes the argument of a PREPARE operation. Raises CodecError."""
    if len(data) >= _PIECE.size and data[0] == PIECE_FORMAT:
        _format, txn_id, timeout_ms, length, piece = _PIECE.unpack_from(data)
        if not 1 <= piece <= PIECES_MAX:
            raise CodecError(f"a piece has the number {piece}; the limit is 1 to {PIECES_MAX}")
        start = _PIECE.size
    else:
        txn_id, timeout_ms, length = _unpack_step(_PREPARE, data)
        start, piece = _PREPARE.size, 0
    end = start + length
    return Prepare(txn_id, timeout_ms, data[start:end], _decode_without_else(data[end:]), piece)


def encode_commit(step: Commit) -> bytes:
    """Encodes the argument of a COMMIT operation."""
    count = len(step.intents)
    head = _COMMIT.pack(STEP_FORMAT, step.id, step.start_index, step.writes, count)
    intents = u64s(count).pack(*step.intents)
    return b"".join((head, intents, encode_list(step.keys), encode_transaction(step.transaction)))


def decode_commit(data: bytes) -> Commit:
    """Decodes the argument of a COMMIT operation. Raises CodecError."""
    txn_id, start_index, writes, count = _unpack_step(_COMMIT, data)
    intents, keys, end = _decode_participants(data, _COMMIT.size, count)
    return Commit(txn_id, start_index, writes, intents, keys, _decode_without_else(data[end:]))


def encode_resolve(step: Resolve) -> bytes:
    """Encodes the argument of a RESOLVE operation."""
    return _RESOLVE.pack(STEP_FORMAT, step.id, step.intent, step.writes)


def decode_resolve(data: bytes) -> Resolve:
    """Decodes the argument of a RESOLVE operation. Raises CodecError."""
    return Resolve(*_unpack_step(_RESOLVE, data, whole=True))


def encode_abort(txn_id: bytes) -> bytes:
    """Encodes the argument of an ABORT or TIME_OUT operation for transaction `txn_id`."""
    return _ABORT.pack(STEP_FORMAT, txn_id)


def decode_abort(data: bytes) -> bytes:
    """Returns the transaction id in the argument of an ABORT or TIME_OUT. Raises CodecError."""
    (txn_id,) = _unpack_step(_ABORT, data, whole=True)
    return bytes(txn_id)


def encode_forget(txn_id: bytes, index: int) -> bytes:
    """Encodes the argument of a FORGET operation, which deletes the stored outcome of
    transaction `txn_id` that was decided at log `index`."""
    return _FORGET.pack(STEP_FORMAT, txn_id, index)


def decode_forget(data: bytes) -> tuple[bytes, int]:
    """Returns the transaction id and index in a FORGET operation's argument. Raises CodecError."""
    txn_id, index = _unpack_step(_FORGET, data, whole=True)
    return txn_id, index


def encode_renew(txn_id: bytes, start_index: int, lease_ms: int) -> bytes:
    """Encodes the argument of a RENEW operation, which protects transaction `txn_id` from timing
    out for `lease_ms`. `start_index` is that of the transaction's commit."""
    return _RENEW.pack(STEP_FORMAT, txn_id, start_index, lease_ms)


def decode_renew(data: bytes) -> tuple[bytes, int, int]:
    """Returns the transaction id, the start index and the lease in a RENEW operation's argument.
    The lease is capped at LEASE_MS_MAX. Raises CodecError."""
    txn_id, start_index, lease_ms = _unpack_step(_RENEW, data, whole=True)
    return txn_id, start_index, min(lease_ms, LEASE_MS_MAX)


def keys_of(command: Command) -> list[bytes]:
    """Returns the distinct keys of `command`, including those inside its transactions."""
    keys = dict.fromkeys(command.keys)
    for kind, argument in zip(command.kinds, command.arguments, strict=True):
        transaction = transaction_in(kind, argument)
        if transaction is not None:
            keys.update(dict.fromkeys(transaction.keys()))
    return list(keys)


def transaction_in(kind: int, argument: bytes) -> PartitionTransaction | None:
    """Returns the transaction in a TRANSACTION, PREPARE or COMMIT operation; otherwise None."""
    if kind not in TRANSACTION_KINDS:
        return None
    if kind == OperationKind.PREPARE:
        return decode_prepare(argument).transaction
    if kind == OperationKind.COMMIT:
        return decode_commit(argument).transaction
    return decode_transaction(argument)


def is_timed_operation(kind: int, argument: bytes) -> bool:
    """Returns whether an operation needs the leader's clock."""
    clock = OPERATIONS[kind].clock
    if clock is not ClockUsage.BY_ARGUMENT:
        return clock is ClockUsage.ALWAYS
    if kind == OperationKind.CHANGE:
        return needs_clock(argument)
    return decode_transaction(argument, checks_arguments=False).is_timed


def checks_ranges(kind: int, argument: bytes) -> bool:
    """Returns whether a valid TRANSACTION, PREPARE or COMMIT has range checks, without decoding
    its transaction."""
    start = 0
    if kind == OperationKind.PREPARE:
        head = _PIECE if argument[0] == PIECE_FORMAT else _PREPARE
        start = head.size + head.unpack_from(argument)[3]
    elif kind == OperationKind.COMMIT:
        start = _decode_participants(argument, _COMMIT.size, _COMMIT.unpack_from(argument)[4])[2]
    return argument[start] == RANGES_FORMAT


def encode_step_result(result: StepResult) -> bytes:
    """Encodes the result of a two-phase commit step, to be returned with the results of its
    command."""
    return _RESULT.pack(result.status, result.number, result.writes, result.id) + result.rest


def decode_step_result(data: bytes) -> StepResult:
    """Decodes the response to a two-phase commit step. Raises CodecError."""
    try:
        status, number, writes, txn_id = _RESULT.unpack_from(data)
        return StepResult(StepStatus(status), number, writes, txn_id, data[_RESULT.size :])
    except (error, ValueError) as problem:
        raise CodecError(f"a result of {len(data)} bytes is malformed: {problem}") from problem


def encode_txn_status(txn_status: TxnStatus) -> bytes:
    """Encodes a transaction status, for storage and for reads."""
    count = len(txn_status.intents)
    head = _TXN_STATUS.pack(txn_status.kind, txn_status.index, txn_status.writes, count)
    return b"".join((head, u64s(count).pack(*txn_status.intents), encode_list(txn_status.keys)))


def decode_txn_status(data: bytes) -> TxnStatus:
    """Decodes a transaction status. Raises CodecError."""
    try:
        kind, index, writes, count = _TXN_STATUS.unpack_from(data)
        intents, keys, end = _decode_participants(data, _TXN_STATUS.size, count)
        if end != len(data):
            raise CodecError("a status is followed by more bytes")
        return TxnStatus(TxnStatusKind(kind), index, writes, intents, keys)
    except (error, ValueError) as problem:
        raise CodecError(f"a status of {len(data)} bytes is malformed: {problem}") from problem


def _unpack_step(layout: Struct, data: bytes, *, whole: bool = False) -> tuple[Any, ...]:
    """Checks the format byte and returns the fields after it. `whole` forbids trailing bytes."""
    try:
        fields = layout.unpack(data) if whole else layout.unpack_from(data)
    except error as problem:
        raise CodecError(f"a step of {len(data)} bytes is malformed: {problem}") from problem
    if fields[0] != STEP_FORMAT:
        raise CodecError(f"steps of format {fields[0]} are not known here")
    return fields[1:]


def _decode_participants(
    data: bytes, at: int, count: int
) -> tuple[Sequence[int], list[bytes], int]:
    """Decodes the `count` prepared partitions of a transaction, starting at offset `at`.

    Returns the log index of each prepare, a key that locates each partition, and the end offset.
    """
    if at + 8 * count > len(data):
        raise CodecError(f"{count} intents do not fit in {len(data)} bytes")
    keys, end = decode_list(data, at + 8 * count, count)
    if len(keys) != count:
        raise CodecError(f"{len(keys)} keys do not match {count} intents")
    return u64s(count).unpack_from(data, at), keys, end


def _decode_without_else(data: bytes) -> PartitionTransaction:
    transaction = decode_transaction(data)
    if transaction.otherwise.kinds:
        raise CodecError("a step has no operations for when its comparisons do not hold")
    return transaction
