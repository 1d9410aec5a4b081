"""The operations on files that an archive needs, and their implementation for a local directory."""

import errno
import os
import secrets
import threading
from abc import ABC, abstractmethod
from bisect import bisect_right
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from itertools import groupby
from pathlib import Path
from stat import S_ISDIR, S_ISREG
from typing import BinaryIO, Final, NamedTuple, Self

from kvstore.backup.file_io import errors_with_path, try_lock
from kvstore.durable import (
    make_directory,
    open_private,
    rename_durably,
    sync_and_close,
    sync_directory,
)
from kvstore.errors import CannotStartYet, ConfigurationError, PermissionDenied
from kvstore.small_files import file_mode

_DRAFTS: Final = "partial"
_LOCK: Final = "lock"


class StoreDenied(PermissionDenied):
    """The store, and not the cluster, has refused the credentials or a request."""


class StoredFile(NamedTuple):
    """A file in a listing."""

    name: str
    """The path below the store's root, with slashes."""
    size: int


class Page(NamedTuple):
    """A part of a listing."""

    names: list[str]
    sizes: list[int] | None
    """None if the caller did not need them."""


class Store(ABC):
    """A tree of files, each of which appears only when it is whole. Use it as a context manager.

    The methods block, and may be called from several threads. They raise FileNotFoundError for an
    absent file, another OSError for a failure that may pass, and KVStoreError for the others.
    """

    parallel_reads: int = 1
    """How many small files are best read at once."""
    file_cost_bytes: int = 0
    """The least that an increment counts towards the next base, however small it is."""

    def __init__(self, root: str, draft_folder: Path) -> None:
        self.root = root
        self.draft_folder = draft_folder
        """The local directory that holds files until they are published."""
        self._closed = threading.Event()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_problem: object) -> None:
        self.close()

    def close(self) -> None:
        """Releases the store's lock, and makes the transfers of other threads fail soon."""
        self._closed.set()

    def require_open(self) -> None:
        """Raises InterruptedError after `close`. Long work in a thread calls this now and then."""
        if self._closed.is_set():
            raise InterruptedError(errno.EINTR, "the command is ending", self.root)

    def describe(self, name: str) -> str:
        """Returns the path or URL of the file `name`."""
        return f"{self.root.rstrip('/')}/{name}"

    def files(self, folder: str, after: str = "") -> Iterator[StoredFile]:
        """Yields the files below `folder` whose names sort after `after`, in ascending order."""
        for names, sizes in self.pages(folder, after):
            yield from map(StoredFile, names, sizes or ())

    def probe_listing(self) -> None:  # noqa: B027 - a directory needs no probe
        """Raises ConfigurationError if the listings of a new store are unfit for an archive."""

    def probe_conditions(self) -> None:  # noqa: B027
        """Raises ConfigurationError if the store ignores conditions. Follows `probe_listing`."""

    def probe_deleting(self) -> None:  # noqa: B027
        """Deletes what `probe_listing` has left, and raises the error that `delete` would."""

    @abstractmethod
    def lock(self) -> bool:
        """Keeps other processes from locking the store until `close`, or until this process dies.

        Returns False if the store has no locks. Raises CannotStartYet if it is locked already.
        """

    @abstractmethod
    def has(self, name: str) -> bool:
        """Returns whether the file `name` exists."""

    @abstractmethod
    def pages(self, folder: str, after: str = "", sized_after: str = "") -> Iterator[Page]:
        """Yields the files below `folder` whose names sort after `after`, in ascending order.

        A page whose names all sort before `sized_after` may lack the sizes.
        """

    @abstractmethod
    def open(self, name: str) -> BinaryIO:
        """Opens a file for reading."""

    @abstractmethod
    def draft(self) -> AbstractContextManager[BinaryIO]:
        """Returns a temporary file for `publish`."""

    @abstractmethod
    def publish(self, draft: BinaryIO, name: str) -> None:
        """Stores the contents of `draft` durably as the file `name`."""

    @abstractmethod
    def delete(self, names: list[str]) -> None:
        """Deletes up to 1,000 files, and ignores absent ones."""

    @abstractmethod
    def read_tagged(self, name: str, bytes_max: int) -> tuple[bytes, str]:
        """Returns the beginning of a file, and a tag of this version for `replace`."""

    @abstractmethod
    def replace(self, name: str, data: bytes, tag: str | None) -> None:
        """Writes a small file. A store without locks raises OSError unless the file still has the
        version `tag` or, for None, is absent."""


class DirectoryStore(Store):
    """A store in a directory of this machine. Only the owner can read new files and folders."""

    def __init__(self, path: Path) -> None:
        super().__init__(str(path), path / _DRAFTS)
        self._path = path
        self._lock_file: BinaryIO | None = None

    def close(self) -> None:
        """Releases the lock."""
        super().close()
        if self._lock_file is not None:
            self._lock_file.close()

    def lock(self) -> bool:
        """Creates and locks the directory, and deletes the drafts that a killed process left."""
        if self._path.is_file():
            raise ConfigurationError(
                f"{self.root} is a file: a continuous backup needs a directory"
            )
        make_directory(self.draft_folder, parents_mode=0o700)
        if self._lock_file is None:
            self._lock_file = open(self._path / _LOCK, "ab", opener=open_private)  # noqa: SIM115
        is_locked = try_lock(self._lock_file.fileno())
        if is_locked is False:
            raise CannotStartYet(
                f"another kvstore backup writes to {self.root}: stop it, or name another directory"
            )
        if is_locked:
            for each in self.draft_folder.glob("*.draft"):
                each.unlink()
        return bool(is_locked)

    def has(self, name: str) -> bool:
        """Returns whether the file `name` exists."""
        return S_ISREG(file_mode(self._path / name))

    def pages(self, folder: str, after: str = "", sized_after: str = "") -> Iterator[Page]:
        """Walks `folder`, and holds the names of only one directory of each level in memory."""
        try:
            found = sorted(os.listdir(path := self._path / folder))
        except FileNotFoundError:
            return
        # An archive's folders have no dot. Asking for the type of every entry is much slower.
        folders = {name for name in found if "." not in name and S_ISDIR(file_mode(path / name))}
        for is_folder, run in groupby(found, folders.__contains__) if folders else [(False, found)]:
            names = [f"{folder}/{name}" for name in run]
            if is_folder:
                for name in names:
                    if name > after or after.startswith(name):
                        yield from self.pages(name, after, sized_after)
            elif names := names[bisect_right(names, after) :]:
                yield Page(names, None) if names[-1] < sized_after else self._with_sizes(names)

    def _with_sizes(self, names: list[str]) -> Page:
        sizes = {}
        for name in names:
            with suppress(FileNotFoundError):  # deleted meanwhile
                sizes[name] = os.stat(f"{self.root}/{name}").st_size
        return Page(list(sizes), list(sizes.values()))

    def open(self, name: str) -> BinaryIO:
        """Opens a file for reading."""
        return (self._path / name).open("rb")

    @contextmanager
    def draft(self) -> Iterator[BinaryIO]:
        """Yields a file in the store's own file system, so that `publish` only renames it."""
        # A cleanup of empty directories may have taken the folder.
        self.draft_folder.mkdir(0o700, exist_ok=True)
        path = self.draft_folder / f"{secrets.token_hex(8)}.draft"
        file = open(path, "xb", opener=open_private)  # noqa: SIM115
        try:
            with errors_with_path(self._path):
                yield file
        finally:
            with suppress(OSError):  # on a full disk, closing fails too
                file.close()
            path.unlink(missing_ok=True)

    def publish(self, draft: BinaryIO, name: str) -> None:
        """Syncs `draft`, and renames it."""
        path = self._path / name
        sync_and_close(draft, Path(draft.name), path)
        make_directory(path.parent, parents_mode=0o700)
        rename_durably(Path(draft.name), path)

    def delete(self, names: list[str]) -> None:
        """Durably deletes files, in order, and the directories that this leaves empty."""
        for folder, paths in groupby(
            (self._path / name for name in names), lambda path: path.parent
        ):
            for path in paths:
                path.unlink(missing_ok=True)
            with suppress(FileNotFoundError):
                sync_directory(folder)
            with suppress(OSError):
                folder.rmdir()

    def read_tagged(self, name: str, bytes_max: int) -> tuple[bytes, str]:
        """Returns the beginning of a file. The lock makes a tag unnecessary."""
        with self.open(name) as file:
            return file.read(bytes_max), ""

    def replace(self, name: str, data: bytes, tag: str | None) -> None:
        """Writes a small file atomically."""
        with self.draft() as file:
            file.write(data)
            self.publish(file, name)
