"""Passes calls from threads to an event loop, and the results back.

Thread switches cost the most, because every thread needs the GIL. So when many threads have
results, each thread wakes the next one. And while others are about to wake, a thread does not wake
the event loop for its next call: the last thread does that for all, and the client batches the
calls.

Calls that were queued behind a node's response are sent after the next calls of the threads that
got this response. If those threads do not call again soon, the loop stops waiting for them.

A signal handler may raise an exception between any two steps of a thread, as Ctrl-C does. That
thread may then fail to wake the event loop or the next thread. So it wakes the event loop on its
way out, and no thread waits longer than RECHECK_S without checking for itself.
"""

from __future__ import annotations

from asyncio import AbstractEventLoop, Future, TimerHandle
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from threading import Lock, RLock, get_ident
from time import monotonic
from typing import Any, Final

from kvstore.errors import ClientClosed

LOOK_S: Final = 0.002
"""How long the event loop waits for a thread to call again or to wake the next thread, which an
interrupted thread fails to do. The time counts from the last wake-up of a thread.
"""
LOOKS_MAX: Final = 10
"""While threads keep waking each other, new calls wait at most this many times LOOK_S."""
RECHECK_S: Final = 0.25


class Call:
    """One call that a thread has handed to the event loop and waits for."""

    __slots__ = ("arrived", "begin", "future", "is_done", "problem")

    def __init__(self, begin: Callable[[], Future[Any]]) -> None:
        self.begin = begin
        self.future: Future[Any] | None = None
        """None until the event loop has started the call."""
        self.problem: Exception | None = None
        """The error that kept the call from starting."""
        self.is_done = False
        self.arrived = Lock()
        """A lock that is held until the call has a result."""
        self.arrived.acquire()


class Handover:
    """The queues of calls and results between the calling threads and one event loop."""

    def __init__(self, loop: AbstractEventLoop) -> None:
        self._loop = loop
        self.loop_thread: int | None = None
        """The identity of the thread that runs `loop`."""
        # Reentrant, because a scan may be garbage collected while this thread holds the lock.
        self._lock = RLock()
        self._is_closed = False
        self._begun: deque[Call] = deque()
        """Calls that the event loop has not seen yet."""
        self._done: deque[Call] = deque()
        """Finished calls whose threads have not been woken yet."""
        self._is_called = False
        """Whether the event loop is already scheduled to process `_begun`."""
        self._is_waking = False
        """A thread was woken, and will wake the next one."""
        self._awaited_since_s: float | None = None
        """When the event loop began to wait for the next calls of the threads that it woke; None if
        it is not waiting."""
        self._woken_s = 0.0
        """When the last thread was woken."""
        self._are_prompt = False
        """Whether the most recently woken threads called again within LOOK_S."""
        self._postponed: list[Callable[[], object]] = []
        """Functions to run after the next calls of the woken threads."""
        self._timer: TimerHandle | None = None

    # --- threads

    def ask(self, begin: Callable[[], Future[Any]]) -> Any:
        """Calls `begin` on the event loop, blocks until its future is done, and returns the result.

        An interrupt cancels the call.
        """
        if get_ident() == self.loop_thread:
            raise RuntimeError("Client must not be called from its own thread; use AsyncClient")
        call = Call(begin)
        try:
            self._submit(call)
            return self.result(call)
        except BaseException:  # whatever a signal handler raises
            self._soon(partial(self._cancel, call))
            raise

    def begin(self, begin: Callable[[], Future[Any]]) -> Call:
        """Schedules `begin` on the event loop, and returns without waiting. Raises ClientClosed."""
        call = Call(begin)
        self._submit(call)
        return call

    def _submit(self, call: Call) -> None:
        with self._lock:
            if self._is_closed:
                raise ClientClosed("the client is closed; nothing was done")
            self._begun.append(call)
        if not self._done:
            self._call_loop()

    def result(self, call: Call) -> Any:
        """Waits for `call`, and returns its result or raises its error."""
        self._wait(call)
        if call.problem is not None:
            raise call.problem
        if call.future is None or call.future.cancelled():
            raise ClientClosed("the client was closed during the call")
        return call.future.result()

    def _wait(self, call: Call) -> None:
        try:
            while not call.arrived.acquire(True, RECHECK_S):
                if call.is_done or self._loop.is_closed():
                    break
                if self._begun:
                    self._soon(self.take)
        finally:
            if not self._wake_next():
                self._is_waking = False
                if self._begun and not self._are_prompt:
                    self._call_loop()  # otherwise this thread's next call wakes the loop

    def close(self) -> None:
        """Refuses further calls. The event loop starts the accepted calls before any later work."""
        with self._lock:
            self._is_closed = True
        self._loop.call_soon_threadsafe(self.take)

    def end(self) -> None:
        """Wakes all waiting threads, because the event loop has stopped."""
        self.loop_thread = None  # another thread may reuse the id
        self._done += self._begun
        self._begun.clear()
        while self._wake_next():
            pass

    def _call_loop(self) -> None:
        if not self._is_called:
            self._is_called = True
            self._soon(self.take)

    def _soon(self, function: Callable[[], object]) -> None:
        with suppress(RuntimeError):  # the event loop has ended
            self._loop.call_soon_threadsafe(function)

    def _wake_next(self) -> bool:
        """Wakes the next thread. Returns False if there is none."""
        try:
            self._done.popleft().arrived.release()
        except IndexError:
            return False
        self._woken_s = monotonic()
        return True

    # --- the event loop

    def behind_callers(self, function: Callable[[], object]) -> None:
        """Defers `function` until the threads that just got results could make their next calls."""
        self._loop.call_soon(self._call_behind, function)

    def _call_behind(self, function: Callable[[], object]) -> None:
        if self._awaited_since_s is not None and self._are_prompt:
            self._postponed.append(function)
            self._look_later()
        else:
            function()

    def take(self) -> None:
        """Starts the calls that threads have handed over."""
        self._is_called = False
        if self._awaited_since_s is not None:
            self._are_prompt = monotonic() - self._woken_s < LOOK_S
            self._awaited_since_s = None
        while self._begun:
            call = self._begun.popleft()
            try:
                call.future = call.begin()
            except Exception as problem:  # raised in the calling thread
                call.problem = problem
                self._end(call)
            else:
                call.future.add_done_callback(partial(self._end, call))
        postponed, self._postponed = self._postponed, []
        for function in postponed:
            function()

    def _cancel(self, call: Call) -> None:
        self.take()
        if call.future is not None:
            call.future.cancel()

    def _end(self, call: Call, _future: Future[Any] | None = None) -> None:
        """Wakes the thread that waits for `call`, or queues it to be woken by another thread."""
        call.is_done = True
        if self._awaited_since_s is None:
            self._awaited_since_s = monotonic()
        if not self._is_waking:
            self._is_waking = True
            self._woken_s = monotonic()
            call.arrived.release()
            return
        self._done.append(call)
        self._look_later()

    def _look_later(self) -> None:
        if self._timer is None:
            self._timer = self._loop.call_later(LOOK_S, self._make_up)

    def _make_up(self) -> None:
        """Keeps calls moving if the threads that were woken with results do not act in time.

        Such a thread normally wakes the next thread or the event loop. This timer callback does
        both in its place.
        """
        self._timer = None
        now_s, since_s = monotonic(), self._awaited_since_s
        if since_s is not None:
            left_s = min(self._woken_s + LOOK_S, since_s + LOOKS_MAX * LOOK_S) - now_s
            if left_s > 0:  # the threads are still at work
                self._timer = self._loop.call_later(left_s, self._make_up)
                return
        if self._wake_next():
            self._look_later()
        if self._begun or self._postponed:
            self.take()
