"""Marks: the log entries that start a scrub, a comparison of the replicas' data.

A mark changes nothing. Every replica hashes its state as of the mark's index, so that all hash the
same state. Term and index identify a mark within its group.

```
mark      u8 format = 2 (a command's is 3) | u8 flags: 1 = at full speed
```
"""

from collections.abc import Sequence
from typing import Final

from kvstore.cluster.raft.messages import Entry, EntryKind
from kvstore.codec.byteslist import CodecError

MARK_FORMAT: Final = 2
_MARK_BYTES: Final = 2
_FULL_SPEED: Final = 1


def encode_mark(*, at_full_speed: bool) -> bytes:
    """Returns the payload of a scrub mark: the log entry at which replicas hash their states."""
    return bytes((MARK_FORMAT, _FULL_SPEED if at_full_speed else 0))


def is_mark(entry: Entry) -> bool:
    """Returns whether `entry` is a scrub mark, at which replicas hash and compare their states.

    Called for every applied entry.
    """
    data = entry.data
    return len(data) == _MARK_BYTES and data[0] == MARK_FORMAT and entry.kind is EntryKind.NORMAL


def is_at_full_speed(mark: bytes) -> bool:
    """Returns whether the scrub that the log entry payload `mark` starts should read the state
    as fast as allowed. Raises CodecError."""
    if len(mark) != _MARK_BYTES or mark[0] != MARK_FORMAT or mark[1] not in (0, _FULL_SPEED):
        raise CodecError(f"{mark.hex()} is not a known scrub mark")
    return mark[1] == _FULL_SPEED


def split_after_marks(entries: Sequence[Entry]) -> list[Sequence[Entry]]:
    """Splits `entries` into consecutive runs, with a cut after each scrub mark.

    A scrub mark is an entry at which replicas hash and compare their states.
    """
    parts: list[Sequence[Entry]] = []
    start = 0
    for position, entry in enumerate(entries, 1):
        if is_mark(entry):
            parts.append(entries[start:position])
            start = position
    if start < len(entries):
        parts.append(entries[start:] if start else entries)
    return parts
