"""The Redis gateway of a local cluster. The caller holds the cluster's lock."""

from __future__ import annotations

import json
import os
import signal
import socket
import sys
import time
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Final, NamedTuple

from kvstore.durable import make_directory, write_durably
from kvstore.errors import ConfigurationError, Unavailable
from kvstore.local.plan import HOST, free_ports, is_port_free
from kvstore.local.processes import (
    ProcessIdentity,
    ProcessState,
    send_signal,
    spawn,
    state_of,
    wait_until,
)

GATEWAY_FOLDER: Final = "redis.gateway"
_PREFIX_DEFAULT: Final = "redis/"
_RECORD_FILE: Final = "process.json"
_LOG_FILE: Final = "gateway.log"
_STOP_TIMEOUT_S: Final = 20.0
_POLL_S: Final = 0.05


class GatewayStatus(NamedTuple):
    """The state of a gateway's process, and whether it replies."""

    state: ProcessState
    serving: bool
    address: str
    pid: int | None


def start_gateway(
    cluster_folder: Path, flags: list[str], port: int | None, prefix: str | None, timeout_s: float
) -> str:
    """Starts the Redis gateway unless it is running, waits until it replies, and returns its URL.

    `flags` go to `kvstore redis`, and `port` defaults to a free port. `prefix` defaults to that of
    the last start. Raises ConfigurationError if the port is in use or the gateway runs with another
    prefix, and Unavailable if the gateway does not start within `timeout_s`.
    """
    folder = cluster_folder / GATEWAY_FOLDER
    running = _running_gateway(folder)
    last_prefix = _last_prefix(folder)
    prefix = last_prefix if prefix is None else prefix
    if running is not None and prefix != last_prefix:
        raise ConfigurationError(
            f"the Redis gateway already runs with the prefix {last_prefix}: run kvstore local down"
            " first"
        )
    if running is None:
        port = port or free_ports(HOST, 1)[0]
        if not is_port_free(HOST, port):
            raise ConfigurationError(
                f"port {port}, where the Redis gateway would listen, is in use: stop what uses "
                "it, or choose another --redis-port"
            )
        running = _launch(folder, [*flags, f"--prefix={prefix}"], port, prefix), port
    process, port = running
    deadline_s = time.monotonic() + timeout_s
    while not _responds_to_ping(port):
        if state_of(process) is ProcessState.DOWN or time.monotonic() > deadline_s:
            stop_gateway(cluster_folder, signal.SIGKILL)
            raise Unavailable(f"the Redis gateway did not start: see {folder / _LOG_FILE}")
        time.sleep(_POLL_S)
    return f"redis://{HOST}:{port}"


def stop_gateway(cluster_folder: Path, signum: signal.Signals) -> None:
    """Signals the Redis gateway if it is running, and waits for its exit; kills it on timeout."""
    if (running := _running_gateway(cluster_folder / GATEWAY_FOLDER)) is not None:
        stop_process(running[0], signum)


def stop_process(process: ProcessIdentity, signum: signal.Signals) -> None:
    """Signals `process` if it is running, and waits for its exit; kills it on timeout."""
    for number in (signum, signal.SIGKILL):
        send_signal(process, number)
        if wait_until(process, ProcessState.DOWN, _STOP_TIMEOUT_S):
            return


def gateway_status(cluster_folder: Path) -> GatewayStatus | None:
    """Returns the status of the cluster's gateway, or None if it never had one. Needs no lock."""
    recorded = _read_record(cluster_folder / GATEWAY_FOLDER)
    if recorded is None:
        return None
    process, port = recorded
    state = state_of(process)
    serving = state is ProcessState.RUNNING and _responds_to_ping(port)
    pid = None if state is ProcessState.DOWN else process.pid
    return GatewayStatus(state, serving, f"{HOST}:{port}", pid)


def _launch(folder: Path, flags: list[str], port: int, prefix: str) -> ProcessIdentity:
    command = [sys.executable, "-P", "-m", "kvstore", "redis", f"--listen={HOST}:{port}", *flags]
    # With the user's certificate, the gateway would give everyone that user's rights.
    environment = {k: v for k, v in os.environ.items() if not k.startswith("KVSTORE_TLS_")}
    make_directory(folder)
    process = spawn(command, environment, folder / _LOG_FILE)
    record = {"port": port, "prefix": prefix, "process": asdict(process)}
    write_durably(folder / _RECORD_FILE, json.dumps(record).encode(), is_locked=True)
    return process


def _last_prefix(folder: Path) -> str:
    """Returns the prefix of the gateway's last start, so that a restart serves the same keys."""
    with suppress(FileNotFoundError, ValueError, KeyError):
        return str(json.loads((folder / _RECORD_FILE).read_text())["prefix"])
    return _PREFIX_DEFAULT


def _running_gateway(folder: Path) -> tuple[ProcessIdentity, int] | None:
    """Returns the gateway's process and port, or None if it is not running."""
    recorded = _read_record(folder)
    return None if recorded is None or state_of(recorded[0]) is ProcessState.DOWN else recorded


def _read_record(folder: Path) -> tuple[ProcessIdentity, int] | None:
    try:
        record = json.loads((folder / _RECORD_FILE).read_text())
    except (FileNotFoundError, ValueError):
        return None
    return ProcessIdentity(**record["process"]), record["port"]


def _responds_to_ping(port: int) -> bool:
    with suppress(OSError), socket.create_connection((HOST, port), timeout=1) as connection:
        connection.sendall(b"PING\r\n")
        return bool(connection.recv(1024))
    return False
