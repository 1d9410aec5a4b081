"""Opens and locks the files and streams that backups and exports use.

Devices, pipes and standard output count as streams, and are written directly. Files are written
with `kvstore/durable.py`.
"""

import os
import stat
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import BinaryIO, Final

from kvstore.errors import ConfigurationError

if sys.platform != "win32":
    import fcntl

STDIO: Final = Path("-")
"""The path that stands for standard input or output."""
_BINARY: Final = getattr(os, "O_BINARY", 0)
_DESCRIPTOR_PATHS: Final = ("/dev/std", "/dev/fd/", "/proc/self/fd/")


def is_standard_output(path: Path) -> bool:
    """Returns whether `path` refers to standard output under any name, such as /dev/stdout."""
    if path == STDIO:
        return True
    try:
        there, output = path.stat(), os.fstat(1)
    except OSError:
        return False
    return os.path.samestat(there, output) and not stat.S_ISCHR(there.st_mode)


def is_stream(path: Path) -> bool:
    """Returns whether `path` is a device, a pipe, or an inherited descriptor such as /dev/stdin.
    None of these can be replaced by a rename."""
    if path == STDIO or str(path).startswith(_DESCRIPTOR_PATHS):
        return True
    return path.exists() and not path.is_file()


def open_stream(path: Path) -> AbstractContextManager[BinaryIO] | None:
    """Opens `path` for writing if it is a stream; otherwise returns None."""
    if is_standard_output(path):
        return nullcontext(sys.stdout.buffer)
    return path.open("wb") if is_stream(path) else None


def refuse_terminal(file: BinaryIO) -> None:
    """Raises ConfigurationError if `file` is a terminal, which binary data could control."""
    if file.isatty():
        raise ConfigurationError(
            "binary data are not written to a terminal: name a file, or use a pipe"
        )


@contextmanager
def errors_with_path(path: Path) -> Iterator[None]:
    """Adds `path` to any OSError without a file name, such as that for a full disk."""
    try:
        yield
    except OSError as problem:
        if problem.filename is None:
            problem.filename = str(path)
        raise


@contextmanager
def exclusive_file(path: Path) -> Iterator[BinaryIO]:
    """Creates a file at `path` that only its owner may read, and locks it during the block.

    Replaces a file that a dead process has left. Raises FileExistsError if a living process has it.
    The block may close and rename the file.
    """
    _remove_if_abandoned(path)
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | _BINARY, 0o600)
    # Windows has no flock, but refuses to delete an open file. It also refuses to rename one.
    holder = None if os.name == "nt" else os.dup(descriptor)
    file = os.fdopen(descriptor, "wb")
    try:
        if holder is not None and not _lock_file_at(holder, path):
            raise FileExistsError(path)
        yield file
    finally:
        with suppress(OSError):  # on a full disk, closing fails too, because it flushes the buffer
            file.close()
        if holder is not None:
            os.close(holder)


def try_lock(descriptor: int) -> bool | None:
    """Locks an open file or directory until it is closed, or until the process dies.

    Returns False if another process has the lock, and None if the file system has no locks.
    """
    if sys.platform == "win32":
        return None
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    except OSError:
        return None
    return True


def _lock_file_at(descriptor: int, path: Path) -> bool:
    """Locks an open file, and returns whether that worked and the file is still at `path`."""
    try:
        return try_lock(descriptor) is not False and os.path.samestat(
            os.fstat(descriptor), path.stat()
        )
    except FileNotFoundError:
        return False


def _remove_if_abandoned(path: Path) -> None:
    with suppress(OSError):
        if os.name == "nt":
            path.unlink()
            return
        with path.open("r+b") as file:
            if try_lock(file.fileno()) and _lock_file_at(file.fileno(), path):
                path.unlink()
