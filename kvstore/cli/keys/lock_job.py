"""The processes that `kvstore lock` runs: a command, and all that the command starts.

They get a process group of their own, unless they run in a terminal. There they stay in the group
of `kvstore lock`, so that they can read the terminal and are suspended together with it. Linux
lists them in /proc; on other systems, signals then reach only the command itself.
"""

from __future__ import annotations

import asyncio
import ctypes
import errno
import os
import shutil
import signal
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from subprocess import DEVNULL, PIPE, Popen
from typing import Final, Self

_IS_LINUX: Final = sys.platform == "linux"
_PR_SET_PDEATHSIG: Final = 1
_POLL_S: Final = 0.1
_GUARD: Final = 'read finished || kill -s KILL -- "-$0"'
"""A shell script that kills the process group $0 if its input ends without a line."""


class Job:
    """A running command with its descendants, which are killed if this process dies."""

    def __init__(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        self._has_group = os.name == "posix" and not _is_in_terminal()
        start = partial(
            Popen,
            env=environment,
            close_fds=False,  # such as those of the shell's <(…); Python's own are not inherited
            process_group=0 if self._has_group else None,
            preexec_fn=_die_with_parent(),
        )
        try:
            self._command = start(command)
        except OSError as problem:
            if problem.errno != errno.ENOEXEC or os.name != "posix":
                raise
            # Like a shell and execvp(3), take a file without #! for a shell script.
            self._command = start(["/bin/sh", shutil.which(command[0]) or command[0], *command[1:]])
        self._witness: Popen[bytes] | None = None
        """A process in our own group, which dies of Ctrl-C, but not of a SIGINT for us alone."""
        self._guard = _start_guard(self._command.pid) if self._has_group else None
        self._known = {self._command.pid}
        """The processes that were last seen. Orphans cannot be found by their parent."""
        self._is_terminated = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error: object, *_details: object) -> None:
        if error is not None:
            self.send(getattr(signal, "SIGKILL", signal.SIGTERM))
        if self._guard is not None:
            self._guard.communicate(b"\n")
        if self._witness is not None:
            self._witness.communicate()
            self._witness = None
        self._command.wait()

    def pass_signals_on(self) -> None:
        """Sends the job each SIGINT, SIGTERM and SIGHUP that this process gets from now on."""
        if os.name != "posix":
            return
        loop = asyncio.get_running_loop()
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) is signal.SIG_IGN:  # as under nohup
                continue
            if number == signal.SIGINT and not self._has_group:
                self._witness = _start_witness()
                loop.add_signal_handler(number, self._pass_on_lone_sigint)
            else:
                loop.add_signal_handler(number, self.send, number)

    def _pass_on_lone_sigint(self) -> None:
        """Sends the job SIGINT, unless the whole process group has got it, as from Ctrl-C."""
        witness = self._witness
        if witness is not None:
            self._witness = _start_witness()
            witness.communicate()
            if witness.returncode == 0:
                self.send(signal.SIGINT)

    def send(self, number: int) -> None:
        """Sends the signal `number` to all processes of the job."""
        self._is_terminated |= number == signal.SIGTERM
        if self._has_group:
            _signal(-self._command.pid, number)
        elif _IS_LINUX:
            for pid in self._living():
                _signal(pid, number)
        else:
            self._command.send_signal(number)

    async def wait(self) -> int:
        """Waits for the command, and returns its exit code as a shell would.

        After SIGTERM, waits for all processes: a script exits at once, while the program that it
        has started may still be cleaning up.
        """
        code = await asyncio.to_thread(self._command.wait)
        while self._is_terminated and self._is_running():  # noqa: ASYNC110 - not our children
            await asyncio.sleep(_POLL_S)
        return code if code >= 0 else 128 - code

    def _is_running(self) -> bool:
        if _IS_LINUX:  # a signal would count zombies too, which containers often never reap
            return bool(self._living())
        return self._has_group and _signal(-self._command.pid, 0)

    def _living(self) -> set[int]:
        """Returns the ids of the job's processes, on Linux."""
        processes = list(_processes())
        if self._has_group:
            return {pid for pid, _, group in processes if group == self._command.pid}
        found = self._known = self._known & {pid for pid, _, _ in processes}
        while children := {pid for pid, parent, _ in processes if parent in found} - found:
            found |= children
        return found


def _is_in_terminal() -> bool:
    """Returns whether this process reads a terminal, or runs in the foreground of one."""
    with suppress(OSError), Path("/dev/tty").open("rb", buffering=0) as terminal:
        if os.tcgetpgrp(terminal.fileno()) == os.getpgrp():
            return True
    return os.isatty(0)


def _signal(target: int, number: int) -> bool:
    """Signals a process, or a group if `target` is negative. Returns False if it has exited."""
    try:
        os.kill(target, number)
    except (ProcessLookupError, PermissionError):
        return False
    return True


def _processes() -> Iterator[tuple[int, int, int]]:
    """Yields the id, the parent and the group of each process on Linux, except for zombies."""
    for directory in Path("/proc").glob("[0-9]*"):
        with suppress(OSError, ValueError):  # it has exited
            state, parent, group = (directory / "stat").read_bytes().rpartition(b")")[2].split()[:3]
            if state != b"Z":
                yield int(directory.name), int(parent), int(group)


def _start_guard(group: int) -> Popen[bytes] | None:
    """Starts a process that kills the process group `group` if this process dies."""
    try:
        return Popen(  # noqa: S603 - a constant script
            ["/bin/sh", "-c", _GUARD, str(group)],
            stdin=PIPE,
            stdout=DEVNULL,
            stderr=DEVNULL,
            start_new_session=True,
        )
    except FileNotFoundError:  # an image without a shell
        return None


def _start_witness() -> Popen[bytes] | None:
    """Starts a process that exits with 0 when its input ends, unless a signal has killed it."""
    try:
        return Popen(["/bin/cat"], stdin=PIPE, stdout=DEVNULL, stderr=DEVNULL)
    except OSError:  # such as an image without that program
        return None


def _die_with_parent() -> Callable[[], object] | None:
    """Returns a function for a child process, which has Linux kill it if this process dies."""
    if not _IS_LINUX:
        return None
    return partial(ctypes.CDLL(None).prctl, _PR_SET_PDEATHSIG, signal.SIGKILL)
