"""Puts the nodes' table files into the operating system's page cache, or evicts them from it."""

import mmap
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

_MAP_LOCKED: Final = 0x2000
"""A flag of Linux's mmap(2), for which Python has no name."""


@contextmanager
def cached(folder: Path) -> Iterator[None]:
    """Reads the table files below `folder` into the page cache, and locks them there.

    Exits if that is not allowed. Without the lock, some virtual machines evict them within seconds.
    """
    with ExitStack() as mappings:
        for descriptor in _table_files(folder):
            try:
                flags = mmap.MAP_SHARED | _MAP_LOCKED
                mappings.enter_context(mmap.mmap(descriptor, 0, flags, mmap.PROT_READ))
            except OSError as problem:
                raise SystemExit(
                    f"cannot lock the data in memory ({problem}): raise `ulimit -l`, or pass"
                    " --page-cache cold"
                ) from problem
        yield


@contextmanager
def evicted(folder: Path) -> Iterator[None]:
    """Evicts the table files below `folder` from the page cache, so that reads go to the disk."""
    for descriptor in _table_files(folder):
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
    yield


def _table_files(folder: Path) -> Iterator[int]:
    for path in folder.rglob("*.sst"):
        # A compaction may have removed the file, or have just created it.
        with suppress(FileNotFoundError), path.open("rb") as file:
            if os.fstat(file.fileno()).st_size:
                yield file.fileno()
