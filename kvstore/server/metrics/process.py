"""Reads the standard `process_*` metrics."""

import os
from contextlib import suppress
from typing import Final

_FILES: Final = "/proc/self/fd"


def open_files() -> int:
    """Returns the number of open file descriptors; 0 if the system does not report it."""
    with suppress(OSError):
        return len(os.listdir(_FILES)) - 1  # minus the descriptor used for the listing
    return 0
