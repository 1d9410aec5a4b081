"""An event loop whose clock runs as if the test had the machine to itself.

The clock counts the CPU time of this process, and the time in which all of its threads sleep. It
stops while a thread waits for a core. So a short timeout cannot expire merely because the machine
is busy. Unlike `virtual_time`, this loop works with real sockets, threads and gRPC servers.
"""

import asyncio
import selectors
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvstore.system.boot_time import boot_time as real_boot_time

_SLICE_S: Final = 0.01
"""Waits are counted in slices, so a stall of any length adds at most one slice to the clock."""


class _CountingSelector(selectors.DefaultSelector):
    """Adds up the time in which the whole process was idle."""

    def __init__(self) -> None:
        super().__init__()
        self.idle_s = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if timeout is None or timeout <= 0:
            return super().select(timeout)
        slice_s = min(timeout, _SLICE_S)
        began_s, cpu_began_s = time.monotonic(), time.process_time()
        events = super().select(slice_s)
        waited_s = min(slice_s, time.monotonic() - began_s)
        idle_s = waited_s - (time.process_time() - cpu_began_s)
        if idle_s > 0 and not events and not _another_thread_is_runnable():
            self.idle_s += idle_s
        return events


class SoloLoop(asyncio.SelectorEventLoop):
    """The loop of all async tests that start no nodes."""

    def __init__(self) -> None:
        self._counting = _CountingSelector()
        super().__init__(self._counting)

    def time(self) -> float:
        return time.process_time() + self._counting.idle_s


def block(seconds: float) -> None:
    """Blocks the running loop, as a slow program does. The clock ignores a plain `time.sleep`."""
    loop = asyncio.get_running_loop()
    assert isinstance(loop, SoloLoop)
    time.sleep(seconds)
    loop._counting.idle_s += seconds


def boot_time() -> float:
    """The clock of locks and near caches: that of the running SoloLoop, or else the real one."""
    with suppress(RuntimeError):
        if isinstance(loop := asyncio.get_running_loop(), SoloLoop):
            return loop.time()
    return real_boot_time()


def unstalled_s() -> float:
    """A real clock without the time that this thread has waited for a core. For upper bounds on
    durations in tests that need the real event loop."""
    stalled_ns = 0
    with suppress(OSError):  # this is not Linux
        stalled_ns = int(Path("/proc/thread-self/schedstat").read_text().split()[1])
    return time.monotonic() - stalled_ns / 1e9


def _another_thread_is_runnable() -> bool:
    if sys.platform == "win32":  # under Wine, /proc/self would be Wine's busy server
        return False
    own = str(threading.get_native_id())
    with suppress(OSError):  # a thread has just exited, or this is not Linux
        for thread in Path("/proc/self/task").iterdir():
            if thread.name != own and b") R " in (thread / "stat").read_bytes():
                return True
    return False
