"""Passes calls from threads to an event loop, and the results back.

Thread switches are the main cost, because every thread needs the GIL. Three rules limit that
cost:

- When many threads have results, the event loop wakes only the first, and each wakes the next.
- A thread that submits a call does not wake the event loop while other threads are still to be
  woken. The last thread wakes the loop for all of them, so the client can batch their calls.
- When a node responds, the calls that were waiting for that response are not sent at once. The
  loop first lets the threads that got results submit their next calls. It stops waiting if
  those threads do not call again soon.

A signal handler may raise an exception between any two steps of a thread, as Ctrl-C does. The
interrupted thread may then fail to wake the event loop or the next thread. So a thread wakes
the event loop whenever an exception ends its call, and every waiting thread checks for its own
result at least every RECHECK_S.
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

THREAD_WAIT_S: Final = 0.002
"""How long the event loop waits for a thread to call again or to wake the next thread, which an
interrupted thread fails to do. The time counts from the last wake-up of a thread.
"""
THREAD_WAITS_MAX: Final = 10
"""While threads keep waking each other, new calls wait at most this many times THREAD_WAIT_S."""
RECHECK_S: Final = 0.25


class ThreadCall:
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


class CallHandover:
    """The queues of calls and results between the calling threads and one event loop."""

    def __init__(self, loop: AbstractEventLoop) -> None:
        self._loop = loop
        self.loop_thread: int | None = None
        """The identity of the thread that runs `loop`."""
        # Reentrant, because a scan may be garbage collected while this thread holds the lock.
        self._lock = RLock()
        self._is_closed = False
        self._submitted: deque[ThreadCall] = deque()
        """Calls that the event loop has not seen yet."""
        self._done: deque[ThreadCall] = deque()
        """Finished calls whose threads have not been woken yet."""
        self._is_loop_notified = False
        """Whether the event loop is already scheduled to process `_submitted`."""
        self._is_waking = False
        """A thread was woken, and will wake the next one."""
        self._awaited_since_s: float | None = None
        """When the event loop began to wait for the next calls of the threads that it woke; None if
        it is not waiting."""
        self._woken_s = 0.0
        """When the last thread was woken."""
        self._are_threads_prompt = False
        """Whether the most recently woken threads called again within THREAD_WAIT_S."""
        self._postponed: list[Callable[[], object]] = []
        """Functions to run after the next calls of the woken threads."""
        self._timer: TimerHandle | None = None

    # --- threads

    def run(self, begin: Callable[[], Future[Any]]) -> Any:
        """Calls `begin` on the event loop, blocks until its future is done, and returns the result.

        An interrupt cancels the call.
        """
        if get_ident() == self.loop_thread:
            raise RuntimeError("Client must not be called from its own thread; use AsyncClient")
        call = ThreadCall(begin)
        try:
            self._enqueue(call)
            return self.result(call)
        except BaseException:  # whatever a signal handler raises
            self._call_soon(partial(self._cancel, call))
            raise

    def submit(self, begin: Callable[[], Future[Any]]) -> ThreadCall:
        """Schedules `begin` on the event loop, and returns without waiting. Raises ClientClosed."""
        call = ThreadCall(begin)
        self._enqueue(call)
        return call

    def _enqueue(self, call: ThreadCall) -> None:
        with self._lock:
            if self._is_closed:
                raise ClientClosed("the client is closed; nothing was done")
            self._submitted.append(call)
        if not self._done:
            self._notify_loop()

    def result(self, call: ThreadCall) -> Any:
        """Waits for `call`, and returns its result or raises its error."""
        self._wait(call)
        if call.problem is not None:
            raise call.problem
        if call.future is None or call.future.cancelled():
            raise ClientClosed("the client was closed during the call")
        return call.future.result()

    def _wait(self, call: ThreadCall) -> None:
        try:
            while not call.arrived.acquire(True, RECHECK_S):
                if call.is_done or self._loop.is_closed():
                    break
                if self._submitted:
                    self._call_soon(self.start_submitted)
        finally:
            if not self._wake_next():
                self._is_waking = False
                if self._submitted and not self._are_threads_prompt:
                    self._notify_loop()  # otherwise this thread's next call wakes the loop

    def close(self) -> None:
        """Refuses further calls.

        The event loop still starts the calls that were already accepted, before any work that
        is scheduled later.
        """
        with self._lock:
            self._is_closed = True
        self._loop.call_soon_threadsafe(self.start_submitted)

    def on_loop_stopped(self) -> None:
        """Wakes all waiting threads, because the event loop has stopped."""
        self.loop_thread = None  # another thread may reuse the id
        self._done += self._submitted
        self._submitted.clear()
        while self._wake_next():
            pass

    def _notify_loop(self) -> None:
        if not self._is_loop_notified:
            self._is_loop_notified = True
            self._call_soon(self.start_submitted)

    def _call_soon(self, function: Callable[[], object]) -> None:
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

    def after_callers(self, function: Callable[[], object]) -> None:
        """Defers `function` so that threads that just got results can make their next calls
        first."""
        self._loop.call_soon(self._run_or_postpone, function)

    def _run_or_postpone(self, function: Callable[[], object]) -> None:
        if self._awaited_since_s is not None and self._are_threads_prompt:
            self._postponed.append(function)
            self._arm_timer()
        else:
            function()

    def start_submitted(self) -> None:
        """Starts the calls that threads have handed over."""
        self._is_loop_notified = False
        if self._awaited_since_s is not None:
            self._are_threads_prompt = monotonic() - self._woken_s < THREAD_WAIT_S
            self._awaited_since_s = None
        while self._submitted:
            call = self._submitted.popleft()
            try:
                call.future = call.begin()
            except Exception as problem:  # raised in the calling thread
                call.problem = problem
                self._on_call_done(call)
            else:
                call.future.add_done_callback(partial(self._on_call_done, call))
        postponed, self._postponed = self._postponed, []
        for function in postponed:
            function()

    def _cancel(self, call: ThreadCall) -> None:
        self.start_submitted()
        if call.future is not None:
            call.future.cancel()

    def _on_call_done(self, call: ThreadCall, _future: Future[Any] | None = None) -> None:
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
        self._arm_timer()

    def _arm_timer(self) -> None:
        if self._timer is None:
            self._timer = self._loop.call_later(THREAD_WAIT_S, self._on_timer)

    def _on_timer(self) -> None:
        """Takes over if a thread that was woken with its result does not continue in time.

        Such a thread normally wakes the next waiting thread, or has the event loop start the
        submitted calls. This timer callback does both instead, so that no call is stuck.
        """
        self._timer = None
        now_s, since_s = monotonic(), self._awaited_since_s
        if since_s is not None:
            left_s = (
                min(self._woken_s + THREAD_WAIT_S, since_s + THREAD_WAITS_MAX * THREAD_WAIT_S)
                - now_s
            )
            if left_s > 0:  # the threads are still at work
                self._timer = self._loop.call_later(left_s, self._on_timer)
                return
        if self._wake_next():
            self._arm_timer()
        if self._submitted or self._postponed:
            self.start_submitted()
