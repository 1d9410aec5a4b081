"""Returns freed memory to the system before a node with large values outgrows its budget.

glibc takes blocks of up to 32 MiB from its heaps, in which the freed copies of large values leave
holes of hundreds of megabytes. Mapping each block separately would cost a page fault for every page
of every copy, so the holes are released only when memory runs short.
"""

from __future__ import annotations

import ctypes
import mmap
from contextlib import suppress
from pathlib import Path


def resident_bytes() -> int:
    """Returns the resident memory of this process, or 0 if the system does not tell."""
    try:
        return int(Path("/proc/self/statm").read_bytes().split()[1]) * mmap.PAGESIZE
    except OSError:
        return 0


class HeapTrimmer:
    """Releases the holes in the heap once the process uses five eighths of `memory_bytes`."""

    def __init__(self, memory_bytes: int) -> None:
        self._eighth = memory_bytes // 8
        self._lowest = 0
        """The lowest resident memory since the last release."""

    def trim_if_grown(self) -> None:
        """Releases the holes if memory is short, and has grown since the last release."""
        resident = resident_bytes()
        self._lowest = min(self._lowest, resident)
        if resident > max(self._lowest, 4 * self._eighth) + self._eighth:
            with suppress(AttributeError, OSError):  # another C library
                ctypes.CDLL(None).malloc_trim(ctypes.c_size_t(0))
            self._lowest = resident_bytes()
