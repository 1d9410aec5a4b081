"""Makes a data directory private to the node's user, even after a copy or restore."""

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

_GROUP_AND_OTHER_BITS: Final = stat.S_IRWXG | stat.S_IRWXO


def make_private(folder: Path) -> int:
    """Removes group and other permissions from `folder`, recursively, and returns how many entries
    changed. Skips entries that belong to another user.
    """
    return sum(map(_restrict_to_owner, _walk_paths(os.path.realpath(folder))))


def _walk_paths(folder: str) -> Iterator[str]:
    yield folder
    for path, folders, files in os.walk(folder):
        yield from (os.path.join(path, name) for name in (*folders, *files))


def _restrict_to_owner(path: str) -> bool:
    """Removes group and other permissions from `path`, and returns whether that changed it."""
    with suppress(OSError):  # deleted meanwhile, or owned by another user
        found = os.stat(path)
        if stat.S_IMODE(found.st_mode) & _GROUP_AND_OTHER_BITS and not os.path.islink(path):
            os.chmod(path, stat.S_IMODE(found.st_mode) & ~_GROUP_AND_OTHER_BITS)
            return True
    return False
