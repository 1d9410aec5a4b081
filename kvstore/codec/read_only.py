"""Read-only prefixes: the argument of a READ_ONLY operation, and the result of a refused command.

```
argument  u64 version | u8 action: 0 = lift, 1 = set | entry
entry     list of 3: prefix, owner, reason in UTF-8                       (codec/byteslist.py)
refusal   u8 format = 2 | u8 outcome = 4 | u8 0 | list of 2: positions as u32s, reason in UTF-8
```

A partition counts the READ_ONLY operations that it has applied, and ignores one that names another
count as its *version*. So a delayed copy of an operation cannot undo a later one.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from struct import Struct
from typing import Final

from kvstore.codec.byteslist import CodecError, decode_list, encode_list, encode_positions
from kvstore.codec.results import RESULTS_FORMAT, CommandOutcome

PREFIXES_MAX: Final = 64
"""The most read-only prefixes of a partition, not counting the empty prefix. The state machine
depends on this value: never change it."""
REASON_BYTES_MAX: Final = 512
"""With this limit, a refusal's message fits in the 1 KiB that a response reserves for it."""
RESTORE_OWNER: Final = b".kvstore-restore/"
PAUSE_OWNER: Final = b".kvstore-switchover/"
"""What follows the prefix in the owner while a restore runs, or a switchover is undecided."""

_HEAD: Final = Struct("<QB")
_REFUSAL: Final = bytes((RESULTS_FORMAT, CommandOutcome.READ_ONLY, 0))


@dataclass(frozen=True, slots=True)
class ReadOnlyPrefix:
    """A prefix whose keys cannot be written."""

    prefix: bytes
    """Empty for all keys."""
    owner: bytes = b""
    """Writes with a fence of this name are still allowed. Empty if none are."""
    reason: str = ""
    """The explanation that refused writers get: one line."""

    @property
    def is_temporary(self) -> bool:
        """Whether the owner is a command that lifts or replaces the entry when it ends."""
        return self.owner.startswith((self.prefix + RESTORE_OWNER, self.prefix + PAUSE_OWNER))


@dataclass(frozen=True, slots=True)
class ReadOnlyChange:
    """Makes a prefix read-only, or writable again, if the partition is still at `version`."""

    version: int
    entry: ReadOnlyPrefix
    is_lift: bool = False


def encode_read_only_prefix(entry: ReadOnlyPrefix) -> bytes:
    """Encodes a read-only prefix with its owner and reason."""
    return encode_list([entry.prefix, entry.owner, entry.reason.encode()])


def decode_read_only_prefix(data: bytes) -> ReadOnlyPrefix:
    """Decodes a read-only prefix with its owner and reason. Raises CodecError."""
    fields, end = decode_list(data, 0, 3)
    if len(fields) != 3 or end != len(data):
        raise CodecError(f"a read-only prefix of {len(data)} bytes is malformed")
    return ReadOnlyPrefix(fields[0], fields[1], fields[2].decode(errors="replace"))


def encode_read_only_change(change: ReadOnlyChange) -> bytes:
    """Encodes the argument of a READ_ONLY operation."""
    return _HEAD.pack(change.version, not change.is_lift) + encode_read_only_prefix(change.entry)


def decode_read_only_change(data: bytes) -> ReadOnlyChange:
    """Decodes the argument of a READ_ONLY operation. Raises CodecError."""
    if len(data) < _HEAD.size:
        raise CodecError(f"a change of a read-only prefix has only {len(data)} bytes")
    version, action = _HEAD.unpack_from(data)
    return ReadOnlyChange(version, decode_read_only_prefix(data[_HEAD.size :]), not action)


def encode_read_only_refusal(positions: Sequence[int], reason: str) -> bytes:
    """Encodes the result of a command whose operations at `positions` write read-only keys."""
    return _REFUSAL + encode_list([encode_positions(positions), reason.encode()])


def is_read_only_refusal(result: bytes) -> bool:
    """Returns whether the encoded `result` of a command says that it writes read-only keys."""
    return result.startswith(_REFUSAL)


def decode_read_only_refusal(result: bytes) -> tuple[bytes, str]:
    """Returns the encoded positions of the refused operations, and the reason. Raises
    CodecError."""
    fields, end = decode_list(result, len(_REFUSAL), 2)
    if not is_read_only_refusal(result) or len(fields) != 2 or end != len(result):
        raise CodecError(f"a refusal of read-only keys of {len(result)} bytes is malformed")
    return fields[0], fields[1].decode(errors="replace")
