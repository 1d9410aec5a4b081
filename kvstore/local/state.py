"""The file DIR/cluster.json of a local cluster: its configuration and its node processes.

```
DIR/cluster.json     this file
DIR/cluster.lock     held while the file or the set of processes changes
DIR/n1/node.log      the node's output
DIR/n1/data/         the node's own data directory
DIR/redis.gateway/   the process and the output of a Redis gateway, if one was started
DIR/http.gateway/    the same for an HTTP gateway
DIR/continuous.backup/   the same for a continuous backup, and its files in archive/
```
"""

import json
import os
import re
import shlex
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from stat import S_ISREG
from typing import Any, Final

from kvstore.durable import atomic_write
from kvstore.errors import ConfigurationError
from kvstore.local.compose import OTHER_COMMANDS
from kvstore.local.processes import ProcessIdentity, ProcessState, state_of
from kvstore.parsing.values import split_list
from kvstore.small_files import file_mode
from kvstore.system.machine import home_folder

_FORMAT: Final = 1
STATE_FILE: Final = "cluster.json"
LOCK_FILE: Final = "cluster.lock"
LOG_FILE: Final = "node.log"
DATA_FOLDER: Final = "data"
BACKUP_FOLDER: Final = "continuous.backup"


@dataclass(frozen=True, slots=True)
class LocalClusterConfig:
    """The configuration that a local cluster is created and restarted with."""

    partitions: int
    replicas: int
    settings: dict[str, str] = field(default_factory=dict)
    """Extra settings for all nodes, such as {"heartbeat_ms": "200"}."""


@dataclass(frozen=True, slots=True)
class Place:
    """How to run a node in a different network than this process, such as a network namespace."""

    host: str
    """The host on which the node listens, and at which this process reaches it. Unless the cluster
    is secure, whoever reaches that host may read and write."""
    command: tuple[str, ...]
    """A wrapper program and its arguments. It must exec the node's command line."""


@dataclass(slots=True)
class LocalNode:
    """The stored record of one node of a local cluster. Its latest `process` may have exited."""

    node_id: str
    address: str
    process: ProcessIdentity | None = None
    settings: dict[str, str] = field(default_factory=dict)
    """The settings for this node only."""
    command: list[str] = field(default_factory=list)
    """The wrapper from `Place.command`. Empty if the node is started directly."""
    has_joined: bool = False
    """True if the node joined a running cluster; False if it is an initial node."""

    @property
    def state(self) -> ProcessState:
        """The state of the node's process."""
        return ProcessState.DOWN if self.process is None else state_of(self.process)


@dataclass(slots=True)
class LocalClusterState:
    """The configuration and nodes of a local cluster, as stored in its file cluster.json."""

    shape: LocalClusterConfig
    nodes: dict[str, LocalNode]
    removed: dict[str, str] = field(default_factory=dict)
    """The last addresses of removed initial nodes, by name. The remaining initial nodes still list
    them in --initial-nodes.
    """
    proxy_settings: dict[str, dict[str, str]] = field(default_factory=dict)
    """By node, the settings that put it behind the fault proxy. Empty without `network_faults`."""


def default_folder() -> Path:
    """Returns the default cluster directory, under the user's XDG state directory.

    Raises ConfigurationError for a user without a home directory.
    """
    state_home = os.environ.get("XDG_STATE_HOME", "")
    base = Path(state_home) if state_home.startswith("/") else home_folder() / ".local" / "state"
    return base / "kvstore" / "local"


def local_command(words: str, folder: Path) -> str:
    """Returns the command `kvstore local WORDS` for the cluster in `folder`, for a message."""
    with suppress(ConfigurationError):
        if folder == default_folder():
            return f"kvstore local {words}"
    return f"kvstore local {words} --data-dir {shlex.quote(str(folder))}"


def archive_of(folder: Path) -> Path:
    """Returns the directory of the continuous backup of the local cluster in `folder`."""
    return folder / BACKUP_FOLDER / "archive"


def has_cluster(folder: Path) -> bool:
    """Returns whether `folder` contains a local cluster. Raises OSError if that is unknown."""
    return S_ISREG(file_mode(folder / STATE_FILE))


def leads_to(folder: Path, endpoints: str) -> bool:
    """Returns whether one of `endpoints` is a node of the local cluster in `folder`."""
    # Local nodes listen only on 127.0.0.1, so other loopback addresses, such as ::1, miss them.
    named = split_list(re.sub(r"\b(localhost|0\.0\.0\.0):", "127.0.0.1:", endpoints))
    return has_cluster(folder) and any(
        node.address in named for node in read_state(folder).nodes.values()
    )


def read_state(folder: Path) -> LocalClusterState:
    """Reads cluster.json in `folder`. Raises ConfigurationError if it is missing or unreadable."""
    path = folder / STATE_FILE
    try:
        found = json.loads(path.read_text())
        if found["format"] != _FORMAT:
            raise ConfigurationError(
                f"{path} has format {found['format']}; this version of kvstore reads {_FORMAT}"
            )
        nodes = dict(map(_parse_node, found["nodes"]))
        return LocalClusterState(
            LocalClusterConfig(**found["shape"]),
            nodes,
            found.get("removed", {}),
            found.get("proxy_settings", {}),
        )
    except FileNotFoundError:
        raise ConfigurationError(
            f"there is no local cluster in {folder}: make one with `{local_command('up', folder)}`."
            f" {OTHER_COMMANDS}"
        ) from None
    except OSError as problem:
        raise ConfigurationError(f"{path}: {problem.strerror}") from problem
    except (KeyError, TypeError, ValueError) as problem:
        raise ConfigurationError(f"{path} is damaged: {problem}") from problem


def write_state(folder: Path, state: LocalClusterState) -> None:
    """Durably writes `state` to cluster.json in `folder`. The caller holds the lock."""
    found = {
        "format": _FORMAT,
        "shape": asdict(state.shape),
        "nodes": [asdict(node) for node in state.nodes.values()],
        "removed": state.removed,
        "proxy_settings": state.proxy_settings,
    }
    with atomic_write(folder / STATE_FILE, is_locked=True) as file:
        file.write(json.dumps(found, indent=2).encode() + b"\n")


@contextmanager
def locked(folder: Path) -> Iterator[None]:
    """Locks the cluster in `folder` against changes by other commands, for the block."""
    import fcntl  # noqa: PLC0415 - missing on Windows, which still needs `default_folder`

    with (folder / LOCK_FILE).open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def _parse_node(found: dict[str, Any]) -> tuple[str, LocalNode]:
    process = found["process"]
    node = LocalNode(**{**found, "process": process and ProcessIdentity(**process)})
    return node.node_id, node
