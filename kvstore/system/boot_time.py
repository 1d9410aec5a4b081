"""A monotonic clock that keeps counting while the machine is suspended."""

import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final


def _best_clock() -> Callable[[], float]:
    # macOS has no CLOCK_BOOTTIME, but its CLOCK_MONOTONIC includes suspension. Windows has neither,
    # and its own monotonic clock includes suspension.
    for name in ("CLOCK_BOOTTIME", "CLOCK_MONOTONIC"):
        clock = getattr(time, name, None)
        if clock is not None:
            with suppress(OSError):
                time.clock_gettime(clock)
                return partial(time.clock_gettime, clock)
    return time.monotonic


boot_time: Final = _best_clock()
"""Returns monotonic seconds, including time spent suspended, during which TTLs on other machines
keep running. On Linux, the event loop's clock stops while the machine is suspended."""
