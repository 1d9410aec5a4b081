"""The read-only prefixes of one partition, and the check of commands against them.

```
keyspace prefix     u64 version | list of entries, by prefix              (codec/read_only.py)
```

The record is absent until the first READ_ONLY operation.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from struct import Struct
from typing import Final

from kvstore.cluster.ids import GroupId
from kvstore.codec.byteslist import CodecError, decode_list, encode_list
from kvstore.codec.change import decode_change
from kvstore.codec.command import SIMPLE_KINDS, Command, OperationKind
from kvstore.codec.read_only import (
    PREFIXES_MAX,
    ReadOnlyChange,
    ReadOnlyPrefix,
    decode_read_only_prefix,
    encode_read_only_prefix,
    encode_read_only_refusal,
)
from kvstore.codec.steps import transaction_in
from kvstore.codec.transaction import PartitionTransaction
from kvstore.server.storage.engine.engine import Engine
from kvstore.server.storage.engine.keys import Keyspace
from kvstore.server.storage.state.staged_table import StagedTable

_VERSION: Final = Struct("<Q")
_RECORD: Final = b""
"""The name of the table's only row."""

_Write = tuple[bytes, bytes | None]
"""A key that an operation may write, and the name of the write's fence."""


@dataclass(frozen=True, slots=True)
class _Record:
    version: int
    entries: Sequence[ReadOnlyPrefix]


class _RecordCodec:
    """The storage format of a partition's read-only prefixes."""

    def encode(self, value: _Record) -> bytes:
        """Encodes the version and the prefixes."""
        entries = [encode_read_only_prefix(each) for each in value.entries]
        return _VERSION.pack(value.version) + encode_list(entries)

    def decode(self, data: bytes) -> _Record:
        """Decodes the version and the prefixes; raises CodecError if `data` is invalid."""
        entries, end = decode_list(data, _VERSION.size)
        if end != len(data):
            raise CodecError("the read-only prefixes are followed by more bytes")
        version = _VERSION.unpack_from(data)[0]
        return _Record(version, [decode_read_only_prefix(each) for each in entries])


class ReadOnlyPrefixes(StagedTable[_Record]):
    """The prefixes whose keys only their owner may write in one partition."""

    def __init__(self, engine: Engine, group: GroupId, generation: int) -> None:
        self.version = 0
        """The number of changes so far, including those that left the prefixes as they were."""
        self.entries: Sequence[ReadOnlyPrefix] = ()
        """The read-only prefixes, in order."""
        self._prefixes: tuple[bytes, ...] = ()
        super().__init__(engine, group, generation, Keyspace.READ_ONLY, _RecordCodec())

    def has_room_for(self, prefix: bytes) -> bool:
        """Returns whether `prefix` can be made read-only.

        The empty prefix always can, so that users of other prefixes cannot block a switchover.
        """
        others = [each for each in self._prefixes if each and each != prefix]
        return not prefix or len(others) < PREFIXES_MAX

    def apply(self, change: ReadOnlyChange) -> None:
        """Sets or lifts a prefix, unless `change` is for another version or exceeds the limit."""
        prefix = change.entry.prefix
        if change.version != self.version or not (change.is_lift or self.has_room_for(prefix)):
            return
        entries = [each for each in self.entries if each.prefix != prefix]
        if not change.is_lift:
            entries.append(change.entry)
        entries.sort(key=lambda each: each.prefix)
        self.set(_RECORD, _Record(self.version + 1, entries))

    def refusal(self, command: Command) -> bytes | None:
        """Returns the encoded result that refuses `command`, or None if it may be applied.

        The result has one reason, so it names only the operations that one prefix forbids. A
        transaction counts with the writes of both its branches.
        """
        touching: list[tuple[int, list[_Write]]] = []
        for position, kind in enumerate(command.kinds):
            writes = _writes_of(kind, command.keys[position], command.arguments[position])
            writes = [each for each in writes if each[0].startswith(self._prefixes)]
            if writes:
                touching.append((position, writes))
        for entry in self.entries:
            positions = [position for position, writes in touching if _forbids(entry, writes)]
            if positions:
                return encode_read_only_refusal(positions, entry.reason)
        return None

    def _put(self, name: bytes, value: _Record | None) -> None:
        super()._put(name, value)
        self.version = 0 if value is None else value.version
        self.entries = () if value is None else value.entries
        self._prefixes = tuple([each.prefix for each in self.entries])


def forbids_transaction(entry: ReadOnlyPrefix, transaction: PartitionTransaction) -> bool:
    """Returns whether `transaction` may write a key that the read-only prefix `entry` protects."""
    return _forbids(entry, _writes_in(transaction))


def _forbids(entry: ReadOnlyPrefix, writes: Iterable[_Write]) -> bool:
    return any(key.startswith(entry.prefix) and fence != entry.owner for key, fence in writes)


def _writes_of(kind: int, key: bytes, argument: bytes) -> list[_Write]:
    """Returns the writes that a client asks for with an operation. An expiry has none, and neither
    has a resolve, whose writes were checked when they were prepared."""
    if kind in SIMPLE_KINDS:
        return [(key, None)]
    if kind == OperationKind.CHANGE:
        fence = decode_change(argument).fence
        return [(key, None if fence is None else fence.lock)]
    transaction = transaction_in(kind, argument)
    return [] if transaction is None else _writes_in(transaction)


def _writes_in(transaction: PartitionTransaction) -> list[_Write]:
    writes: list[_Write] = []
    for branch in (transaction.then, transaction.otherwise):
        for kind, key, argument in zip(branch.kinds, branch.keys, branch.arguments, strict=True):
            writes += _writes_of(kind, key, argument)
    return writes
