"""Names the reason why a task of a continuous backup fails, for its log and its metrics."""

import errno
from enum import StrEnum, unique
from typing import Final

from kvstore.datatools.archive.store import StoreDenied
from kvstore.errors import (
    ConfigurationError,
    CorruptionError,
    KVStoreError,
    PermissionDenied,
    Unauthenticated,
)

_LOGIN_ADVICE: Final = (
    "A recovery may revoke all tokens. Create a new one with kvstore user token, and move it into"
    " the backup's token file, or restart the backup with it"
)


@unique
class Failure(StrEnum):
    """The values of the label `cause`. docs/operate/monitoring.md says what to do about each."""

    LOGIN = "login"
    PERMISSION = "permission"
    CLUSTER = "cluster"
    SWITCHOVER = "switchover"
    STORAGE_DENIED = "storage_denied"
    STORAGE_FULL = "storage_full"
    STORAGE = "storage"


_BY_ERRNO: Final[dict[int | None, Failure]] = {
    **dict.fromkeys((errno.EACCES, errno.EPERM, errno.EROFS), Failure.STORAGE_DENIED),
    **dict.fromkeys((errno.ENOSPC, errno.EDQUOT, errno.EFBIG), Failure.STORAGE_FULL),
}


def failure_of(problem: KVStoreError | OSError) -> Failure:
    """Returns the cause of `problem`."""
    match problem:
        case OSError():
            return _BY_ERRNO.get(problem.errno, Failure.STORAGE)
        case StoreDenied():
            return Failure.STORAGE_DENIED
        case ConfigurationError() | CorruptionError():
            return Failure.STORAGE
        case Unauthenticated():
            return Failure.LOGIN
        case PermissionDenied():
            return Failure.PERMISSION
    return Failure.CLUSTER


def describe(problem: KVStoreError | OSError) -> str:
    """Returns `problem` in words."""
    if isinstance(problem, OSError) and problem.filename:
        return f"{problem.filename}: {problem.strerror}"
    return f"{problem}. {_LOGIN_ADVICE}" if isinstance(problem, Unauthenticated) else str(problem)
