"""Simulates Windows by removing what Python and kvstore's dependencies lack there.

Python runs this file at startup if its folder is in PYTHONPATH.
"""

import asyncio
import os
import signal
import sys
import sysconfig
from collections.abc import Sequence
from contextlib import suppress
from importlib.machinery import ModuleSpec
from types import ModuleType

# Import these first: they check the platform on import, and would look for real Windows modules.
sysconfig.get_config_vars()
for _name in (
    "asyncio",
    "concurrent.futures.thread",
    "multiprocessing.managers",
    "grpc.aio",
    "shutil",
):
    __import__(_name)
asyncio.new_event_loop().close()

MODULES = {"fcntl", "grp", "pwd", "readline", "resource", "rocksdict", "termios", "uvloop"}
MODULES.add("psutil")  # OpenTelemetry imports it if it can, and this build is for Linux
OF_OS = (
    *("fchown", "fdatasync", "fork", "getegid", "geteuid", "getgid", "getloadavg", "getuid"),
    *("killpg", "mkfifo", "pidfd_open", "posix_fallocate", "posix_spawn", "pread", "pwrite"),
    *("pwritev", "register_at_fork", "sched_getaffinity", "setsid", "statvfs", "sysconf", "uname"),
    *("O_CLOEXEC", "O_DIRECTORY", "O_NOFOLLOW", "O_NONBLOCK", "WNOHANG"),
)
OF_SIGNAL = (
    *("SIGALRM", "SIGCHLD", "SIGCONT", "SIGHUP", "SIGKILL", "SIGPIPE", "SIGSTOP", "SIGUSR1"),
    *("alarm", "pidfd_send_signal", "pthread_sigmask", "setitimer", "sigwait"),
)


class Missing:
    """An import hook that reports the modules in `MODULES` as missing."""

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """See importlib.abc.MetaPathFinder."""
        if name.partition(".")[0] in MODULES:
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)
        return None


for _name in [name for name in sys.modules if name.partition(".")[0] in MODULES]:
    del sys.modules[_name]
sys.meta_path.insert(0, Missing())
for _module, _names in ((os, OF_OS), (signal, OF_SIGNAL)):
    for _name in _names:
        with suppress(AttributeError):
            delattr(_module, _name)
sys.platform = "win32"
