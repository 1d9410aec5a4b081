"""What a partition keeps for the change stream: the order of a leader, and the head of the history.

```
order    u8 format = 1 | u8 flags: 1 = keeps, 2 = previous | u64 trim through
head     u8 format = 1 | u8 flags: 2 = previous | u32 n | n × point
point    u64 clock ms | u64 revision | u64 bytes
```

The order is the argument of an operation HISTORY. The head stands in the engine. Its n *points* are
places in the history, one at least, in order. The first is where the history begins: the events of
later revisions are kept. The clock is that of the partition (storage/state/expiry.py).
"""

from __future__ import annotations

from dataclasses import dataclass
from struct import Struct, error
from typing import Final

from kvstore.codec.byteslist import CodecError

HISTORY_FORMAT: Final = 1
_KEEPS: Final = 1
_PREVIOUS: Final = 2
_ORDER: Final = Struct("<BBQ")
_HEAD: Final = Struct("<BBI")
_POINT: Final = Struct("<QQQ")


@dataclass(frozen=True, slots=True)
class HistoryOrder:
    """What a partition is to keep from now on."""

    keeps: bool
    """False: nothing, and what there is goes."""
    trim_through: int = 0
    """The revision of the point with which the history is to begin; 0: as before."""
    previous: bool = False
    """Whether events have the records that they replaced."""


@dataclass(frozen=True, slots=True)
class HistoryPoint:
    """A place in the history, noted when an order was applied."""

    clock_ms: int
    revision: int
    """The last one then."""
    bytes: int
    """Of all events that the partition had ever kept then, without a break."""


@dataclass(frozen=True, slots=True)
class HistoryHead:
    """What a partition keeps."""

    points: tuple[HistoryPoint, ...]
    previous: bool = False
    """Whether new events have the records that they replace."""

    @property
    def since(self) -> int:
        """The events of later revisions are kept."""
        return self.points[0].revision


def encode_order(order: HistoryOrder) -> bytes:
    """`order` as the argument of an operation."""
    flags = _KEEPS * order.keeps | _PREVIOUS * order.previous
    return _ORDER.pack(HISTORY_FORMAT, flags, order.trim_through)


def decode_order(data: bytes) -> HistoryOrder:
    """The order in `data`; raises CodecError."""
    try:
        number, flags, trim_through = _ORDER.unpack(data)
    except error as problem:
        raise CodecError(f"{len(data)} bytes are no order about a history") from problem
    if number != HISTORY_FORMAT or flags & ~(_KEEPS | _PREVIOUS):
        raise CodecError(f"an order of format {number}, flags {flags} is not known here")
    return HistoryOrder(bool(flags & _KEEPS), trim_through, bool(flags & _PREVIOUS))


def encode_head(head: HistoryHead) -> bytes:
    """`head` as it is stored."""
    start = _HEAD.pack(HISTORY_FORMAT, _PREVIOUS * head.previous, len(head.points))
    return start + b"".join(_POINT.pack(p.clock_ms, p.revision, p.bytes) for p in head.points)


def decode_head(data: bytes) -> HistoryHead:
    """The head in `data`; raises CodecError."""
    try:
        number, flags, count = _HEAD.unpack_from(data)
        is_known = number == HISTORY_FORMAT and not flags & ~_PREVIOUS
        if not is_known or not count or len(data) != _HEAD.size + count * _POINT.size:
            raise CodecError(f"a history's head of {len(data)} bytes makes no sense")
    except error as problem:
        raise CodecError(f"a history's head of {len(data)} bytes is cut short") from problem
    points = tuple(HistoryPoint(*each) for each in _POINT.iter_unpack(data[_HEAD.size :]))
    return HistoryHead(points, bool(flags))
