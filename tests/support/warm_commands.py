"""Starts commands and gateways quickly, by forking them from a process that has their modules.

From parsing its command line onward, such a command behaves like any other, except that it is no
child of the test, and that `ps` shows another command line. Tests of imports, of terminals and of
the start itself use `subprocess.Popen`.
"""

from __future__ import annotations

import atexit
import json
import os
import resource
import select
import socket
import subprocess
import sys
import threading
from functools import cache

from tests.support import origin_of_commands as origin

_NETWORK = "/proc/thread-self/ns/net"


def _inherited_state() -> object:
    """Returns what tests change, and what a fork cannot take over from the test."""
    variables = {name: text for name, text in os.environ.items() if name.startswith("PYTHON")}
    network = os.readlink(_NETWORK) if os.path.islink(_NETWORK) else None
    return variables, network, resource.getrlimit(resource.RLIMIT_NOFILE)


class _ForkServer:
    def __init__(self) -> None:
        self.state = _inherited_state()
        self.requests, theirs = socket.socketpair()
        with theirs:
            command = [sys.executable, "-P", origin.__file__]
            self._process = subprocess.Popen(command, stdin=theirs, stdout=subprocess.DEVNULL)
        atexit.register(self._stop)

    def _stop(self) -> None:
        self.requests.close()
        self._process.kill()
        self._process.wait()


_fork_server = cache(_ForkServer)


def start_command(*words: str, stdin=None, stdout=None, stderr=None, text=False, env=None):
    """Starts `kvstore` with `words`. The other arguments and the result are those of `Popen`."""
    can_fork = _fork_server().state == _inherited_state()
    start = _ForkedCommand if can_fork else subprocess.Popen
    command = [sys.executable, "-P", "-m", "kvstore", *map(str, words)]
    return start(command, stdin=stdin, stdout=stdout, stderr=stderr, text=text, env=env)


class _ForkedCommand(subprocess.Popen):
    """Leaves the pipes and the signals to `Popen`, and gets the exit code from a supervisor."""

    def _execute_child(self, command, *options) -> None:
        pipes = options[9:15]  # both ends for each standard stream, or -1
        ends = pipes[0], pipes[3], pipes[5]
        streams = [number if end == -1 else end for number, end in enumerate(ends)]
        self._reading = threading.Lock()
        self._supervisor, theirs = socket.socketpair()
        with theirs:
            socket.send_fds(_fork_server().requests, [b"?"], [theirs.fileno(), *streams])
        variables = dict(options[5] or os.environ)
        request = [command[command.index("kvstore") + 1 :], variables, os.getcwd()]
        self._supervisor.sendall(json.dumps(request).encode() + b"\n")
        self.pid = self._read_number()
        self._close_pipe_fds(*pipes)

    def _read_number(self) -> int:
        with self._supervisor.makefile("rb", buffering=0) as lines:
            return int(lines.readline())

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
            self.returncode = self._read_number()
            self._supervisor.close()
