"""Limits the CPU time of a process without root, by pausing and resuming it many times a second.

A helper process sends the signals, so a busy owner does not disturb their timing. The helper runs
in its own session, out of reach of Ctrl-C and Ctrl-Z. It resumes the process and exits once its
standard input ends, which also happens if the owner is killed.
"""

import os
import select
import signal
import subprocess
import sys
import time
from contextlib import suppress
from typing import Final, Self

from kvstore.errors import InvalidArgument, Unavailable
from kvstore.local.processes import ProcessIdentity, ProcessState, send_signal, state_of

PERIOD_S: Final = 0.05
"""The time from one pause to the next. It is far below an election timeout."""
_HELPER: Final = f"import sys; from {__name__} import run_helper; run_helper(*sys.argv[1:])"
_EXIT_TIMEOUT_S: Final = 5.0


class Throttle:
    """Lets `process` run for only `share` of the time, between `start` and `stop`.

    The throttle ends automatically if the process exits. Stop it before you pause the process:
    a pause that falls into one of the throttle's own pauses ends with it.
    """

    def __init__(self, process: ProcessIdentity, share: float) -> None:
        if not 0 < share < 1:
            raise InvalidArgument(f"share is {share}; it must be above 0 and below 1")
        self._process = process
        self._share = share
        self._helper: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_problem: object) -> None:
        self.stop()

    def start(self) -> None:
        """Starts throttling, and returns once that is in effect. Raises Unavailable on failure."""
        arguments = str(self._process.pid), self._process.started, str(self._share)
        self._helper = helper = subprocess.Popen(  # noqa: S603 - our own program
            [sys.executable, "-P", "-c", _HELPER, *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
        )
        if helper.stdout is None or not helper.stdout.readline():
            self.stop()
            raise Unavailable(f"the throttle of process {self._process.pid} did not start")

    def stop(self) -> None:
        """Lets the process run freely again. Does nothing if the throttle is not started."""
        helper, self._helper = self._helper, None
        if helper is None:
            return
        try:
            # A line, because a forked child of this process may keep the pipe open.
            helper.communicate(b"\n", _EXIT_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            helper.kill()
            helper.communicate()
        if helper.returncode:  # it may have died during a pause
            send_signal(self._process, signal.SIGCONT)


def run_helper(pid: str, started: str, share: str) -> None:
    """Throttles a process until it exits, or until standard input has a line or ends."""
    process, running_s = ProcessIdentity(int(pid), started), float(share) * PERIOD_S
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit(1))
    with suppress(BrokenPipeError, ProcessLookupError):  # the owner or the process has ended
        os.write(sys.stdout.fileno(), b"\n")
        while (state := state_of(process)) is not ProcessState.DOWN:
            if state is ProcessState.PAUSED:  # by someone else
                time.sleep(PERIOD_S)
            else:
                _pause(process, PERIOD_S - running_s)
            if select.select([sys.stdin], [], [], running_s)[0]:
                return


def _pause(process: ProcessIdentity, duration_s: float) -> None:
    try:
        os.kill(process.pid, signal.SIGSTOP)
        time.sleep(duration_s)
    finally:
        os.kill(process.pid, signal.SIGCONT)
