"""Starts the servers that are compared: gateways, one Redis, and Valkey with two replicas."""

import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports

_READY_S: Final = 60.0


@contextmanager
def gateways(
    endpoints: str, count: int, *flags: str, python: str = sys.executable
) -> Iterator[list[str]]:
    """Yields the addresses of `count` gateways of the kvstore that `python` has installed."""
    ports = free_ports(HOST, count)
    command = [python, "-P", "-m", "kvstore", "redis", f"--endpoints={endpoints}", *flags]
    with _running([[*command, f"--listen={HOST}:{port}"] for port in ports]):
        for port in ports:
            _wait_for(port, b"role:master")
        yield [f"{HOST}:{port}" for port in ports]


@contextmanager
def durable_redis(folder: Path, program: str = "redis-server") -> Iterator[str]:
    """Starts one Redis or Valkey that syncs every write, and yields its address."""
    (port,) = free_ports(HOST, 1)
    command = [program, "--bind", HOST, "--port", str(port), "--save", ""]
    command += ["--dir", str(folder), "--appendonly", "yes", "--appendfsync", "always"]
    with _running([command]):
        _wait_for(port, b"role:master")
        yield f"{HOST}:{port}"


@contextmanager
def valkey(folder: Path) -> Iterator[tuple[str, list[int]]]:
    """Starts a primary and two replicas that sync every write. Yields the primary's address and
    the ids of all three processes."""
    ports, commands = free_ports(HOST, 3), []
    for port in ports:
        (folder / str(port)).mkdir(parents=True)
        command = ["valkey-server", "--bind", HOST, "--port", str(port), "--save", ""]
        command += ["--dir", str(folder / str(port)), "--repl-diskless-sync-delay", "0"]
        command += ["--appendonly", "yes", "--appendfsync", "always"]
        commands.append(command + ["--replicaof", HOST, str(ports[0])] * (port != ports[0]))
    with _running(commands) as pids:
        for port in ports[1:]:
            _wait_for(port, b"master_link_status:up")
        yield f"{HOST}:{ports[0]}", pids


@contextmanager
def _running(commands: Sequence[Sequence[str]]) -> Iterator[list[int]]:
    pids = []
    with ExitStack() as stack:
        for command in commands:
            process = subprocess.Popen(command, stdout=subprocess.DEVNULL)
            stack.enter_context(process)
            stack.callback(process.terminate)
            pids.append(process.pid)
        yield pids


def _wait_for(port: int, state: bytes) -> None:
    deadline_s = time.monotonic() + _READY_S
    while time.monotonic() < deadline_s:
        with suppress(OSError), socket.create_connection((HOST, port), timeout=1) as connection:
            connection.sendall(b"INFO replication\r\n")
            if state in connection.recv(1 << 16):
                return
        time.sleep(0.1)
    raise TimeoutError(f"the server on port {port} is not ready")
