"""The processes that `kvstore lock` runs: a command, and all that the command starts.

The command gets a process group of its own, unless it runs in a terminal. There it stays in the
group of `kvstore lock`, so that it can read the terminal and is suspended together with it. The
command runs under a supervisor (module `lock_supervisor`). For Windows, see `lock_job_windows`.
"""

import asyncio
import os
import signal
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from subprocess import DEVNULL, PIPE, Popen
from typing import Final, Self

from kvstore.cli.keys import lock_supervisor
from kvstore.cli.keys.lock_supervisor import CTRL_C, STOP_SIGNALS, descendants, send_signal

_GUARD: Final = 'g=; while read line; do g=$line; done; [ -z "$g" ] || kill -s KILL -- "-$g"'
"""A shell script that, when its input ends, kills the process group that the last line names."""


class Job:
    """A running command with its descendants, which are killed if this process dies."""

    def __init__(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        self._witness: Popen[bytes] | None = None
        """A process in our own group, which dies of Ctrl-C, but not of a SIGINT for us alone."""
        self._requests: int | None = None
        """The pipe to the supervisor, until the job has ended."""
        self._guard: Popen[bytes] | None = None
        """Kills the command's group if this process and the supervisor are both killed."""
        # The command inherits files such as those of the shell's <(…), but not Python's own.
        start = partial(Popen, env=environment, close_fds=False)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if it is ignored, exit codes are discarded
        lock_supervisor.adopt_orphans()  # in case the supervisor is killed
        self._has_group = not _is_in_terminal()
        guard = -1
        self._guard = _start_guard() if self._has_group else None
        if self._guard is not None and self._guard.stdin is not None:
            guard = self._guard.stdin.fileno()
            os.set_inheritable(guard, True)
        self._strangers = descendants().keys()
        """The guard, and the processes inherited from a shell, such as that of `> >(tee log)`."""
        reader, self._requests = os.pipe()
        os.set_inheritable(reader, True)
        blocked = [signal.Signals[name] for name in STOP_SIGNALS]
        supervisor = [sys.executable, "-P", "-S", lock_supervisor.__file__, str(reader), str(guard)]
        self._child = start(
            [*supervisor, "own" if self._has_group else "shared", *command],
            preexec_fn=partial(signal.pthread_sigmask, signal.SIG_BLOCK, blocked),
        )
        os.close(reader)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        """Kills the processes that are left, and waits until they have exited."""
        if self._witness is not None:
            self._witness.communicate()
            self._witness = None
        if self._requests is None:
            return
        os.close(self._requests)
        self._requests = None
        if self._child.wait() < 0:  # the supervisor was killed, so we have adopted the job
            while left := {p: g for p, g in descendants().items() if p not in self._strangers}:
                send_signal(left, signal.SIGKILL)
                time.sleep(0.01)
                for pid in left:
                    with suppress(ChildProcessError):
                        os.waitpid(pid, os.WNOHANG)
        if self._guard is not None:
            self._guard.communicate(b"\n")

    def pass_signals_on(self) -> None:
        """Sends the job each SIGINT, SIGTERM and SIGHUP that this process gets from now on."""
        loop = asyncio.get_running_loop()
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) is signal.SIG_IGN:  # as under nohup
                continue
            if number == signal.SIGINT and not self._has_group:
                self._witness = _start_witness()
                loop.add_signal_handler(number, self._pass_on_sigint)
            else:
                loop.add_signal_handler(number, self.send, number)

    def _pass_on_sigint(self) -> None:
        """Sends the job SIGINT, but not to our group if that has got it, as from Ctrl-C."""
        witness = self._witness
        if witness is not None:
            self._witness = _start_witness()
            witness.communicate()
        self.send(signal.SIGINT if witness is not None and witness.returncode == 0 else CTRL_C)

    def send(self, number: int) -> None:
        """Sends the signal `number` to all processes of the job."""
        if self._requests is not None:
            with suppress(BrokenPipeError):  # the job has exited
                os.write(self._requests, bytes([number]))

    async def wait(self) -> int:
        """Waits for all processes, and returns the command's exit code as a shell would."""
        code = await asyncio.to_thread(self._child.wait)
        return code if code >= 0 else 128 - code


def _is_in_terminal() -> bool:
    """Returns whether this process reads a terminal, or runs in the foreground of one."""
    with suppress(OSError), Path("/dev/tty").open("rb", buffering=0) as terminal:
        if os.tcgetpgrp(terminal.fileno()) == os.getpgrp():
            return True
    return os.isatty(0)


def _start_guard() -> Popen[bytes] | None:
    """Starts `_GUARD`. It is no Python process, so a kill by our name or pattern misses it."""
    try:
        return Popen(  # noqa: S603 - a constant script
            ["/bin/sh", "-c", _GUARD],
            stdin=PIPE,
            stdout=DEVNULL,
            stderr=DEVNULL,
            start_new_session=True,
        )
    except OSError:  # such as an image without a shell
        return None


def _start_witness() -> Popen[bytes] | None:
    """Starts a process that exits with 0 when its input ends, unless a signal has killed it."""
    try:
        return Popen(["/bin/cat"], stdin=PIPE, stdout=DEVNULL, stderr=DEVNULL)
    except OSError:  # such as an image without that program
        return None
