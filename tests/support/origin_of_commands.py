"""The process from which `warm_commands` forks commands. It reads requests from standard input.

A request is one byte with four descriptors: a connection, and the command's standard streams. The
caller sends the words, variables and folder of the command over that connection, and gets the
process id and later the exit code, each on a line.
"""

from __future__ import annotations

import gc
import importlib
import json
import os
import runpy
import signal
import socket
import sys
from contextlib import suppress

_MODULES = (
    "kvstore.cli.run",
    "kvstore.cli.backups.backup",
    "kvstore.cli.process.http_process",
    "kvstore.cli.process.redis_process",
    "kvstore.client.sync.sync_client",
    "kvstore.datatools.archive.recorder",
    "kvstore.datatools.mirror.mirror",
)


def main() -> None:
    """Returns when the socket closes, or in a command when it ends."""
    preload_modules()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # so that the supervisors need no reaping
    with socket.socket(fileno=os.dup(0)) as requests:
        descriptors = fork_supervisors(requests)
    if not descriptors:
        return
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    connection, *streams = descriptors
    with socket.socket(fileno=connection) as caller:
        with caller.makefile("rb") as lines:
            words, environment, folder = json.loads(lines.readline())
        if command := os.fork():
            supervise(command, caller, streams)
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(folder)
    sys.argv[1:] = words
    runpy.run_module("kvstore", run_name="__main__", alter_sys=True)


def preload_modules() -> None:
    for name in _MODULES:
        with suppress(ImportError):  # the environment of `make test` lacks the HTTP gateway's
            importlib.import_module(name)
    gc.collect()
    gc.freeze()


def fork_supervisors(requests: socket.socket) -> list[int]:
    """Forks for each request, and returns its descriptors in the child. Returns none at the end."""
    while descriptors := socket.recv_fds(requests, 1, 4)[1]:
        if not os.fork():
            break
        for each in descriptors:
            os.close(each)
    return descriptors


def supervise(command: int, caller: socket.socket, streams: list[int]) -> None:
    """Reports the process id and the exit code of the child `command`, and exits."""
    try:
        for each in streams:
            os.close(each)
        caller.sendall(b"%d\n" % command)
        code = os.waitstatus_to_exitcode(os.waitpid(command, 0)[1])
        caller.sendall(b"%d\n" % code)
    finally:
        os._exit(0)


if __name__ == "__main__":
    main()
