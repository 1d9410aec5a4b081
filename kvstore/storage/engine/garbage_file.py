"""Keeps the reclaimer's estimates across restarts (docs/internals/format-engine.md)."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Final

from kvstore.durable import write_durably
from kvstore.storage.engine.garbage import KEYS_END, PendingDeletes

_NAME: Final = "garbage.json"


def save_garbage(folder: str, deletes: list[PendingDeletes], shrunk: int, swept: bytes) -> None:
    """Replaces the file. Raises OSError."""
    rows = [(d.start.hex(), d.end.hex(), d.tombstones, d.value_bytes) for d in deletes]
    content = json.dumps([rows, shrunk, swept.hex()]).encode()
    write_durably(Path(folder, _NAME), content, is_locked=True)


def load_garbage(folder: str) -> tuple[list[PendingDeletes], int, bytes]:
    """Returns what was saved, or no garbage if the file is missing or damaged."""
    try:
        rows, shrunk, swept = json.loads(Path(folder, _NAME).read_bytes())
        deletes = [
            PendingDeletes(bytes.fromhex(start), bytes.fromhex(end), int(count), int(size))
            for start, end, count, size in rows
        ]
        return deletes, int(shrunk), bytes.fromhex(swept)
    except (OSError, ValueError, TypeError, OverflowError):
        return [], 0, KEYS_END
