"""Finds and reads the small files that users name: settings, tokens and certificates."""

import errno
import os

_MIB_MAX = 4


def file_mode(path: str | os.PathLike[str]) -> int:
    """Returns the `st_mode` of `path`, or 0 if nothing is there. Raises OSError if that is unknown.

    `Path.exists`, `is_file` and `is_dir` take a denied permission or an I/O error for absence.
    """
    try:
        return os.stat(path).st_mode
    except OSError as problem:
        if problem.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
            return 0
        raise


def read_small_file(path: str | os.PathLike[str]) -> bytes:
    """Returns a file's content. Raises OSError, also if the file is implausibly large."""
    with open(path, "rb") as file:
        content = file.read((_MIB_MAX << 20) + 1)
    if len(content) > _MIB_MAX << 20:
        reason = f"larger than {_MIB_MAX} MiB; check that this is the right file"
        raise OSError(errno.EFBIG, reason, os.fspath(path))
    return content
