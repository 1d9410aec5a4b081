"""Keeps clients usable after a fork.

A forked child has none of its parent's threads, shares its sockets, and would draw the same random
numbers. Objects that own any of these must be reset in the child.
"""

import os
from collections.abc import Callable, Iterable
from threading import RLock
from typing import Any, Final
from weakref import ref

from kvstore.net.native import new_rlock

_fork_handlers: Final[dict[ref[Any], Callable[[Any], None]]] = {}
pid = os.getpid()
"""The process that the registered objects belong to."""
_resetting: Final[dict[int, RLock]] = {}
"""A lock for each process, so that no process inherits its lock from a thread that holds it."""


def register_fork_handler[T](owner: T, on_fork: Callable[[T], None]) -> None:
    """Registers `on_fork(owner)` to be called in every forked child, before it uses a client.

    The registration does not keep `owner` alive.
    """
    reset_if_forked()
    # The callback is built in. If it were Python code, an interrupt in it would be ignored.
    _fork_handlers[ref(owner, _fork_handlers.pop)] = on_fork


def reset_if_forked() -> None:
    """Calls the fork handlers, if this process is a child in which they have not run yet.

    Every use of a blocking client begins here, because uWSGI forks without telling Python.
    """
    global pid  # noqa: PLW0603 - a fact about the process
    current = os.getpid()
    if current == pid:
        return
    with _resetting.setdefault(current, new_rlock()):
        if current != pid:
            for reference, on_fork in _fork_handlers.copy().items():
                if (owner := reference()) is not None:
                    on_fork(owner)
            pid = current


def redirect_to_devnull(descriptors: Iterable[int]) -> None:
    """Points `descriptors` at /dev/null in this process, so later writes and closes are harmless.

    Closing them instead would let their numbers be reused for other files.
    """
    devnull = os.open(os.devnull, os.O_RDWR)
    for descriptor in descriptors:
        os.dup2(devnull, descriptor, inheritable=False)
    os.close(devnull)


if hasattr(os, "register_at_fork"):  # Windows does not fork
    os.register_at_fork(after_in_child=reset_if_forked)
