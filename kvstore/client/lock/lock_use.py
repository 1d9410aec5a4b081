"""Finds mistakes in how a program uses one lock object, in the task or thread of the call."""

from __future__ import annotations

import asyncio
import sys
from typing import Final
from weakref import WeakSet

from kvstore.client.usage import ExpectedUse, current_caller
from kvstore.operations.warning import package_of, user_frame, warn

_SCHEDULERS: Final = ("asyncio", "concurrent", "uvloop")


class LockUse:
    """Remembers which task or thread has acquired a lock object, and which it has refused."""

    def __init__(self, name: bytes) -> None:
        self._name = name
        problem = "the lock was never acquired. Use it in a `with` block, or call `acquire`"
        self.expected = ExpectedUse("lock", name, problem, may_be_kept=True)
        self._acquirer: object = None
        self._refused: WeakSet[object] = WeakSet()

    def check_acquire(self, caller: object, *, is_in_use: bool) -> None:
        """Records a call of `acquire`. Raises RuntimeError if the object `is_in_use`."""
        self.expected.mark_used()
        if is_in_use:
            refusal = RuntimeError(
                f"this object for lock {self._name!r} is in use: it holds the lock, or waits for"
                " it. Call kv.lock once in each thread or task"
            )
            if caller is not self._acquirer:
                vars(refusal)["refused_by"] = id(self)
                self._refused.add(caller)
            raise refusal
        self._acquirer = caller
        self._refused.clear()

    def may_release(self, *, is_held: bool) -> bool:
        """Returns False in the `finally` of a caller that was refused: the lock is another's.

        Warns if the release is probably a mistake.
        """
        self.expected.mark_used()
        if getattr(sys.exception(), "refused_by", None) == id(self):
            return False
        if self._acquirer is None:
            problem = (
                "this lock object has acquired nothing, so `release` does nothing. Keep the object"
                " that acquired the lock, and release that one"
            )
            warn("lock", self._name, problem)
        elif is_held and (current_caller() in self._refused or self._is_held_by_other_task()):
            problem = (
                "another task or thread acquired this lock object, and may still rely on it. Call"
                " `lock` in each. To hand a lock over, enter it in an ExitStack, and pass that on"
            )
            warn("lock", self._name, problem)
        return True

    def _is_held_by_other_task(self) -> bool:
        """Threads do not count, because pools run the steps of one job in different threads."""
        task = self._acquirer
        if not isinstance(task, asyncio.Task) or task.done() or task is current_caller():
            return False
        return package_of(user_frame()) not in _SCHEDULERS  # as in `shield(lock.release())`
