"""Starts commands and gateways quickly, by forking them from a process that has their modules.

From parsing its command line onward, such a command behaves like any other, except that it is no
child of the test, and that `ps` shows another command line. Tests of imports, of terminals and of
the start itself use `subprocess.Popen`.
"""

import atexit
import os
import select
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path

from kvstore.local.processes import ProcessIdentity
from tests.support import forwarding
from tests.support import origin_of_commands as origin


class _ForkServer:
    def __init__(self) -> None:
        self.state = forwarding.inherited_state(os.environ)
        # Not in TMPDIR, which tests change, and which may be too long for the name of a socket.
        self.folder = Path(tempfile.mkdtemp(prefix="kvstore-warm-", dir="/tmp"))
        self.address = str(self.folder / "socket")
        (self.folder / "kvstore").write_text(
            f"#!{sys.executable} -IS\n"
            f"import sys; sys.path.append({str(Path(forwarding.__file__).parent)!r})\n"
            f"import forwarding; forwarding.main({self.address!r}, {self.state!r})\n"
        )
        (self.folder / "kvstore").chmod(0o755)
        command = [sys.executable, "-P", origin.__file__, self.address]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        atexit.register(self._stop)
        with self._process.stdout as listening:
            listening.read()

    def _stop(self) -> None:
        self._process.stdin.close()
        self._process.kill()
        self._process.wait()
        shutil.rmtree(self.folder, ignore_errors=True)


_fork_server = cache(_ForkServer)


def warm_path() -> str:
    """Returns a PATH for shells, with this Python, and with a `kvstore` that forks its command."""
    return os.pathsep.join(
        (str(_fork_server().folder), str(Path(sys.executable).parent), os.environ["PATH"])
    )


def warm_program() -> str:
    """Returns the `kvstore` of `warm_path`. It passes on all signals but SIGSTOP."""
    return str(_fork_server().folder / "kvstore")


def spawn(argv: Sequence[str], environment: Mapping[str, str], log: Path) -> ProcessIdentity:
    """Replaces `kvstore.local.processes.spawn`, and forks the process if it can."""
    return origin.spawn(_fork_server().address, _fork_server().state, argv, environment, log)


def start_command(*words: str, stdin=None, stdout=None, stderr=None, text=False, env=None):
    """Starts `kvstore` with `words`. The other arguments and the result are those of `Popen`."""
    can_fork = _fork_server().state == forwarding.inherited_state(os.environ)
    start = _ForkedCommand if can_fork else subprocess.Popen
    command = [*forwarding.KVSTORE, *map(str, words)]
    return start(command, stdin=stdin, stdout=stdout, stderr=stderr, text=text, env=env)


class _ForkedCommand(subprocess.Popen):
    """Leaves the pipes and the signals to `Popen`, and gets the exit code from a supervisor."""

    def _execute_child(self, command, *options) -> None:
        pipes = options[9:15]  # both ends for each standard stream, or -1
        ends = pipes[0], pipes[3], pipes[5]
        streams = [number if end == -1 else end for number, end in enumerate(ends)]
        self._reading = threading.Lock()
        words, variables = command[len(forwarding.KVSTORE) :], options[5] or os.environ
        self._supervisor = forwarding.request(_fork_server().address, words, variables, streams)
        self.pid = forwarding.read_number(self._supervisor)
        self._close_pipe_fds(*pipes)

    def poll(self) -> int | None:
        if self._reading.acquire(blocking=False):  # or else another thread waits for the code
            try:
                self._read_code(0)
            finally:
                self._reading.release()
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        with self._reading:
            self._read_code(None if timeout is None else max(0, timeout))
        if self.returncode is None:
            raise subprocess.TimeoutExpired(self.args, timeout)
        return self.returncode

    def _read_code(self, timeout_s: float | None) -> None:
        if self.returncode is not None:
            return
        poller = select.poll()
        poller.register(self._supervisor, select.POLLIN)
        if poller.poll(None if timeout_s is None else 1000 * timeout_s):
            self.returncode = forwarding.read_number(self._supervisor)
            self._supervisor.close()
