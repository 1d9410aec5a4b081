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

_told: Final[WeakKeyDictionary[Any, Callable[[Any], None]]] = WeakKeyDictionary()


def tell_in_child(copied: T, on_fork: Callable[[T], None]) -> None:
    """Registers `on_fork(owner)` to be called in every forked child, before anything else.

    The registration does not keep `owner` alive.
    """
    _told[copied] = on_fork


def cut_off(descriptors: Iterable[int]) -> None:
    """Points `descriptors` at /dev/null in this process, so later writes and closes are harmless.

    Closing them instead would let their numbers be reused for other files.
    """
    nowhere = os.open(os.devnull, os.O_RDWR)
    for descriptor in descriptors:
        os.dup2(nowhere, descriptor, inheritable=False)
    os.close(nowhere)


def _tell() -> None:
    for copied, on_fork in list(_told.items()):
        on_fork(copied)


if hasattr(os, "register_at_fork"):  # Windows does not fork
    os.register_at_fork(after_in_child=_tell)
