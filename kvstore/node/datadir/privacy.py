"""Makes a data directory private to the node's user, even after a copy or restore."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

_OTHERS: Final = stat.S_IRWXG | stat.S_IRWXO


def keep_private(folder: Path) -> int:
    """Removes group and other permissions from `folder`, recursively, and returns how many entries
    changed. Skips entries that belong to another user.
    """
    return sum(map(_close, _all_in(os.path.realpath(folder))))


def _all_in(folder: str) -> Iterator[str]:
    yield folder
    for path, folders, files in os.walk(folder):
        yield from (os.path.join(path, name) for name in (*folders, *files))


def _close(path: str) -> bool:
    """Removes group and other permissions from `path`, and returns whether that changed it."""
    with suppress(OSError):  # deleted meanwhile, or owned by another user
        found = os.stat(path)
        if stat.S_IMODE(found.st_mode) & _OTHERS and not os.path.islink(path):
            os.chmod(path, stat.S_IMODE(found.st_mode) & ~_OTHERS)
            return True
    return False
