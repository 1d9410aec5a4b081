"""Reads the data of a stopped node without changing anything on its disk."""

import errno
import fcntl
import os
import shutil
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NoReturn

from kvstore.errors import KVStoreError
from kvstore.server.storage.engine.engine import Engine, TornManifest
from kvstore.server.storage.engine.rocks_engine import RocksEngine
from kvstore.server.storage.engine.rocks_errors import LIBRARY_CONFIG
from kvstore.server.storage.engine.rocks_manifest import find_torn_tail
from kvstore.system.environment import File
from kvstore.system.real import SystemFile, SystemFileSystem


@contextmanager
def open_read_only(path: str) -> Iterator[Engine]:
    """Opens the engine in the directory `path` read-only, as of its last complete flush.

    The engine is opened through symbolic links in a temporary directory, which receives whatever
    the library writes. Raises the errors of RocksEngine, and OSError.
    """
    torn = find_torn_tail(path)
    with TemporaryDirectory(prefix="kvstore-") as scratch:
        for name in os.listdir(path):
            source = os.path.join(os.path.abspath(path), name)
            target = os.path.join(scratch, name)
            if name == LIBRARY_CONFIG:
                shutil.copyfile(source, target)
            elif torn is not None and name == torn.path.name:
                Path(target).write_bytes(torn.intact)
            else:
                os.symlink(source, target)
        try:
            with closing(RocksEngine(scratch, read_only=True)) as engine:
                yield engine
        except KVStoreError as problem:
            raise type(problem)(str(problem).replace(scratch, path)) from problem


def read_own_engine(path: str) -> AbstractContextManager[Engine | None]:
    """Opens a starting node's engine read-only. Gives None if there is no engine in `path`.

    Needs no temporary directory, unless the MANIFEST is torn. Raises the errors of RocksEngine.
    """
    if not SystemFileSystem().exists(os.path.join(path, "CURRENT")):
        return nullcontext()
    try:
        return closing(RocksEngine(path, read_only=True))
    except TornManifest:
        return open_read_only(path)


class ReadOnlyFileSystem(SystemFileSystem):
    """The machine's file system, where every change fails with EROFS."""

    __slots__ = ()

    def open(self, path: str, *, create: bool = False) -> File:
        """Opens `path` for reading. Raises OSError (EROFS) if asked to `create` it."""
        if create:
            _refuse(path)
        return SystemFile(os.open(path, os.O_RDONLY | os.O_CLOEXEC))

    def remove(self, path: str) -> NoReturn:
        """Raises OSError (EROFS) instead of removing the file."""
        _refuse(path)

    def make_folder(self, path: str) -> NoReturn:
        """Raises OSError (EROFS) instead of creating the directory."""
        _refuse(path)

    def remove_folder(self, path: str) -> NoReturn:
        """Raises OSError (EROFS) instead of removing the directory."""
        _refuse(path)

    def sync_folder(self, path: str) -> NoReturn:
        """Raises OSError (EROFS) instead of syncing the directory."""
        _refuse(path)

    def rename(self, source: str, target: str) -> NoReturn:
        """Raises OSError (EROFS) instead of renaming the file."""
        _refuse(source)

    def lock(self, path: str, holder: bytes) -> NoReturn:
        """Raises OSError (EROFS), because taking a lock writes its holder to the file."""
        _refuse(path)

    def is_locked(self, path: str) -> bool:
        """Whether a process holds the lock at `path`. Takes a shared lock briefly to find out."""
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
