"""The process from which `warm_commands` forks commands. `forwarding` describes the requests.

It listens on the socket that its argument names, until its standard input ends.
"""

import gc
import importlib
import marshal
import os
import runpy
import select
import signal
import socket
import sys
import tempfile
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace

from kvstore.local import continuous_backup, gateways, launch, processes

# The package `tests` is not in this process's path.
forwarding = SimpleNamespace(**runpy.run_path(str(Path(__file__).with_name("forwarding.py"))))

_MODULES = (
    "kvstore.cli.run",
    "kvstore.cli.admin.cluster",
    "kvstore.cli.backups.backup",
    "kvstore.cli.keys.reads",
    "kvstore.cli.keys.writes",
    "kvstore.cli.process.http_process",
    "kvstore.cli.process.redis_process",
    "kvstore.client.sync.sync_client",
    "kvstore.datatools.archive.recorder",
    "kvstore.datatools.mirror.mirror",
    "kvstore.local.cluster",
    "kvstore.server.node.certificate_watch",
    "kvstore.server.node.process",
    "kvstore.server.node.settings.settings_sources",
    "kvstore.server.storage.engine.read_only",
)


def main(address: str) -> None:
    """Returns when standard input ends."""
    with socket.create_server(address, family=socket.AF_UNIX) as listener:
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)  # tells the parent that the socket exists
        preload_modules()
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # so that the supervisors need no reaping
        caller = fork_supervisors(listener)
    if caller is None:
        return
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    with caller:
        streams = socket.recv_fds(caller, 1, 3)[1]
        with caller.makefile("rb") as request:
            words, environment, folder, umask, is_detached = marshal.load(request)
        if command := os.fork():
            supervise(command, caller, streams, is_detached)
    if is_detached:
        os.setsid()
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    # `chaos` finds its processes by their variables, of which /proc shows only those of an exec.
    if words[:1] == ["local"]:
        warm = partial(spawn, address, forwarding.inherited_state(os.environ))
        launch.spawn = gateways.spawn = continuous_backup.spawn = warm
    os.environ.clear()
    os.environ.update(environment)
    time.tzset()
    tempfile.tempdir = None
    os.chdir(folder)
    os.umask(umask)
    forwarding.run_kvstore(words)


def spawn(
    address: str, state: object, argv: Sequence[str], environment: Mapping[str, str], log: Path
) -> processes.ProcessIdentity:
    """Does what `kvstore.local.processes.spawn` does, by a fork of the server at `address` if that
    has the right `state`."""
    program, words = argv[: len(forwarding.KVSTORE)], argv[len(forwarding.KVSTORE) :]
    if program != forwarding.KVSTORE or state != forwarding.inherited_state(environment):
        return processes.spawn(argv, environment, log)
    with open(os.devnull) as nothing, log.open("ab") as output:
        streams = nothing.fileno(), output.fileno(), output.fileno()
        supervisor = forwarding.request(address, words, environment, streams, is_detached=True)
    with closing(supervisor):  # which reaps the process only afterwards
        pid = forwarding.read_number(supervisor)
        return processes.ProcessIdentity(pid, processes._look_up(pid).started)


def preload_modules() -> None:
    gc.disable()
    for name in _MODULES:
        with suppress(ImportError):  # some environments lack the HTTP gateway's, or rocksdict
            importlib.import_module(name)
    gc.freeze()
    gc.enable()


def fork_supervisors(listener: socket.socket) -> socket.socket | None:
    """Forks for each request, and returns its connection in the child. Returns None at the end."""
    while sys.stdin not in select.select([listener, sys.stdin], [], [])[0]:
        caller, _address = listener.accept()
        if not os.fork():
            return caller
        caller.close()
    return None


def supervise(command: int, caller: socket.socket, streams: list[int], is_detached: bool) -> None:
    """Reports the process id and the exit code of the child `command`, and exits."""

    def kill_when_the_caller_leaves() -> None:
        with suppress(OSError):
            caller.recv(1)
            os.kill(command, signal.SIGKILL)

    try:
        for each in streams:
            os.close(each)
        caller.sendall(b"%d\n" % command)
        if is_detached:
            caller.recv(1)
        else:
            threading.Thread(target=kill_when_the_caller_leaves, daemon=True).start()
        code = os.waitstatus_to_exitcode(os.waitpid(command, 0)[1])
        caller.sendall(b"%d\n" % code)
    finally:
        os._exit(0)


if __name__ == "__main__":
    main(sys.argv[1])
