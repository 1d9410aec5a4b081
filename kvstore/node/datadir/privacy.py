"""Keeps a data directory to the node's user, whoever made it, copied it or restored it."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

_OTHERS: Final = stat.S_IRWXG | stat.S_IRWXO


def keep_private(folder: Path) -> int:
    """Takes the rights of all others away from `folder` and what is in it; from how many files and
    folders. What belongs to another user stays as it is: only that one can change it."""
    return sum(map(_close, _all_in(os.path.realpath(folder))))


def _all_in(folder: str) -> Iterator[str]:
    yield folder
    for path, folders, files in os.walk(folder):
        yield from (os.path.join(path, name) for name in (*folders, *files))


def _close(path: str) -> bool:
    with suppress(OSError):  # gone meanwhile, or another user's
        found = os.stat(path)
        if stat.S_IMODE(found.st_mode) & _OTHERS and not os.path.islink(path):
            os.chmod(path, stat.S_IMODE(found.st_mode) & ~_OTHERS)
            return True
    return False
