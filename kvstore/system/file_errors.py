"""Classifies file errors. The kind of an error determines how the node reacts.

| kind | what happened to the operation | what the node does |
| --- | --- | --- |
| space | not done, for lack of disk space | refuses writes, and retries |
| shortage | not done, for lack of descriptors or memory | refuses writes, and retries |
| transient | interrupted | refuses writes, and retries |
| damage | possibly done in part | stops, so that a restart can find out what is on the disk |

A file system that became read-only counts as damaged, because most file systems remount
themselves read-only after an error. A failed sync always counts as damage, because earlier
writes may be lost. Callers of `sync` therefore do not use this module.
"""

import errno
import os
from enum import Enum, auto, unique
from typing import Final

from kvstore.errors import ResourceExhausted


class Shortage(ResourceExhausted):
    """A resource other than disk space ran out. Nothing was done; try again later."""


@unique
class FileErrorKind(Enum):
    """The class of a file error. The node stops on DAMAGE, and retries after any other class."""

    SPACE = auto()
    SHORTAGE = auto()
    TRANSIENT = auto()
    DAMAGE = auto()


_KINDS: Final = {
    errno.ENOSPC: FileErrorKind.SPACE,
    errno.EDQUOT: FileErrorKind.SPACE,
    errno.EFBIG: FileErrorKind.SPACE,  # the process's file size limit (ulimit -f)
    errno.EMFILE: FileErrorKind.SHORTAGE,
    errno.ENFILE: FileErrorKind.SHORTAGE,
    errno.ENOMEM: FileErrorKind.SHORTAGE,
    errno.ENOBUFS: FileErrorKind.SHORTAGE,
    errno.EINTR: FileErrorKind.TRANSIENT,
    errno.EAGAIN: FileErrorKind.TRANSIENT,
    errno.EBUSY: FileErrorKind.TRANSIENT,
    errno.EIO: FileErrorKind.DAMAGE,
    errno.EROFS: FileErrorKind.DAMAGE,
}
NOT_PERMITTED: Final = (errno.EACCES, errno.EPERM)
_REMEDIES: Final = {
    **dict.fromkeys(
        NOT_PERMITTED,
        "the owner or the permissions are wrong, as after a start with sudo: see to it that this"
        " user may read and write the data directory and all its files (chown -R, chmod -R u+rwX)",
    ),
    errno.EDQUOT: "raise the quota of the node's user, or remove files of that user",
    errno.EFBIG: "raise the limit of file sizes (ulimit -f, or LimitFSIZE= of the service)",
    errno.EMFILE: "raise the limit of open files (ulimit -n, or LimitNOFILE= of the service)",
    errno.ENFILE: "raise the system's limit of open files (fs.file-max)",
    errno.EROFS: (
        "look for errors of the disk in the system's log, make the file system writable again, and"
        " start the node"
    ),
}


def classify_error(problem: OSError) -> FileErrorKind:
    """Classifies a file error by its errno. An unknown error counts as damage."""
    return _KINDS.get(problem.errno or 0, FileErrorKind.DAMAGE)


def errno_in(message: str) -> int:
    """Returns the errno whose text appears in a library's error `message`; 0 if none is known."""
    known = (*NOT_PERMITTED, *_KINDS)
    return next((number for number in known if os.strerror(number) in message), 0)


def advice_for(problem: BaseException) -> str:
    """Returns advice to append to the message of `problem`; empty if there is none."""
    remedy = _REMEDIES.get(problem.errno or 0) if isinstance(problem, OSError) else None
    return f"; {remedy}" if remedy else ""


def retryable_error(problem: OSError, target: str) -> ResourceExhausted | None:
    """Converts a retryable file error to ResourceExhausted; returns None for a fatal one.

    `target` names what was not written, such as "a log segment in /data/log".
    """
    kind = classify_error(problem)
    if kind is FileErrorKind.DAMAGE:
        return None
    reason = os.strerror(problem.errno or 0) + advice_for(problem)
    if kind is FileErrorKind.SPACE:
        return ResourceExhausted(f"the disk has no space for {target}: {reason}")
    return Shortage(f"the system does not let the node write {target}: {reason}")
