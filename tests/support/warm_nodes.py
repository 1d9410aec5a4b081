"""Starts nodes quickly, by forking them from a process that has already imported their modules.

Imports take most of the CPU time of a start, and tests start hundreds of nodes. From parsing its
command line onward, a forked node behaves like any other, with two differences: `ps` shows the
parent's command line, and the exit code is not available. Where that matters, use `cold_nodes`,
which starts nodes as users do.
"""

import os
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvstore.local import continuous_backup, gateways, launch, node_python
from kvstore.local.processes import ProcessIdentity, spawn
from tests.support import origin_of_nodes as origin
from tests.support import warm_commands


class _ForkServer:
    """Manages the fork server, which is started when the first node is spawned."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._process: subprocess.Popen[bytes] | None = None
        self._requests, self._server_socket = socket.socketpair()
        self._variables = _python_variables(os.environ)

    def spawn(
        self, argv: Sequence[str], environment: Mapping[str, str], log: Path
    ) -> ProcessIdentity:
        """Replaces `kvstore.local.processes.spawn`, and forks the node if it can."""
        kvstore = node_python.node_command()
        if argv[: len(kvstore)] != kvstore or _python_variables(environment) != self._variables:
            return spawn(argv, environment, log)
        words = argv[len(kvstore) :]
        with self._lock:
            if self._process is None:
                self._process = subprocess.Popen(
                    _command_of_origin(), stdin=self._server_socket, start_new_session=True
                )
                self._server_socket.close()
            origin.send(self._requests, [words, dict(environment), str(log)])
            return ProcessIdentity(*origin.receive(self._requests))

    def close(self) -> None:
        """Stops the fork server. The nodes keep running."""
        self._requests.close()
        self._server_socket.close()
        if self._process is not None:
            self._process.wait()


def _command_of_origin() -> list[str]:
    """Returns the command that starts the fork server on the Python of the nodes."""
    if node_python.has_engine():
        return [sys.executable, "-P", origin.__file__]
    program = f"{node_python._LOAD} runpy.run_path({origin.__file__!r}, run_name='__main__')"
    return node_python._command(node_python.prepare_nodes(), program)


def _python_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables that Python reads only at startup."""
    return {name: value for name, value in environment.items() if name.startswith("PYTHON")}


@contextmanager
def warm_nodes() -> Iterator[None]:
    """Within the block, local clusters of this process fork their nodes and services."""
    source = _ForkServer()
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(launch, "spawn", source.spawn)
            patch.setattr(gateways, "spawn", warm_commands.spawn)
            patch.setattr(continuous_backup, "spawn", warm_commands.spawn)
            yield
    finally:
        source.close()


@contextmanager
def cold_nodes() -> Iterator[None]:
    """Within the block, local clusters start each node in a new interpreter."""
    with pytest.MonkeyPatch.context() as patch:
        for module in (launch, gateways, continuous_backup):
            patch.setattr(module, "spawn", spawn)
        yield
