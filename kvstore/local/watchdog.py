"""Stops a temporary cluster, and deletes its files, if the process that owns it is killed.

The watchdog is a shell that reads from a pipe, which the system closes when the owner and its
forked children have ended. Only then does it start Python.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from kvstore.local.processes import ProcessState, send_signal, spawn, wait_until

_WAIT_AND_RUN: Final = ("/bin/sh", "-c", 'read -r line; exec "$@"', "kvstore-watchdog")
_CLEAN_UP: Final = (
    "import sys; from kvstore.local import LocalCluster;"
    " cluster = LocalCluster.attach(sys.argv[1]); cluster.kill_all();"
    " cluster.down(delete_data=True)"
)
_EXIT_TIMEOUT_S: Final = 5.0


@contextmanager
def deleted_if_killed(folder: Path) -> Iterator[None]:
    """Deletes the cluster in `folder` if this process ends inside the block. Raises OSError."""
    argv = [*_WAIT_AND_RUN, sys.executable, "-P", "-c", _CLEAN_UP, str(folder)]
    owner_pid, (reading, writing) = os.getpid(), os.pipe()
    with open(reading, "rb"), open(writing, "wb"):
        watchdog = spawn(argv, os.environ, Path(os.devnull), stdin=reading)
        try:
            yield
        finally:
            if os.getpid() == owner_pid:
                send_signal(watchdog, signal.SIGKILL)
                wait_until(watchdog, ProcessState.DOWN, _EXIT_TIMEOUT_S)
