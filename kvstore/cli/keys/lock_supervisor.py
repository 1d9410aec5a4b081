"""The parent of the command of `kvstore lock`: a script that needs only the standard library.

It exits with the command's exit code once the whole job has exited. On Linux it adopts orphans, so
a process stays its descendant whatever its group or session. Elsewhere it knows only the command
and the command's group.

`kvstore lock` sends it requests through a pipe, one byte each. If the pipe is closed, because
`kvstore lock` has died, it kills the job. A second pipe (-1 if there is none) names the command's
group to the guard, which kills that group if the supervisor is killed too.
"""

import ctypes
import errno
import math
import os
import select
import shutil
import signal
import sys
import time
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from subprocess import Popen
from typing import Any, Final

CTRL_C: Final = 0
"""A request for SIGINT, which the group of `kvstore lock` already has. Other bytes are signals."""
STOP_SIGNALS: Final = ("SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT")
"""The signals that the supervisor has blocked from its start."""
GRACE_S: Final = 5.0
"""How long processes have to react to a signal before they get a stronger one."""
_PR_SET_PDEATHSIG: Final = 1
_PR_SET_CHILD_SUBREAPER: Final = 36
_POLL_S: Final = 0.05


def adopt_orphans() -> None:
    """Has Linux make this process the parent of each descendant whose parent exits."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))


def descendants() -> dict[int, int]:
    """Returns the group of each descendant of this process, by its id. Empty without /proc."""
    children: dict[int, dict[int, int]] = {}
    if Path("/proc/self").resolve().name == str(os.getpid()):  # not the ids of another namespace
        for directory in Path("/proc").glob("[0-9]*"):
            with suppress(OSError, ValueError):  # it has exited
                parent, group = (directory / "stat").read_bytes().rpartition(b")")[2].split()[1:3]
                children.setdefault(int(parent), {})[int(directory.name)] = int(group)
    found = new = children.pop(os.getpid(), {})
    while new := {pid: group for each in new for pid, group in children.pop(each, {}).items()}:
        found |= new
    return found


def send_signal(groups: dict[int, int], number: int) -> None:
    """Signals each process in `groups` once, in order. A group that one of them leads is signalled
    as a whole, which also reaches a child that has just been forked."""
    targets = [-group if group in groups else pid for pid, group in groups.items()]
    for target in dict.fromkeys(targets):  # parents first, or a script could run its next step
        with suppress(ProcessLookupError, PermissionError):
            os.kill(target, number)
    for pid in groups:  # a signal for a group succeeds if it reaches any one of its processes
        try:
            os.kill(pid, 0)
        except PermissionError:
            _report_refusal(pid)
        except ProcessLookupError:
            continue


@cache
def _report_refusal(pid: int) -> None:
    _report(
        f"no permission to signal process {pid}, which may keep running even without the lock;"
        " run kvstore lock as the user of that process"
    )


def _start(command: list[str], guard: int, *, has_group: bool) -> Popen[Any]:
    def prepare() -> None:
        with suppress(OSError):
            os.write(guard, b"%d\n" % os.getpid())
        if sys.platform == "linux":
            ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.Signals[name] for name in STOP_SIGNALS])

    group = 0 if has_group else None
    start = partial(Popen, close_fds=False, process_group=group, preexec_fn=prepare)
    try:
        return start(command)
    except OSError as problem:
        if problem.errno != errno.ENOEXEC:
            raise
        # Like a shell and execvp(3), take a file without #! for a shell script.
        return start(["/bin/sh", shutil.which(command[0]) or command[0], *command[1:]])


class _Supervisor:
    def __init__(self, command: list[str], guard: int, *, has_group: bool) -> None:
        adopt_orphans()
        self._shared_group = os.getpgrp()
        self._guard = guard
        self._command = _start(command, guard, has_group=has_group)
        self._group = self._command.pid if has_group else self._shared_group
        os.setsid()  # to survive a SIGKILL for the group of `kvstore lock`
        self._last_signal = 0
        self._check_at_s = math.inf
        """When to deal with the processes that have outlived the command."""

    def run(self, requests: int) -> int:
        """Serves `requests` until the job has exited. Returns the exit code as a shell would."""
        for number in signal.sigpending():  # it came before there was a command
            self._send(number)
        while self._is_running():
            self._dismiss_guard_if_group_is_empty()
            if select.select([requests], [], [], _POLL_S)[0]:
                request = os.read(requests, 1)
                self._send(request[0] if request else signal.SIGKILL)
                time.sleep(0 if request else _POLL_S)
            elif time.monotonic() >= self._check_at_s:
                self._check_at_s = math.inf
                self._check_remaining()
        code = self._command.returncode
        return code if code >= 0 else 128 - code

    def _dismiss_guard_if_group_is_empty(self) -> None:
        """Keeps the guard from killing an unrelated group that gets the same id later."""
        if self._guard < 0 or self._command.returncode is None:
            return
        try:
            os.killpg(self._group, 0)
        except OSError:
            with suppress(OSError):
                os.write(self._guard, b"\n")
            self._guard = -1

    def _send(self, request: int) -> None:
        groups = descendants() or {self._command.pid: self._group}
        if request == CTRL_C:
            groups = {pid: group for pid, group in groups.items() if group != self._shared_group}
        self._last_signal = request or signal.SIGINT
        send_signal(groups, self._last_signal)
        if self._command.returncode is not None:
            self._check_at_s = min(self._check_at_s, time.monotonic() + GRACE_S)

    def _check_remaining(self) -> None:
        if self._last_signal == signal.SIGINT:  # a shell's background processes ignore SIGINT
            self._send(signal.SIGTERM)
        elif pids := " ".join(map(str, descendants())):
            _report(f"the command has exited; waiting for the processes that it started: {pids}")

    def _is_running(self) -> bool:
        """Reaps the children that have exited, and returns whether the job has processes left."""
        with suppress(ChildProcessError):
            while (child := os.waitpid(-1, os.WNOHANG))[0]:
                if child[0] == self._command.pid and self._command.returncode is None:
                    self._command.returncode = os.waitstatus_to_exitcode(child[1])
                    self._check_at_s = time.monotonic() + GRACE_S
            return True
        if self._last_signal == signal.SIGTERM and sys.platform != "linux":
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(self._command.pid, 0)  # orphans of the command may still clean up
                return True
        return False


def _report(message: str) -> None:
    with suppress(OSError):
        os.write(2, os.fsencode(f"kvstore: {message}\n"))


def _main(requests: str, guard: str, group: str, *command: str) -> int:
    os.set_inheritable(int(requests), False)
    with suppress(OSError):
        os.set_inheritable(int(guard), False)
    try:
        supervisor = _Supervisor(list(command), int(guard), has_group=group == "own")
    except OSError as problem:
        _report(f"{command[0]}: {problem.strerror}")
        return 2
    return supervisor.run(int(requests))


if __name__ == "__main__":
    sys.exit(_main(*sys.argv[1:]))
