"""The encodings that control a partition's watch history: retention commands and metadata.

```
command  u8 format = 1 | u8 flags: 1 = keeps, 2 = previous | u64 trim through
head     u8 format = 1 | u8 flags: 2 = previous | u32 n | n × point
point    u64 clock ms | u64 revision | u64 bytes
```

The *command*, a `RetentionCommand`, is the argument of a HISTORY operation. The *head* is
the history's metadata, which is stored in the engine. The head lists, in order, one or more
*points* at which the history can be trimmed. The history starts at the first point, so it has
the events of all later revisions. A point's time is read from the partition's clock
(server/storage/state/expiry.py).
"""

from dataclasses import dataclass
from struct import Struct, error
from typing import Final

from kvstore.codec.byteslist import CodecError

HISTORY_FORMAT: Final = 1
_ENABLED: Final = 1
_PREVIOUS: Final = 2
_RETENTION: Final = Struct("<BBQ")
_HEAD: Final = Struct("<BBI")
_POINT: Final = Struct("<QQQ")


@dataclass(frozen=True, slots=True)
class RetentionCommand:
    """A leader's command that turns a partition's watch history on or off, or trims it."""

    is_enabled: bool
    """If False, the partition keeps no history and deletes what it has."""
    trim_through: int = 0
    """The revision of the point at which the history should start, or 0 to trim nothing."""
    previous: bool = False
    """Whether events include the records that they replaced."""


@dataclass(frozen=True, slots=True)
class HistoryPoint:
    """A position at which a partition's watch history can be trimmed. One is recorded when a
    `RetentionCommand` is applied."""

    clock_ms: int
    revision: int
    """The partition's latest revision when the point was recorded."""
    bytes: int
    """The total size of the events up to this point, since the history was last turned on."""


@dataclass(frozen=True, slots=True)
class HistoryHead:
    """The stored metadata of a partition's watch history.

    It says where the history starts, and lists the points at which it can be trimmed.
    """

    points: tuple[HistoryPoint, ...]
    previous: bool = False
    """Whether new events include the records that they replace."""

    @property
    def since(self) -> int:
        """The revision after which events are kept."""
        return self.points[0].revision


def encode_retention(command: RetentionCommand) -> bytes:
    """Encodes a history retention `command` as the argument of a HISTORY operation."""
    flags = _ENABLED * command.is_enabled | _PREVIOUS * command.previous
    return _RETENTION.pack(HISTORY_FORMAT, flags, command.trim_through)


def decode_retention(data: bytes) -> RetentionCommand:
    """Decodes the argument of a HISTORY operation. Raises CodecError."""
    try:
        number, flags, trim_through = _RETENTION.unpack(data)
    except error as problem:
        raise CodecError(f"{len(data)} bytes are not a history retention command") from problem
    if number != HISTORY_FORMAT or flags & ~(_ENABLED | _PREVIOUS):
        raise CodecError(f"a retention command of format {number}, flags {flags} is not known here")
    return RetentionCommand(bool(flags & _ENABLED), trim_through, bool(flags & _PREVIOUS))


def encode_head(head: HistoryHead) -> bytes:
    """Encodes the metadata of a partition's watch history, for storage in the engine."""
    start = _HEAD.pack(HISTORY_FORMAT, _PREVIOUS * head.previous, len(head.points))
    return start + b"".join(_POINT.pack(p.clock_ms, p.revision, p.bytes) for p in head.points)


def decode_head(data: bytes) -> HistoryHead:
    """Decodes the stored metadata of a partition's watch history. Raises CodecError."""
    try:
        number, flags, count = _HEAD.unpack_from(data)
        is_known = number == HISTORY_FORMAT and not flags & ~_PREVIOUS
        if not is_known or not count or len(data) != _HEAD.size + count * _POINT.size:
            raise CodecError(f"a history's head of {len(data)} bytes is malformed")
    except error as problem:
        raise CodecError(f"a history's head of {len(data)} bytes is cut short") from problem
    points = tuple(HistoryPoint(*each) for each in _POINT.iter_unpack(data[_HEAD.size :]))
    return HistoryHead(points, bool(flags))
