"""Starts, identifies and signals node processes, each of which runs in its own session.

The system reuses pids, but never with the same start time. So the start time is checked before each
signal. It comes from /proc on Linux, and from `ps` elsewhere.
"""

import os
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, unique
from functools import cache, partial
from pathlib import Path
from typing import Final, NamedTuple

_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
# /proc/PID/stat after the command's name in parentheses: the state is the first field there, the
# number of threads the eighteenth, the start time, in clock ticks since boot, the twentieth
# (proc(5): fields 3, 20 and 22).
_STATE_FIELD: Final = 0
_THREADS_FIELD: Final = 17
_START_FIELD: Final = 19
_FIXED_LOCALE: Final = {"LC_ALL": "C", "TZ": "UTC"}
_POLL_S: Final = 0.02
_exit_codes: Final[dict[int, int]] = {}
"""Exit codes of this process's children, by pid. A negative code is the terminating signal."""


@unique
class ProcessState(Enum):
    """The state of a process, as the operating system reports it."""

    RUNNING = "running"
    PAUSED = "paused"
    DOWN = "down"


@dataclass(frozen=True, slots=True)
class ProcessIdentity:
    """Identifies one process, even after its pid is reused."""

    pid: int
    started: str
    """The start time, as the system's process table reports it."""


class _ProcessEntry(NamedTuple):
    """One entry of the system's process table."""

    state: str
    """The state letter: Z and X mean exited, T and t mean paused."""
    started: str
    threads: int
    """The number of live threads, or 1 if the system does not report it."""


def spawn(
    argv: Sequence[str], environment: Mapping[str, str], log: Path, *, stdin: int | None = None
) -> ProcessIdentity:
    """Starts `argv` in a session of its own, and appends its output to `log`; raises OSError.

    Uses posix_spawn instead of fork, so it is safe in a process with threads.
    """
    append = os.O_WRONLY | os.O_CREAT | os.O_APPEND
    no_input = (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0)
    start = partial(
        os.posix_spawn,
        argv[0],
        list(argv),
        dict(environment),
        file_actions=[
            no_input if stdin is None else (os.POSIX_SPAWN_DUP2, stdin, 0),
            (os.POSIX_SPAWN_OPEN, 1, os.fspath(log), append, 0o644),
            (os.POSIX_SPAWN_DUP2, 1, 2),
        ],
        setsigmask=[],
        setsigdef=(signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGPIPE),
    )
    try:
        pid = start(setsid=True)
    except NotImplementedError:  # older macOS: a process group still shields it from Ctrl-C
        pid = start(setpgroup=0)
    _exit_codes.pop(pid, None)
    row = _look_up(pid)
    if row is None:
        # Unexpected: even an exited child stays in the table until it is reaped.
        raise ProcessLookupError(f"process {pid} was started but cannot be found")
    return ProcessIdentity(pid, row.started)


def state_of(process: ProcessIdentity) -> ProcessState:
    """Returns the state of `process`, and reaps it if it is a child that has exited."""
    row = _look_up(process.pid)
    if row is None or row.started != process.started:
        return ProcessState.DOWN
    match row.state:
        case "Z" | "X":
            # The main thread has exited, but other threads may still hold the port and directory.
            return ProcessState.DOWN if _has_ended(process.pid, row) else ProcessState.RUNNING
        case "T" | "t":
            return ProcessState.PAUSED
    return ProcessState.RUNNING


def describe_exit(process: ProcessIdentity) -> str:
    """Describes the exit, such as "exit code 2" or "SIGKILL". Known only for child processes."""
    code = _exit_codes.get(process.pid)
    if code is None:
        return "cause unknown"
    return signal.Signals(-code).name if code < 0 else f"exit code {code}"


def send_signal(process: ProcessIdentity, number: signal.Signals) -> bool:
    """Signals `process`. Returns False if it has already exited."""
    if state_of(process) is ProcessState.DOWN:
        return False
    with suppress(ProcessLookupError):
        os.kill(process.pid, number)
        return True
    return False


def wait_until(process: ProcessIdentity, state: ProcessState, timeout_s: float) -> bool:
    """Waits until `process` is in `state`. Returns False on timeout."""
    deadline_s = time.monotonic() + timeout_s
    while state_of(process) is not state:
        if time.monotonic() > deadline_s:
            return False
        time.sleep(_POLL_S)
    return True


def _look_up(pid: int) -> _ProcessEntry | None:
    """Returns the process table entry for `pid`, or None."""
    return _from_proc(pid) if _has_proc() else _from_ps(pid)


@cache
def _has_proc() -> bool:
    """Returns whether /proc is available. It is missing on macOS and in some chroots."""
    try:
        return bool(_BOOT_ID.read_text())
    except OSError:
        return False


def _from_proc(pid: int) -> _ProcessEntry | None:
    try:
        text = Path(f"/proc/{pid}/stat").read_text(errors="replace")
    except FileNotFoundError, ProcessLookupError:
        return None
    fields = text.rpartition(")")[2].split()
    # The boot's id, and clock ticks since then.
    started = f"{_BOOT_ID.read_text().strip()}:{fields[_START_FIELD]}"
    return _ProcessEntry(fields[_STATE_FIELD], started, int(fields[_THREADS_FIELD]))


def _from_ps(pid: int) -> _ProcessEntry | None:
    """Looks up the process `pid` with `ps`.

    `ps` gives the start time (`lstart`) only in whole seconds. That is enough to identify a
    process, because a pid is not reused within a second.
    """
    result = subprocess.run(  # noqa: S603 - the only variable is a number
        ["ps", "-o", "stat=", "-o", "lstart=", "-p", str(pid)],  # noqa: S607 - found on PATH
        env={**os.environ, **_FIXED_LOCALE},
        capture_output=True,
        text=True,
        check=False,
    )
    state, _, started = result.stdout.strip().partition(" ")
    return _ProcessEntry(state[0], " ".join(started.split()), 1) if state else None


def _has_ended(pid: int, row: _ProcessEntry) -> bool:
    """Returns whether the last thread of an exiting process is gone.

    If the process is a child of this one, also reaps it and records its exit code.
    """
    try:
        ended, status = os.waitpid(pid, os.WNOHANG)
    except ChildProcessError:  # not our child: its own parent reaps it
        return row.threads <= 1
    if ended:
        _exit_codes[pid] = os.waitstatus_to_exitcode(status)
    return bool(ended)
