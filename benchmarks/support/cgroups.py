"""Limits the memory of processes, as a container does (cgroups(7))."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

_ROOT: Final = Path("/sys/fs/cgroup")


@contextmanager
def memory_cgroup(name: str, limit_bytes: int) -> Iterator[Path | None]:
    """Yields the file to which a pid is written to put that process under the limit.

    The limit includes the page cache. Yields None if this process may not create cgroups.
    """
    parent, limit_file = _ROOT, "memory.max"
    for line in Path("/proc/self/cgroup").read_text(encoding="utf-8").splitlines():
        _, controllers, own = line.split(":", 2)
        if controllers == "memory":  # version 1
            parent, limit_file = _ROOT / "memory" / own.lstrip("/"), "memory.limit_in_bytes"
    group = parent / f"kvstore-{os.getpid()}-{name}"
    members: Path | None = None
    with suppress(OSError):
        group.mkdir()
        (group / limit_file).write_text(str(limit_bytes), encoding="ascii")
        members = group / "cgroup.procs"
    try:
        yield members
    finally:
        with suppress(OSError):
            group.rmdir()
