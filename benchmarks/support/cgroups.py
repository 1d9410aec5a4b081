"""Limits the memory and the CPU time of processes, as a container does (cgroups(7))."""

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


class CpuQuota:
    """The cgroup of one process, which limits its CPU time."""

    def __init__(self, group: Path, period_ms: int) -> None:
        self._group = group
        self._period_ms = period_ms

    def set(self, share: float | None, period_ms: int | None = None) -> None:
        """Allows this share of a core in each period; None lifts the limit.

        Linux refuses a quota below 1 ms, so a small share needs a longer `period_ms`.
        """
        period_us = 1000 * (period_ms or self._period_ms)
        quota_us = None if share is None else round(share * period_us)
        if (self._group / "cpu.max").exists():  # version 2
            self._write("cpu.max", f"{quota_us or 'max'} {period_us}")
        else:
            self._write("cpu.cfs_period_us", str(period_us))
            self._write("cpu.cfs_quota_us", str(quota_us or -1))

    def _write(self, name: str, text: str) -> None:
        (self._group / name).write_text(text, encoding="ascii")


@contextmanager
def cpu_quota(pid: int, period_ms: int) -> Iterator[CpuQuota]:
    """Moves a process into a cgroup of its own, and yields its quota, which has no limit yet.

    Exits with advice if this process may not create cgroups.
    """
    parent, home = _cpu_cgroups(pid)
    group = parent / f"kvstore-{pid}"
    quota = CpuQuota(group, period_ms)
    try:
        try:
            group.mkdir()
            quota.set(None)
            (group / "cgroup.procs").write_text(str(pid), encoding="ascii")
        except OSError as problem:
            raise SystemExit(
                f"cannot limit the CPU time of a node in {parent}: {problem.strerror}. Run this"
                " benchmark as root, on Linux with the cpu controller of cgroup v1 or v2"
            ) from None
        yield quota
    finally:
        with suppress(OSError):  # the process may have exited
            (home / "cgroup.procs").write_text(str(pid), encoding="ascii")
        with suppress(OSError):
            group.rmdir()


def _cpu_cgroups(pid: int) -> tuple[Path, Path]:
    """Returns where a cgroup with a CPU limit can be created, and the present cgroup of `pid`."""
    found = (_ROOT, _ROOT)
    for line in Path(f"/proc/{pid}/cgroup").read_text(encoding="utf-8").splitlines():
        _, controllers, own = line.split(":", 2)
        if "cpu" in controllers.split(","):  # version 1
            return _ROOT / "cpu" / own.lstrip("/"), _ROOT / "cpu" / own.lstrip("/")
        if not controllers:  # in version 2, a cgroup with processes cannot limit its children
            found = (_ROOT, _ROOT / own.lstrip("/"))
    return found
