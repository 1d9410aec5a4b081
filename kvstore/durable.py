"""Writes files so that a power cut leaves the old or the new content, and loses nothing finished.

A file is written under a temporary name, synced and renamed. Then its directory is synced. A node
takes these steps through its `FileSystem`, so that the simulator can cut the power between them
(server/node/datadir/checksummed_file.py). All functions raise OSError.

Files that belong together, such as a key and its certificate, are switched through one symbolic
link, so that every reader finds a matching pair after a crash, and each renewal still has a new
key.
"""

import errno
import os
import shutil
import stat
import sys
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, BinaryIO, Final

if sys.platform != "win32":
    import fcntl

TEMP_SUFFIX: Final = ".new"
"""The suffix of a temporary file that has not been renamed into place."""
NOT_SUPPORTED: Final = frozenset(
    {errno.EOPNOTSUPP, errno.ENOTSUP, errno.EINVAL, errno.ENOSYS, errno.ENOTTY}
)
_PRIVATE: Final = 0o600
_LOCK_NAME: Final = ".kvstore-lock"


@contextmanager
def atomic_write(
    path: Path, mode: int = _PRIVATE, *, is_locked: bool = False
) -> Iterator[BinaryIO]:
    """Opens a new file, which replaces the one at `path` unless the block raises an exception.

    `mode` applies, less the umask, if there is no file to replace. `is_locked` says that nobody
    else writes `path`. The temporary name is then fixed, so that crashes leave at most one file.
    """
    target = Path(os.path.realpath(path))
    unique = f".{target.name}.{os.urandom(4).hex()}.tmp"
    scratch = target.with_name(target.name + TEMP_SUFFIX if is_locked else unique)
    try:
        if is_locked:
            scratch.unlink(missing_ok=True)
        file = open(scratch, "xb", opener=lambda name, flags: os.open(name, flags, mode))  # noqa: SIM115
    except OSError as problem:  # the error names the temporary file, not the user's
        raise OSError(problem.errno, problem.strerror, str(path)) from problem
    try:
        with file:
            yield file
            sync_and_close(file, scratch, target)
        rename_durably(scratch, target)
    finally:
        scratch.unlink(missing_ok=True)


def write_durably(
    path: Path, content: bytes, mode: int = _PRIVATE, *, is_locked: bool = False
) -> None:
    """Replaces the file at `path` with `content`. The options are those of `atomic_write`."""
    with atomic_write(path, mode, is_locked=is_locked) as file:
        file.write(content)


@contextmanager
def locked_directory(folder: Path) -> Iterator[None]:
    """Waits for the lock of `folder`, and holds it during the block, where locks are supported.

    The lock is a temporary file, because a script may already hold flock(1) on the directory.
    """
    if sys.platform == "win32":
        yield
        return
    path = folder / _LOCK_NAME
    while True:
        descriptor = os.open(path, os.O_RDONLY | os.O_CREAT | os.O_NOFOLLOW, 0o644)
        try:
            with suppress(OSError):  # a file system without locks
                fcntl.flock(descriptor, fcntl.LOCK_EX)
            if _is_file_at(descriptor, path):  # else the previous holder has deleted it
                try:
                    yield
                finally:
                    path.unlink(missing_ok=True)
                return
        finally:
            os.close(descriptor)


def _is_file_at(descriptor: int, path: Path) -> bool:
    try:
        return os.path.samestat(os.fstat(descriptor), path.stat())
    except FileNotFoundError:
        return False


def write_together(folder: Path, files: Mapping[str, tuple[bytes, int]]) -> None:
    """Replaces all of `files` in `folder`, or none. `files` maps names to contents and modes.

    A rename replaces only one name. So the names briefly become symbolic links that lead through
    one more link, which is switched from the old files to the new. A crash may leave these links
    until the next call. On a file system without links, the files are replaced one by one.

    Call this within `locked_directory`, because it deletes what other calls have left.
    """
    prefix = f".{'+'.join(files)}."
    leftovers = [each for each in folder.iterdir() if each.name.startswith(prefix)]
    stage = folder / f"{prefix}{os.urandom(4).hex()}"
    for each in (stage, stage / "old", stage / "new"):
        each.mkdir()
        each.chmod(0o755)  # whoever can read the files must be able to follow the links
    for name, (content, mode) in files.items():
        with open(stage / "new" / name, "xb", opener=open_private) as file:
            file.write(content)
            os.chmod(file.name, mode)
            sync_file(file)
    if _link_old_files(stage, files):
        for each in (stage / "old", stage / "new", stage, folder):
            sync_directory(each)
        for name in files:
            os.replace(stage / name, folder / name)
        sync_directory(folder)
        rename_durably(stage / "next", stage / "current")
    for name in files:
        os.replace(stage / "new" / name, folder / name)
    sync_directory(folder)
    for each in (stage, *leftovers):
        shutil.rmtree(each, ignore_errors=True)


def _link_old_files(stage: Path, names: Collection[str]) -> bool:
    """Creates the links of `write_together` in `stage`. Returns False if that is not possible."""
    if os.name == "nt":
        return False
    try:
        (stage / "current").symlink_to("old")
        (stage / "next").symlink_to("new")
        for name in names:
            (stage / name).symlink_to(f"{stage.name}/current/{name}")
            with suppress(FileNotFoundError):
                os.link(os.path.realpath(stage.parent / name), stage / "old" / name)
    except OSError as problem:
        if problem.errno not in {*NOT_SUPPORTED, errno.EPERM, errno.EXDEV}:
            raise
        return False
    return True


def open_private(path: str, flags: int) -> int:
    """An `opener` for `open`, whose new files only the owner can read."""
    return os.open(path, flags, _PRIVATE)


def make_directory(path: Path, mode: int = 0o700, parents_mode: int = 0o777) -> None:
    """Creates `path` and its parents, unless they exist, so that they survive a crash."""
    if not path.is_dir():
        if path.parent != path and not path.parent.exists():  # even `.` may be out of reach
            make_directory(path.parent, parents_mode, parents_mode)
        path.mkdir(mode, exist_ok=True)
        with suppress(PermissionError):  # a parent that this user may write but not read
            sync_directory(path.parent)


def sync_and_close(file: BinaryIO, scratch: Path, path: Path) -> None:
    """Syncs and closes `file`, a temporary file at `scratch` that will replace `path`.

    If a file exists at `path`, the new one gets its mode and, if permitted, its owner.
    """
    file.flush()
    with suppress(FileNotFoundError):
        before = path.stat()
        with suppress(OSError, AttributeError):  # needs root; not available on Windows
            os.chown(scratch, before.st_uid, before.st_gid)
        scratch.chmod(stat.S_IMODE(before.st_mode))
    sync_file(file)
    file.close()


def rename_durably(scratch: Path, path: Path) -> None:
    """Renames `scratch` to `path`, and syncs the directory so that the name survives a crash."""
    os.replace(scratch, path)
    sync_directory(path.parent)


def sync_directory(path: Path) -> None:
    """Makes the names in the directory `path` survive a crash."""
    if not hasattr(os, "O_DIRECTORY"):
        return  # Windows cannot open directories
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_descriptor(descriptor)
    finally:
        os.close(descriptor)


def sync_file(file: IO[bytes] | IO[str]) -> None:
    """Makes everything that was written to the open `file` survive a crash."""
    file.flush()
    sync_descriptor(file.fileno())


def sync_descriptor(descriptor: int, *, data_only: bool = False) -> None:
    """Makes a file or a directory durable. `data_only` may leave out its mode and times.

    On macOS, fsync leaves data in the drive's cache, so this uses F_FULLFSYNC where the file system
    supports it.
    """
    full_sync = None if sys.platform == "win32" else getattr(fcntl, "F_FULLFSYNC", None)
    if full_sync is not None:
        try:
            fcntl.fcntl(descriptor, full_sync)
        except OSError as problem:
            if problem.errno not in NOT_SUPPORTED:
                raise
        else:
            return
    if data_only and hasattr(os, "fdatasync"):
        os.fdatasync(descriptor)
    else:
        os.fsync(descriptor)
