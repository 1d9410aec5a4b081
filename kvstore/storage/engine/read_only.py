"""Reads the data of a node that does not run, and leaves no trace on the disk."""

from __future__ import annotations

import errno
import fcntl
import os
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from tempfile import TemporaryDirectory
from typing import Final, NoReturn

from kvstore.errors import KVStoreError
from kvstore.storage.engine.engine import Engine
from kvstore.storage.engine.rocks_engine import RocksEngine
from kvstore.system.environment import File
from kvstore.system.real import SystemFile, SystemFileSystem

_LIBRARY_CONFIG: Final = "rocksdict-config.json"
"""The library rewrites this file whenever it opens an engine, even to read."""


@contextmanager
def open_read_only(path: str) -> Iterator[Engine]:
    """The engine in the folder `path`, as of its last flush; it can only be read.

    It is opened through links in a temporary folder, which takes whatever the library writes.
    Raises what RocksEngine raises, and OSError.
    """
    with TemporaryDirectory(prefix="kvstore-") as scratch:
        for name in os.listdir(path):
            source = os.path.join(os.path.abspath(path), name)
            target = os.path.join(scratch, name)
            if name == _LIBRARY_CONFIG:
                shutil.copyfile(source, target)
            else:
                os.symlink(source, target)
        try:
            with closing(RocksEngine(scratch, read_only=True)) as engine:
                yield engine
        except KVStoreError as problem:
            raise type(problem)(str(problem).replace(scratch, path)) from problem


class ReadOnlyFileSystem(SystemFileSystem):
    """The machine's file system, where every change fails with EROFS."""

    __slots__ = ()

    def open(self, path: str, *, create: bool = False) -> File:
        """See FileSystem."""
        if create:
            _refuse(path)
        return SystemFile(os.open(path, os.O_RDONLY | os.O_CLOEXEC))

    def remove(self, path: str) -> NoReturn:
        """Raises OSError, as does every other change."""
        _refuse(path)

    def make_folder(self, path: str) -> NoReturn:
        """See `remove`."""
        _refuse(path)

    def remove_folder(self, path: str) -> NoReturn:
        """See `remove`."""
        _refuse(path)

    def sync_folder(self, path: str) -> NoReturn:
        """See `remove`."""
        _refuse(path)

    def rename(self, source: str, target: str) -> NoReturn:
        """Raises OSError."""
        _refuse(source)

    def lock(self, path: str, holder: bytes) -> NoReturn:
        """Raises OSError: a lock file says who holds it."""
        _refuse(path)

    def is_locked(self, path: str) -> bool:
        """Whether somebody holds the lock at `path` now; holds it itself only to find out."""
        try:
            descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            return False
        try:
            fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        finally:
            os.close(descriptor)
        return False


def _refuse(path: str) -> NoReturn:
    raise OSError(errno.EROFS, os.strerror(errno.EROFS), path)
