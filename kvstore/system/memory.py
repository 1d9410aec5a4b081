"""Frees the unused memory of a command's process whenever the process has grown.

Python's garbage collector counts objects, not bytes, so a few reference cycles with large values
can hold a gigabyte. And freed values leave holes of hundreds of megabytes in glibc's heaps.

Only commands use this module. The client library leaves its program's collector alone.

On Linux, every long-running command collects and calls `malloc_trim` when it is 64 MiB above its
lowest size, or a node an eighth of its budget if that is less. It then rests 20 times as long as
that took, or 400 times while it stays below its size before the release: a busy process takes the
pages right back, which costs page faults and lowers no peak. The collection skips the objects that
a node with thousands of callers has frozen (system/collector.py), because visiting them would cause
elections. A fixed mmap threshold saved more memory, but a get of many values then timed out.
"""

import asyncio
import gc
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from mmap import PAGESIZE
from time import monotonic, thread_time
from typing import Final

GROWTH_BYTES_MAX: Final = 64 << 20
REST_FACTOR: Final = 20
"""The pause after a release, as a multiple of the CPU time that the release took."""
LONG_REST_FACTOR: Final = 400
"""The same multiple while the process only returns to its size before the release."""
CHECK_INTERVAL_S: Final = 0.05


def resident_bytes() -> int:
    """Returns the resident memory of this process; 0 if the system does not report it."""
    with suppress(OSError), open("/proc/self/statm", "rb", buffering=0) as file:
        return int(file.read(256).split()[1]) * PAGESIZE
    return 0


def release_memory() -> None:
    """Collects garbage, except for frozen objects, and returns free pages to the system."""
    gc.collect()
    with suppress(ImportError, AttributeError, OSError):  # no ctypes, or another C library
        import ctypes  # noqa: PLC0415 - most commands never get here

        ctypes.CDLL(None).malloc_trim(ctypes.c_size_t(0))


class MemoryReleaser:
    """Releases memory when the process is `growth_bytes_max` above its lowest size.

    A busy process takes released pages right back, which costs page faults and lowers no peak. So
    the releaser rests longer while the process stays within its recent peak.
    """

    def __init__(self, growth_bytes_max: int) -> None:
        self._growth_bytes_max = growth_bytes_max
        self._lowest_bytes = resident_bytes()
        """The lowest resident memory since the last release."""
        self._peak_bytes = 0
        """The size at the last release that came without a long rest. A size that was reached
        during a long rest does not count, or garbage would raise this limit step by step."""
        self._rests_until_s = self._rests_long_until_s = 0.0
        self._has_rested_long = False

    def check(self) -> None:
        """Releases memory if the process has grown, unless the last release is too recent."""
        resident, now_s = resident_bytes(), monotonic()
        self._lowest_bytes = min(self._lowest_bytes, resident)
        if resident - self._lowest_bytes < self._growth_bytes_max or now_s < self._rests_until_s:
            return
        if resident <= self._peak_bytes and now_s < self._rests_long_until_s:
            self._has_rested_long = True
            return
        if not self._has_rested_long:
            self._peak_bytes = resident
        self._release()

    def _release(self) -> None:
        began_s = thread_time()
        release_memory()
        took_s, now_s = thread_time() - began_s, monotonic()
        self._rests_until_s = now_s + REST_FACTOR * took_s
        self._rests_long_until_s = now_s + LONG_REST_FACTOR * took_s
        self._lowest_bytes, self._has_rested_long = resident_bytes(), False


@contextmanager
def releasing_memory(growth_bytes_max: int = GROWTH_BYTES_MAX) -> Iterator[None]:
    """Runs a MemoryReleaser on the current event loop during the `with` block."""
    loop, releaser = asyncio.get_running_loop(), MemoryReleaser(growth_bytes_max)
    timer: asyncio.TimerHandle

    def check() -> None:
        nonlocal timer
        timer = loop.call_later(CHECK_INTERVAL_S, check)
        releaser.check()

    timer = loop.call_later(CHECK_INTERVAL_S, check)
    try:
        yield
    finally:
        timer.cancel()
