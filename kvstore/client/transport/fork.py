"""Keeps clients usable in a process that is forked.

The child of a fork has none of its parent's threads. It shares the parent's sockets, and would draw
the same random numbers: so what has one of these cannot simply go on there.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from typing import Any, Final, TypeVar
from weakref import WeakKeyDictionary

T = TypeVar("T")

_told: Final[WeakKeyDictionary[Any, Callable[[Any], None]]] = WeakKeyDictionary()


def tell_in_child(copied: T, on_fork: Callable[[T], None]) -> None:
    """Has `on_fork(copied)` called in every child, before anything else runs there."""
    _told[copied] = on_fork


def cut_off(descriptors: Iterable[int]) -> None:
    """Has `descriptors` lead nowhere in this process, whoever writes to them or closes them later.

    If they were closed, their numbers would soon name other files.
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
