"""Keeps clients usable after a fork.

A forked child has none of its parent's threads, shares its sockets, and would draw the same random
numbers. Objects that own any of these must be reset in the child.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from typing import Any, Final, TypeVar
from weakref import WeakKeyDictionary

T = TypeVar("T")

_fork_handlers: Final[WeakKeyDictionary[Any, Callable[[Any], None]]] = WeakKeyDictionary()


def register_fork_handler(owner: T, on_fork: Callable[[T], None]) -> None:
    """Registers `on_fork(owner)` to be called in every forked child, before anything else.

    The registration does not keep `owner` alive.
    """
    _fork_handlers[owner] = on_fork


def redirect_to_devnull(descriptors: Iterable[int]) -> None:
    """Points `descriptors` at /dev/null in this process, so later writes and closes are harmless.

    Closing them instead would let their numbers be reused for other files.
    """
    devnull = os.open(os.devnull, os.O_RDWR)
    for descriptor in descriptors:
        os.dup2(devnull, descriptor, inheritable=False)
    os.close(devnull)


def _run_fork_handlers() -> None:
    for owner, on_fork in list(_fork_handlers.items()):
        on_fork(owner)


if hasattr(os, "register_at_fork"):  # Windows does not fork
    os.register_at_fork(after_in_child=_run_fork_handlers)
