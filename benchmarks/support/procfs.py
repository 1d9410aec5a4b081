"""Reads the resource use of processes (proc(5)) and directories."""

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

_TICKS_PER_S: Final = os.sysconf("SC_CLK_TCK")


def cpu_seconds(pid: int) -> float:
    """Returns the user and kernel CPU time that all threads of a process have used."""
    # The command name is in parentheses and may contain any character, so split after it. That
    # makes field 3 the first item. Fields 14 and 15 are utime and stime.
    fields = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8").rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / _TICKS_PER_S


def exact_cpu_seconds(pid: int) -> float:
    """Returns the CPU time of the running threads of a process, without rounding to clock ticks."""
    total_ns = 0
    for path in Path(f"/proc/{pid}/task").glob("*/schedstat"):
        with suppress(OSError):  # exited meanwhile
            total_ns += int(path.read_bytes().split()[0])
    return total_ns / 1e9


def with_children(pids: Iterable[int]) -> list[int]:
    """Returns `pids`, and the ids of the processes that they have started."""
    parents, children = list(pids), []
    for pid in parents:
        for path in Path(f"/proc/{pid}/task").glob("*/children"):
            with suppress(OSError):  # exited meanwhile
                children += [int(child) for child in path.read_bytes().split()]
    return parents + children


def idle_seconds() -> float:
    """Returns the time since boot in which a core had nothing to run, summed over all cores."""
    idle, iowait = map(int, Path("/proc/stat").read_bytes().split()[4:6])
    return (idle + iowait) / _TICKS_PER_S


def cpu_seconds_of(pids: Iterable[int]) -> float:
    """Returns the total CPU time of several processes."""
    return sum(map(cpu_seconds, pids))


def cpu_seconds_of_others() -> float:
    """Returns the CPU time since boot of everything but this process and its descendants.

    Includes the time that a hypervisor has given to other machines. Returns 0 without /proc.
    """
    children: dict[int, list[int]] = {}
    ticks = {}
    for pid in (int(each.name) for each in Path("/proc").glob("[0-9]*")):
        with suppress(OSError):  # exited meanwhile
            fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
            children.setdefault(int(fields[1]), []).append(pid)
            ticks[pid] = sum(map(int, fields[11:15]))  # with the children that it has reaped
    if not ticks:
        return 0.0
    own = [os.getpid()]
    for pid in own:
        own += children.pop(pid, [])
    times = map(int, Path("/proc/stat").read_bytes().split()[1:9])
    user, nice, system, _idle, _iowait, _irq, _softirq, steal = times
    return (user + nice + system + steal - sum(ticks[pid] for pid in own)) / _TICKS_PER_S


def resident_bytes(pid: int) -> int:
    """Returns the resident memory of a process."""
    return _memory(pid, "VmRSS")


def peak_bytes(pid: int) -> int:
    """Returns the peak resident memory of a process since its start, or since `reset_peak`."""
    return _memory(pid, "VmHWM")


def reset_peak(pid: int) -> None:
    """Resets the peak resident memory of a process (proc(5), clear_refs)."""
    Path(f"/proc/{pid}/clear_refs").write_text("5", encoding="ascii")


def _memory(pid: int, field: str) -> int:
    for line in Path(f"/proc/{pid}/status").read_text(encoding="ascii").splitlines():
        name, _, value = line.partition(":")
        if name == field:
            return int(value.split()[0]) * 1024
    raise LookupError(f"process {pid} has exited, so its memory cannot be read")


def written_bytes(pid: int) -> int:
    """Returns the bytes that a process has caused to be written to disks."""
    lines = Path(f"/proc/{pid}/io").read_text(encoding="ascii").splitlines()
    return int(dict(line.split(": ") for line in lines)["write_bytes"])


def open_files(pid: int) -> int:
    """Returns the number of open file descriptors of a process."""
    return len(os.listdir(f"/proc/{pid}/fd"))


def disk_usage(folder: Path) -> tuple[int, int]:
    """Returns the number of files below `folder`, and their size on disk in bytes."""
    files = taken = 0
    for path, _folders, names in os.walk(folder):
        for name in names:
            try:
                taken += (Path(path) / name).stat().st_blocks * 512
            except FileNotFoundError:  # deleted meanwhile
                continue
            files += 1
    return files, taken
