"""Cleans up after this process if it is killed.

The watchdog is a shell that reads from a pipe, which the system closes when the owner and its
forked children have ended. Only then does it start Python. A line in the pipe dismisses it.
"""

import os
import signal
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NoReturn, Self

from kvstore.local.processes import ProcessState, spawn, wait_until

_SHELL: Final = "/bin/sh"
_WAIT_AND_RUN: Final = 'trap "" HUP INT TERM; read -r line || exec "$@"'
"""The watchdog's script. Descriptor 0 is the reading end of the pipe, and "$@" is the Python
command. `read` fails at the end of the pipe. The signals that end the owner are ignored."""
_WAIT_AND_RUN_DETACHED: Final = f"exec 3<&0; ({_WAIT_AND_RUN}) <&3 &"
"""Runs the watchdog in the background, and exits. A shell gives a background job /dev/null as its
descriptor 0, so the pipe reaches the job through descriptor 3."""
_RUN_AND_DISMISS: Final = 'trap "" PIPE; "$@" </dev/null; echo >&0; exit {code:d}'
"""The script that replaces the owner. Here descriptor 0 is the writing end of the pipe, which the
command must not inherit. `echo` dismisses the watchdog, and may find that it has ended."""
_DELETE_CLUSTER: Final = (
    "import sys; from kvstore.local import LocalCluster;"
    " cluster = LocalCluster.attach(sys.argv[1]); cluster.kill_all();"
    " cluster.down(delete_data=True)"
)
_EXIT_TIMEOUT_S: Final = 5.0


class Watchdog:
    """Runs the Python `program` with `argument` if this process ends inside the `with` block.

    A `detached` watchdog is not a child of this process, so it survives a kill of the whole tree.
    """

    def __init__(self, program: str, argument: str, *, detached: bool = False) -> None:
        self._arguments = ("kvstore-watchdog", sys.executable, "-P", "-c", program, argument)
        self._script = _WAIT_AND_RUN_DETACHED if detached else _WAIT_AND_RUN

    def __enter__(self) -> Self:
        self._owner_pid, self._environment = os.getpid(), dict(os.environ)
        reading, self._writing = os.pipe()
        with ExitStack() as pipe:
            pipe.callback(os.close, reading)
            pipe.callback(os.close, self._writing)
            argv = [_SHELL, "-c", self._script, *self._arguments]
            self._shell = spawn(argv, self._environment, Path(os.devnull), stdin=reading)
            self._pipe = pipe.pop_all()
        return self

    def __exit__(self, *_problem: object) -> None:
        with self._pipe:
            if os.getpid() == self._owner_pid:
                os.write(self._writing, b"\n")
                wait_until(self._shell, ProcessState.DOWN, _EXIT_TIMEOUT_S)

    def clean_up_and_exit(self, code: int) -> NoReturn:
        """Replaces this process by the program, and then exits with `code`.

        All threads end first, so none can undo the cleanup. The watchdog stays until it is done.
        """
        for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
            signal.signal(number, signal.SIG_IGN)
        os.dup2(self._writing, 0)  # unlike the original, the duplicate stays open across exec
        script = _RUN_AND_DISMISS.format(code=code)
        os.execve(_SHELL, [_SHELL, "-c", script, *self._arguments], self._environment)  # noqa: S606 - our own script


def deleted_if_killed(folder: Path) -> Watchdog:
    """Returns a watchdog that stops and deletes the cluster in `folder`."""
    return Watchdog(_DELETE_CLUSTER, str(folder))
