"""The process from which `warm_nodes` forks nodes. It reads requests from standard input."""

import gc
import json
import os
import runpy
import signal
import socket
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

# The package `tests` is not in this process's path.
run_kvstore = runpy.run_path(str(Path(__file__).with_name("forwarding.py")))["run_kvstore"]


def send(connection: socket.socket, message: object) -> None:
    """Sends a line of JSON."""
    connection.sendall(json.dumps(message).encode() + b"\n")


def receive(connection: socket.socket) -> Any:
    """Returns the only message in flight, or None if the other end has closed."""
    with connection.makefile("rb") as lines:
        return json.loads(lines.readline() or "null")


def main() -> None:
    """Forks a node for each request. Returns when the socket closes."""
    preload_modules()
    requests = socket.socket(fileno=os.dup(0))
    signal.signal(signal.SIGCHLD, reap_children)
    while request := receive(requests):
        if os.fork():
            continue
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        with requests:
            words, environment, log = request
            set_up_node_process(environment, log)
            send(requests, identity())
        run_kvstore(words)


def reap_children(*_signal: object) -> None:
    """Reaps the nodes that have exited."""
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def preload_modules() -> None:
    """Imports the same modules as `kvstore serve`, which excludes `rich`."""
    gc.disable()
    sys.modules["rich"] = None  # type: ignore[assignment]
    import uvloop  # noqa: F401

    import kvstore.cli.process.serve
    import kvstore.cli.run
    import kvstore.server.node.process
    import kvstore.server.node.settings.settings_sources
    import kvstore.server.storage.engine.read_only  # noqa: F401

    del sys.modules["rich"]
    gc.freeze()
    gc.enable()


def set_up_node_process(environment: Mapping[str, str], log: str) -> None:
    """Gives this process the session, environment and standard streams of a local node."""
    os.setsid()
    os.environ.clear()
    os.environ.update(environment)
    for path, flags, numbers in (
        (os.devnull, os.O_RDONLY, (0,)),
        (log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, (1, 2)),
    ):
        opened = os.open(path, flags, 0o644)
        for number in numbers:
            os.dup2(opened, number)
        os.close(opened)


def identity() -> tuple[int, str]:
    """Returns the fields of this process's `ProcessIdentity`."""
    from kvstore.local.processes import _look_up

    row = _look_up(os.getpid())
    assert row is not None
    return os.getpid(), row.started


if __name__ == "__main__":
    main()
