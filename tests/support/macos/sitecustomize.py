"""Simulates macOS by removing the Linux-only features that nodes and `kvstore local` could use.

Python runs this file at startup if its folder is in PYTHONPATH.
"""

from __future__ import annotations

import errno
import os
import signal
import sys
import sysconfig
import time
from contextlib import suppress
from typing import Any

sysconfig.get_config_vars()  # read from a file that is named after the system

for _module, _names in (
    (os, ("fdatasync", "pidfd_open", "pipe2", "posix_fallocate", "pwritev", "sched_getaffinity")),
    (signal, ("pidfd_send_signal",)),
    (time, ("CLOCK_BOOTTIME",)),
):
    for _name in _names:
        with suppress(AttributeError):
            delattr(_module, _name)
_posix_spawn = os.posix_spawn


def _posix_spawn_without_sessions(*arguments: Any, **options: Any) -> int:
    if "setsid" in options:
        raise NotImplementedError("posix_spawn: setsid unavailable on this platform")
    return _posix_spawn(*arguments, **options)


def _refuse(event: str, arguments: tuple[Any, ...]) -> None:
    """There is no /proc, and no abstract name for a Unix socket."""
    if event == "open" and str(arguments[0]).startswith("/proc/"):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])
    if event == "socket.bind" and str(arguments[1]).startswith("\0"):
        raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))


os.posix_spawn = _posix_spawn_without_sessions
sys.addaudithook(_refuse)
sys.platform = "darwin"
