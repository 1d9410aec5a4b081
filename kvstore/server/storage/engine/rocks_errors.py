"""Classifies RocksDB's errors by their text, which includes the operating system's message."""

import contextlib
import errno
import os
from collections.abc import Callable, Iterator
from typing import Final

import structlog

from kvstore.errors import (
    CannotStartYet,
    ConfigurationError,
    CorruptionError,
    KVStoreError,
    ResourceExhausted,
)
from kvstore.server.storage.engine.engine import TornManifest, WriteStall
from kvstore.server.storage.engine.rocks_manifest import find_torn_tail
from kvstore.system.file_errors import (
    NOT_PERMITTED,
    Shortage,
    advice_for,
    errno_in,
    retryable_error,
)
from kvstore.system.real import SystemFileSystem

LIBRARY_CONFIG: Final = "rocksdict-config.json"
"""The file that rocksdict rewrites whenever it opens an engine, even read-only."""
_RECOVERS_FROM: Final = frozenset({0, errno.ENOSPC})
"""The error numbers that RocksDB recovers from automatically. 0 stands for a write stall."""
_REFUSALS_PER_CHECK: Final = 100
"""Refused writes between checks for free space. A refused write is retried every tick, so the check
runs every few seconds."""

_log = structlog.get_logger("kvstore.node")


class EngineRecovery:
    """Decides when to reopen an engine that refuses writes: once reopening would help."""

    def __init__(self, path: str, table_bytes: int, write_table: Callable[[str], None]) -> None:
        """Creates a detector for the engine at `path`.

        To test whether the disk has space again, the detector allocates a file of `table_bytes`
        bytes, and then calls `write_table` to write a small table file.
        """
        self._path = path
        self._table_bytes = table_bytes
        self._write_table = write_table
        self._refusals = 0

    def should_reopen(self, message: str) -> bool:
        """Counts a write that was refused with `message`; returns whether to reopen now."""
        if errno_in(message) in _RECOVERS_FROM:
            return False
        self._refusals += 1
        if self._refusals == 1:
            _log.warning("the engine refuses writes until it is reopened", reason=message)
        return self._refusals % _REFUSALS_PER_CHECK == 0 and self._has_space()

    def _has_space(self) -> bool:
        files, path = SystemFileSystem(), f"{self._path}-room.sst"
        try:
            with (
                _remove_on_exit(files, path),
                contextlib.closing(files.open(path, create=True)) as file,
            ):
                file.allocate(self._table_bytes)
            with _remove_on_exit(files, path):
                self._write_table(path)
        except Exception:
            return False
        return True


@contextlib.contextmanager
def _remove_on_exit(files: SystemFileSystem, path: str) -> Iterator[None]:
    """Removes the temporary file at `path` on exit."""
    try:
        yield
    finally:
        if files.exists(path):
            files.remove(path)


def operating_error(path: str, message: str) -> KVStoreError | OSError:
    """Returns the exception to raise for an error of the open engine in `path`."""
    if "Space limit reached" in message:
        return ResourceExhausted(f"the disk under {path} is full: {message}")
    if "Write stall" in message:
        return WriteStall(f"the engine in {path} cannot keep up: {message}")
    if "No such file" in message and (
        "for appending" in message or not SystemFileSystem().exists(f"{path}/CURRENT")
    ):
        return Shortage(f"{path} was deleted or moved")  # open files may be the last copy
    if "Corruption" in message and errno_in(message) not in NOT_PERMITTED:
        return CorruptionError(f"the engine in {path} is damaged: {message}")
    problem = OSError(errno_in(message) or errno.EIO, message)
    refused = retryable_error(problem, f"the engine in {path}")
    detail = f"the engine failed: {message}{advice_for(problem)}"
    return refused or OSError(problem.errno, detail, path)


def opening_error(path: str, problem: Exception) -> KVStoreError:
    """Returns the exception to raise if the engine in `path` cannot be opened."""
    message = str(problem)
    lower = message.lower()
    if "lock hold by current process" in lower or "while lock file" in lower:
        return ConfigurationError(
            f"{path} is in use by another process: stop it, or choose another data directory"
        )
    # RocksDB reports a file that it cannot open as corruption, or as an invalid argument.
    cause = OSError(errno_in(message), message)
    failure = f"the engine in {path} cannot be opened: {message}"
    if cause.errno in NOT_PERMITTED:
        return ConfigurationError(
            f"the engine in {path} cannot be opened: {_denied_file(message)}{advice_for(cause)}"
        )
    if retryable_error(cause, path):
        return CannotStartYet(f"{failure}; check the free space, inodes and file descriptors")
    if "newer version" in lower or "invalid argument" in lower or "not supported" in lower:
        return ConfigurationError(
            f"{path} was written by another version, which this one cannot read: {message}"
        )
    if "corruption" in lower or "no such file" in lower:  # a file in the manifest
        kind = CorruptionError if find_torn_tail(path) is None else TornManifest
        return kind(
            f"the engine in {path} is damaged; this node's data must be rebuilt from its peers: "
            f"{message}"
        )
    return ConfigurationError(f"{failure}; check the disk, and that this user owns all files")


def _denied_file(message: str) -> str:
    """Returns the part of RocksDB's `message` that names a file and says why it is inaccessible."""
    reason = os.strerror(errno_in(message))
    before, _, after = message.partition(reason)
    name = before.removesuffix(": ").rpartition(": ")[2] if before.endswith(": ") else ""
    return f"{name}: {reason}" if name else reason + after


def check_access(path: str) -> None:
    """Raises PermissionError if this user cannot use a file of the engine in `path`.

    RocksDB opens most table files only when it needs them, and rocksdict's error names no file.
    """
    for name in os.listdir(path):
        if name.endswith(".sst") or name == LIBRARY_CONFIG:
            flags = os.O_RDWR if name == LIBRARY_CONFIG else os.O_RDONLY
            with contextlib.suppress(FileNotFoundError):  # RocksDB knows whether that matters
                os.close(os.open(os.path.join(path, name), flags))
