"""Keeps the reclaimer's estimates across restarts (docs/internals/format-engine.md)."""

import json
from pathlib import Path
from typing import Final, NamedTuple

from kvstore.durable import write_durably
from kvstore.server.storage.engine.garbage import KEYS_END, PendingDeletes

_NAME: Final = "garbage.json"


class Erasure(NamedTuple):
    """The progress of the latest periodic compaction of all keys."""

    began_s: float
    """In seconds since the epoch."""
    next_key: bytes
    """KEYS_END once the erasure is complete."""


def save_garbage(
    folder: str, deletes: list[PendingDeletes], shrunk: int, swept: bytes, erasure: Erasure
) -> None:
    """Replaces the file. Raises OSError."""
    rows = [(d.start.hex(), d.end.hex(), d.tombstones, d.value_bytes) for d in deletes]
    content = json.dumps([rows, shrunk, swept.hex(), erasure.began_s, erasure.next_key.hex()])
    write_durably(Path(folder, _NAME), content.encode(), is_locked=True)


def load_garbage(folder: str) -> tuple[list[PendingDeletes], int, bytes, Erasure | None]:
    """Returns what was saved, or no garbage if the file is missing or damaged."""
    try:
        rows, shrunk, swept, *more = json.loads(Path(folder, _NAME).read_bytes())
        deletes = [
            PendingDeletes(bytes.fromhex(start), bytes.fromhex(end), int(count), int(size))
            for start, end, count, size in rows
        ]
        erasure = Erasure(float(more[0]), bytes.fromhex(more[1])) if len(more) == 2 else None
        return deletes, int(shrunk), bytes.fromhex(swept), erasure
    except OSError, ValueError, TypeError, OverflowError:
        return [], 0, KEYS_END, None
