"""Events: the changes made by one log entry, as stored in the history and sent to watchers.

```
u8 format = 1 | u8 flags: 1 = previous, 2 = transactions | u16 reserved = 0
u32 n | n × u64 revision                                     0: that operation changed nothing
n × u8 operation kind                                        PUT, DELETE or EXPIRE
list of n keys | list of n arguments                         of a put: the value
with previous:      list of n records that were replaced, absent where there was none
with transactions:  u32 m | m × (u32 first | u32 events | u32 writes) | list of m ids
```

The part after the revisions has the same layout as a command's body (codec/command.py), so a
command of puts and deletes is stored without re-encoding.

The events of one transaction are contiguous: `events` of them, starting at index `first`. `writes`
is the number of writes of the whole transaction, across all partitions.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from hashlib import blake2b
from struct import Struct, error
from typing import Final

from kvstore.codec.byteslist import (
    CodecError,
    decode_list,
    decode_optional_list,
    encode_list,
    encode_optional_list,
    u64s,
)
from kvstore.codec.command import OperationKind
from kvstore.codec.steps import ID_BYTES

EVENTS_FORMAT: Final = 1
EVENT_KINDS: Final = bytes((OperationKind.PUT, OperationKind.DELETE, OperationKind.EXPIRE))
_PREVIOUS: Final = 1
_TRANSACTIONS: Final = 2
_HEAD: Final = Struct("<BBH")
_COUNT: Final = Struct("<I")
_TRANSACTION: Final = Struct("<III")
_SIMPLE_HEAD: Final = _HEAD.pack(EVENTS_FORMAT, 0, 0)


@dataclass(init=False, slots=True, unsafe_hash=True)  # as in cluster.raft.messages
class TransactionEvents:
    """Locates the events of one transaction among the events of an entry."""

    first: int
    """The index of the transaction's first event."""
    events: int
    writes: int
    """The number of writes of the whole transaction, across all partitions."""
    id: bytes
    """The transaction's id, unique in the cluster."""

    def __init__(self, first: int, events: int, writes: int, id: bytes) -> None:
        self.first = first
        self.events = events
        self.writes = writes
        self.id = id


@dataclass(slots=True)
class Events:
    """The decoded events of one log entry, as parallel lists in revision order."""

    revisions: Sequence[int]
    """The revision of each event. 0 marks an operation that changed nothing and is not an event."""
    kinds: bytes
    keys: list[bytes]
    arguments: list[bytes]
    previous: list[bytes | None] | None = None
    """The replaced records, or None if they were not kept."""
    transactions: list[TransactionEvents] = field(default_factory=list)


def events_of_command(revisions: bytes, command_body: bytes) -> bytes:
    """Encodes the events for a command that has only puts, deletes and expirations.

    `revisions` is the encoded number of revisions, followed by the revisions themselves.
    `command_body` is the encoded command without its header.
    """
    return _SIMPLE_HEAD + revisions + command_body


def encode_events(events: Events) -> bytes:
    """Encodes `events` for the history or for a watcher."""
    has_previous, has_transactions = events.previous is not None, bool(events.transactions)
    flags = _PREVIOUS * has_previous | _TRANSACTIONS * has_transactions
    count = len(events.revisions)
    parts = [
        _HEAD.pack(EVENTS_FORMAT, flags, 0),
        _COUNT.pack(count),
        u64s(count).pack(*events.revisions),
        events.kinds,
        encode_list(events.keys),
        encode_list(events.arguments),
    ]
    if events.previous is not None:
        parts.append(encode_optional_list(events.previous))
    if has_transactions:
        parts.append(_COUNT.pack(len(events.transactions)))
        parts += [_TRANSACTION.pack(t.first, t.events, t.writes) for t in events.transactions]
        parts.append(encode_list([each.id for each in events.transactions]))
    return b"".join(parts)


def decode_events(data: bytes) -> Events:
    """Decodes the events of one entry. Raises CodecError if `data` is malformed."""
    try:
        number, flags, reserved = _HEAD.unpack_from(data)
        if number != EVENTS_FORMAT or flags & ~(_PREVIOUS | _TRANSACTIONS) or reserved:
            raise CodecError(f"events of format {number}, flags {flags} are not known here")
        (count,) = _COUNT.unpack_from(data, _HEAD.size)
        kinds_at = _HEAD.size + _COUNT.size + 8 * count
        if kinds_at + count > len(data):
            raise CodecError(f"{count} events do not fit in {len(data)} bytes")
        revisions = u64s(count).unpack_from(data, _HEAD.size + _COUNT.size)
        kinds = data[kinds_at : kinds_at + count]
        keys, position = decode_list(data, kinds_at + count)
        arguments, position = decode_list(data, position)
        events = Events(revisions, kinds, keys, arguments)
        lengths = {count, len(keys), len(arguments)}
        if flags & _PREVIOUS:
            events.previous, position = decode_optional_list(data, position)
            lengths.add(len(events.previous))
        if flags & _TRANSACTIONS:
            events.transactions, position = _decode_transactions(data, position)
    except error as problem:
        raise CodecError(f"events of {len(data)} bytes are cut short") from problem
    if len(lengths) > 1 or position != len(data):
        raise CodecError("the lists of events differ in length, or more bytes follow")
    if kinds.translate(None, EVENT_KINDS):
        raise CodecError("there is an event of a kind that is not known here")
    if any(each.first + each.events > count for each in events.transactions):
        raise CodecError("a transaction has events that are not there")
    return events


def _decode_transactions(data: bytes, position: int) -> tuple[list[TransactionEvents], int]:
    (count,) = _COUNT.unpack_from(data, position)
    position += _COUNT.size
    if position + count * _TRANSACTION.size > len(data):
        raise CodecError(f"{count} transactions do not fit in {len(data)} bytes")
    ids, end = decode_list(data, position + count * _TRANSACTION.size)
    if len(ids) != count:
        raise CodecError(f"{len(ids)} ids go with {count} transactions")
    transactions: list[TransactionEvents] = []
    for index, each in enumerate(ids):
        numbers = _TRANSACTION.unpack_from(data, position + index * _TRANSACTION.size)
        transactions.append(TransactionEvents(numbers[0], numbers[1], numbers[2], each))
    return transactions, end


def public_txn_name(txn_id: bytes) -> bytes:
    """Returns a transaction's public name: a hash of its id, because anyone with the id could end
    the transaction."""
    return blake2b(txn_id, digest_size=ID_BYTES).digest()
