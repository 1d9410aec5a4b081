"""Removes what a chaos run has created, if the run cannot: after a kill, or a second Ctrl-C.

A run lists its `Leftovers` before it creates them, and hands the list to a watchdog. So any of them
may be missing or half made.
"""

import json
import os
import shutil
import signal
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final

from kvstore.errors import KVStoreError
from kvstore.local import LocalCluster, ProcessState
from kvstore.local.state import LOG_FILE
from kvstore.local.watchdog import Watchdog
from kvstore.proof.chaos.commands import run_command
from kvstore.proof.chaos.hosts.network import remove_network

LOGS_FOLDER: Final = "logs"
_RUN_VARIABLE: Final = "KVSTORE_CHAOS_RUN"
_REMOVE: Final = (
    f"import json, sys; from {__name__} import Leftovers;"
    " Leftovers(**json.loads(sys.argv[1])).remove()"
)
_TIMEOUT_S: Final = 60.0
_COMMAND_TIMEOUT_S: Final = 600.0
_POLL_S: Final = 0.05
_KEEP_GOING: Final = suppress(KVStoreError, OSError)


@dataclass(frozen=True, slots=True)
class Leftovers:
    """What a chaos run may leave behind, in the order of its removal."""

    run_id: str = field(default_factory=lambda: os.urandom(8).hex())
    """All processes of the run inherit this in their environment, and are killed."""
    own_cluster: str | None = None
    """The folder of a local cluster that the run has started. Its logs are kept."""
    commands: Sequence[Sequence[str]] = ()
    """Commands that remove mounts or containers. A loop device disappears with its mount."""
    network_pid: int | None = None
    """The pid in the names of the run's network namespaces."""
    folders: Sequence[str] = ()
    users_cluster: str | None = None
    """The folder of the user's local cluster. Its paused nodes are resumed, and none is killed."""

    def remove(self) -> None:
        """Removes as much as possible."""
        if self.users_cluster is not None:
            _resume_nodes(self.users_cluster)
            return
        _kill_processes(self.run_id)
        if self.own_cluster is not None:
            with _KEEP_GOING:  # for systems without /proc
                LocalCluster.attach(self.own_cluster).kill_all()
            _keep_logs(Path(self.own_cluster))
        for command in self.commands:
            with _KEEP_GOING:
                run_command(command, _COMMAND_TIMEOUT_S, display_name=command[0])
        if self.network_pid is not None:
            with _KEEP_GOING:
                remove_network(self.network_pid)
        for folder in self.folders:
            shutil.rmtree(folder, ignore_errors=True)


@contextmanager
def removed_on_failure(leftovers: Leftovers) -> Iterator[Watchdog]:
    """Removes `leftovers` if the block raises an exception, or this process ends inside it."""
    with Watchdog(_REMOVE, json.dumps(asdict(leftovers)), detached=True) as watchdog:
        os.environ[_RUN_VARIABLE] = leftovers.run_id
        try:
            yield watchdog
        except BaseException:
            leftovers.remove()
            raise
        finally:
            del os.environ[_RUN_VARIABLE]


def _kill_processes(run_id: str) -> None:
    """Kills a run's processes, including a `mount` in progress and a node not yet recorded."""
    deadline_s = time.monotonic() + _TIMEOUT_S
    while (pids := list(_processes_of(run_id))) and time.monotonic() < deadline_s:
        for pid in pids:
            with _KEEP_GOING:
                os.kill(pid, signal.SIGKILL)
        time.sleep(_POLL_S)


def _processes_of(run_id: str) -> Iterator[int]:
    variable = f"{_RUN_VARIABLE}={run_id}".encode()
    for process in Path("/proc").glob("[0-9]*"):
        with _KEEP_GOING:
            if variable in (process / "environ").read_bytes().split(b"\0"):
                yield int(process.name)


def _keep_logs(cluster: Path) -> None:
    for node in cluster.glob("n*"):
        with _KEEP_GOING:
            logs = cluster.with_name(LOGS_FOLDER)
            logs.mkdir(exist_ok=True)
            shutil.copyfile(node / LOG_FILE, logs / f"{node.name}.log")


def _resume_nodes(folder: str) -> None:
    with _KEEP_GOING:
        cluster = LocalCluster.attach(folder)
        for node in cluster.node_ids:
            if cluster.process_state(node) is ProcessState.PAUSED:
                cluster.resume(node)
