"""Reads the memory limit that a container or systemd has set for this process (cgroups(7))."""

from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Final

_UNLIMITED: Final = 1 << 60
"""Version 1 of cgroups reports a missing limit as a number above this one."""


def memory_limit_bytes(root: Path = Path("/")) -> int | None:
    """Returns the lowest memory limit of this process's cgroup and its ancestors; None if there is
    no limit, or it cannot be read. `root` contains the directories proc and sys.

    The running instances of kvstore@.service get equal shares of their slice's limit.
    """
    texts = {file: _read(file).strip() for file in _limit_files(root)}
    limits = [
        int(text) // max(1, len([*file.parent.glob("kvstore@*.service")]))
        for file, text in texts.items()
        if text.isdecimal() and int(text) < _UNLIMITED
    ]
    return min(limits, default=None)


def _limit_files(root: Path) -> Iterator[Path]:
    """Yields the cgroup files that may hold a memory limit for this process.

    Includes the files of all ancestor cgroups, because a container often sees its own
    cgroup at the root of the hierarchy. `memory.high` counts as a limit, because the kernel
    throttles a process above it until the process all but stops.
    """
    for line in _read(root / "proc/self/cgroup").splitlines():
        controllers, _, path = line.partition(":")[2].partition(":")
        if not controllers:
            top, names = root / "sys/fs/cgroup", ["memory.max", "memory.high"]
        elif "memory" in controllers.split(","):
            top, names = root / "sys/fs/cgroup/memory", ["memory.limit_in_bytes"]
        else:
            continue
        own = PurePosixPath(path.lstrip("/"))
        for group in (own, *own.parents):
            yield from (top / group / name for name in names)


def _read(file: Path) -> str:
    try:
        return file.read_text(encoding="utf-8", errors="replace")
    except OSError:
        return ""
