"""Simulates macOS by removing the Linux-only features that nodes and `kvstore local` could use.

Python runs this file at startup if its folder is in PYTHONPATH.
"""

import ctypes.util  # noqa: F401 - Debian's Python lacks the part that it imports on macOS
import errno
import os
import signal
import socket
import sys
import sysconfig
import time
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

sysconfig.get_config_vars()  # read from a file that is named after the system

for _module, _names in (
    (os, ("fdatasync", "pidfd_open", "pipe2", "posix_fallocate", "pwritev", "sched_getaffinity")),
    (socket, ("SOCK_SEQPACKET", "TCP_INFO", "TCP_KEEPIDLE", "TCP_USER_TIMEOUT")),
    (signal, ("pidfd_send_signal",)),
    (time, ("CLOCK_BOOTTIME",)),
):
    for _name in _names:
        with suppress(AttributeError):
            delattr(_module, _name)
if hasattr(os, "process_cpu_count"):  # it calls sched_getaffinity
    os.process_cpu_count = os.cpu_count
_posix_spawn = os.posix_spawn


def _posix_spawn_without_sessions(*arguments: Any, **options: Any) -> int:
    if "setsid" in options:
        raise NotImplementedError("posix_spawn: setsid unavailable on this platform")
    return _posix_spawn(*arguments, **options)


def _refuse(event: str, arguments: tuple[Any, ...]) -> None:
    """There is no /proc, no abstract name for a Unix socket, and no 127.0.0.2."""
    if event in ("open", "os.listdir", "os.scandir") and str(arguments[0]).startswith("/proc/"):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])
    if event == "socket.bind" and str(arguments[1]).startswith("\0"):
        raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))
    if event == "socket.bind" and isinstance(arguments[1], tuple):
        host = str(arguments[1][0])
        if host.startswith("127.") and host != "127.0.0.1":
            raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))


os.posix_spawn = _posix_spawn_without_sessions
sys.addaudithook(_refuse)
sys.platform = "darwin"
# On macOS, urllib imports this module.
sys.modules["_scproxy"] = SimpleNamespace(_get_proxy_settings=dict, _get_proxies=dict)
