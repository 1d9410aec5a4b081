"""Opens, syncs and renames the files and streams that backups and exports use.

A new file is written under a temporary name, and renamed when it is complete. Devices, pipes and
standard output count as streams, and are written directly.
"""

from __future__ import annotations

import os
import stat
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from pathlib import Path
from tempfile import mkstemp
from typing import BinaryIO, Final

STDIO: Final = Path("-")
"""The path that stands for standard input or output."""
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
def atomic_write(path: Path) -> Iterator[BinaryIO]:
    """Opens a new file, which replaces the one at `path` unless the block raises an exception."""
    target = Path(os.path.realpath(path))
    try:
        descriptor, name = mkstemp(prefix=f".{target.name}.", suffix=".tmp", dir=target.parent)
    except OSError as problem:  # the error names the temporary file, not the user's
        raise OSError(problem.errno, problem.strerror, str(path)) from problem
    scratch = Path(name)
    try:
        with os.fdopen(descriptor, "wb") as file:
            yield file
            sync_and_close(file, scratch, target)
        rename_durably(scratch, target)
    finally:
        scratch.unlink(missing_ok=True)


def sync_and_close(file: BinaryIO, scratch: Path, path: Path) -> None:
    """Syncs and closes `file`, a temporary file at `scratch` that will replace `path`.

    Until this call, only the owner can read the temporary file. This call gives it the mode
    of the existing file at `path` and, if permitted, the same owner.
    """
    file.flush()
    try:
        before = path.stat()
    except FileNotFoundError:
        scratch.chmod(0o666 & ~_umask())
    else:
        with suppress(OSError, AttributeError):  # needs root; not available on Windows
            os.chown(scratch, before.st_uid, before.st_gid)
        scratch.chmod(stat.S_IMODE(before.st_mode))
    os.fsync(file.fileno())
    file.close()


def rename_durably(scratch: Path, path: Path) -> None:
    """Renames `scratch` to `path`, and syncs the directory so that the name survives a crash."""
    os.replace(scratch, path)
    if not hasattr(os, "O_DIRECTORY"):
        return  # Windows cannot open directories
    descriptor = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _umask() -> int:
    """Returns the process's umask, which can only be read by setting it."""
    mask = os.umask(0o077)
    os.umask(mask)
    return mask
