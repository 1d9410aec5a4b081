"""Lists the open files of a running process."""

import os
from contextlib import suppress
from pathlib import Path


def open_files(pid: int) -> set[str]:
    """Returns file names, and sockets as "socket:[number]". Skips those closed meanwhile."""
    found = set()
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            found.add(os.readlink(link))
    return found
