"""Closes the clients that a program leaves open, after all of its exit handlers have run."""

from __future__ import annotations

import atexit
from collections.abc import Callable
from typing import Final

closers: Final[set[Callable[[], None]]] = set()
"""A function for each open client, which closes that client and removes itself from this set."""


class _LastExitHandler:
    """Acts when `atexit` drops its handlers, which it does once it has called them all.

    An ordinary handler would run before those that the program registered earlier.
    """

    _is_exiting = False

    def __call__(self) -> None:
        self._is_exiting = True

    def __del__(self) -> None:
        if self._is_exiting:  # multiprocessing also drops the handlers, in each new child
            for close in list(closers):
                close()


atexit.register(_LastExitHandler())
