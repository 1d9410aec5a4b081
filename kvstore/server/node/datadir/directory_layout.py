"""The files in a data directory, and whether a node may open it.

```
LOCK        held by the process that uses the directory; holds its process id
IDENTITY    JSON: node, cluster, replica id and incarnation      (identity.py)
DAMAGED     JSON: why the data must not be used                  (damage_mark.py)
RECOVERY    JSON: the node is frozen for a recovery              (recovery_mark.py)
log/        the commit log
engine/     the engine's files
set-aside/  log/ and engine/ of the previous incarnation; data that a recovery removed or replaced
```

A node begins a new *incarnation*, with a new random id, whenever it starts without data.
"""

import posixpath
from dataclasses import dataclass
from typing import Final

from kvstore.cluster.ids import NodeId
from kvstore.durable import TEMP_SUFFIX
from kvstore.errors import CannotStartYet, ConfigurationError
from kvstore.server.node.datadir.ballast import BALLAST_NAME
from kvstore.server.node.datadir.checksummed_file import DamagedFile, read_file
from kvstore.server.node.datadir.damage_mark import DAMAGED_NAME
from kvstore.server.node.datadir.identity import (
    IDENTITY_NAME,
    Identity,
    NewerFormat,
    decode_identity,
    newer_format_error,
)
from kvstore.server.node.datadir.recovery_mark import RECOVERY_NAME
from kvstore.system.environment import FileLock, FileSystem
from kvstore.system.file_errors import FileErrorKind, advice_for, classify_error

LOCK_NAME: Final = "LOCK"
LOG_FOLDER: Final = "log"
ENGINE_FOLDER: Final = "engine"
SET_ASIDE_FOLDER: Final = "set-aside"

_LOCK_BYTES_MAX: Final = 64
_ALLOWED_IN_NEW_DIRECTORY: Final = frozenset(
    {LOCK_NAME, IDENTITY_NAME + TEMP_SUFFIX, "lost+found", ".DS_Store"}
)
"""Files allowed in a new directory: leftovers of an interrupted first start, and the entries that a
fresh file system or the macOS Finder creates.
"""
_KNOWN_NAMES: Final = _ALLOWED_IN_NEW_DIRECTORY | {
    IDENTITY_NAME,
    DAMAGED_NAME,
    DAMAGED_NAME + TEMP_SUFFIX,
    RECOVERY_NAME,
    RECOVERY_NAME + TEMP_SUFFIX,
    LOG_FOLDER,
    ENGINE_FOLDER,
    SET_ASIDE_FOLDER,
    BALLAST_NAME,
}
"""Every name that a data directory may contain."""
_DATA_NAMES: Final = frozenset({LOG_FOLDER, ENGINE_FOLDER, DAMAGED_NAME})
"""The entries that are created only after the identity file."""


@dataclass(frozen=True, slots=True)
class LostIdentity:
    """The directory has data, but its identity file is missing or damaged."""

    reason: str


def lock_holder(files: FileSystem, path: str) -> str:
    """Returns the process id in the lock file of the directory at `path`, for messages."""
    holder = read_file(files, posixpath.join(path, LOCK_NAME), _LOCK_BYTES_MAX)
    return holder.decode("ascii", "replace").strip() or "(unknown)"


def read_and_check_identity(
    files: FileSystem, path: str, node_id: NodeId
) -> Identity | LostIdentity | None:
    """Reads the IDENTITY file at `path`, and checks that node `node_id` may use the directory.

    Returns None if the directory is new, and LostIdentity if it has data but no readable identity.
    Changes nothing. Raises ConfigurationError if the node may not use the directory, or OSError if
    it cannot be read.
    """
    if not files.exists(path):
        return None
    names = files.names_in(path)
    has_node_data = not _DATA_NAMES.isdisjoint(names) and _KNOWN_NAMES.issuperset(names)
    if IDENTITY_NAME not in names:
        if has_node_data:
            return LostIdentity(f"{posixpath.join(path, IDENTITY_NAME)} is gone")
        foreign = sorted(set(names) - _ALLOWED_IN_NEW_DIRECTORY)
        if foreign:
            raise ConfigurationError(
                f"{path} is not a kvstore data directory and not empty (it has"
                f" {foreign[0]!r}): name an empty or a new directory"
            )
        return None
    file_path = posixpath.join(path, IDENTITY_NAME)
    try:
        identity = decode_identity(read_file(files, file_path))
    except DamagedFile as problem:
        if has_node_data:
            return LostIdentity(f"{file_path} is damaged: {problem}")
        raise ConfigurationError(
            f"{file_path} is damaged ({problem}): restore it from a backup, or start this node"
            f" with an empty data directory"
        ) from problem
    except NewerFormat as newer:
        raise newer_format_error(path, newer) from newer
    if identity.node_id != node_id:
        raise ConfigurationError(
            f"the data directory {path} belongs to node {identity.node_id!r}, not to node"
            f" {node_id!r}: give each node a directory of its own"
        )
    return identity


def lock_directory(files: FileSystem, path: str, process_id: int) -> FileLock:
    """Locks the directory. Raises ConfigurationError if another process holds the lock."""
    lock_path = posixpath.join(path, LOCK_NAME)
    try:
        return files.lock(lock_path, f"{process_id}\n".encode())
    except BlockingIOError as problem:
        raise CannotStartYet(
            f"the data directory {path} is in use by process {lock_holder(files, path)}: stop that"
            " process first, or name another directory"
        ) from problem


def unusable_directory_error(path: str, problem: OSError) -> ConfigurationError:
    """Returns the error, with advice, for a directory that cannot be read or written."""
    reason = problem.strerror or str(problem)
    failed_path = problem.filename or path
    message = f"the data directory {path} cannot be used ({failed_path}: {reason})"
    kind = classify_error(problem)
    if kind is FileErrorKind.SPACE:
        return CannotStartYet(f"{message}: free some space or inodes on its disk and start again")
    if kind is not FileErrorKind.DAMAGE:
        return CannotStartYet(f"{message}{advice_for(problem)}")
    if isinstance(problem, PermissionError):
        return ConfigurationError(f"{message}{advice_for(problem)}")
    return ConfigurationError(
        f"{message}: make it a directory that this user may read and write, on a disk that works"
    )
