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

The event loop enforces the timeouts of calls. In case the loop is blocked, for example by a
program's codec or callback, a waiting thread also checks that the loop still responds.
"""

from asyncio import AbstractEventLoop, Future, TimerHandle
from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf
from time import monotonic
from typing import Any, Final

from kvstore.client.sync.waiters import CalledFromOwnThread, new_waiter
from kvstore.errors import ClientClosed, DeadlineExceeded, KVStoreError, OutcomeUnknown
from kvstore.net.native import new_rlock, release_if_held, thread_id

THREAD_WAIT_S: Final = 0.002
"""How long the event loop waits for a thread to call again or to wake the next thread, which an
interrupted thread fails to do. The time counts from the last wake-up of a thread.
"""
THREAD_WAITS_MAX: Final = 10
"""While threads keep waking each other, new calls wait at most this many times THREAD_WAIT_S."""
RECHECK_S: Final = 0.25
SILENCE_S_MIN: Final = 0.75
"""An event loop that has not responded for this long counts as blocked."""


class ThreadCall:
    """One call that a thread has handed to the event loop and waits for."""

    __slots__ = ("arrived", "begin", "future", "is_done", "problem", "result", "silence_s")

    def __init__(self, begin: Callable[[], Future[Any]]) -> None:
        self.begin = begin
        self.future: Future[Any] | None = None
        """None unless the call is running. The event loop must be the one to free a task, because
        that runs a weakref callback, in which Python would ignore an interrupt."""
        self.result: Any = None
        self.problem: BaseException | None = None
        self.is_done = False
        self.silence_s = 0.0
        """How long the thread has waited since the event loop last responded."""
        self.arrived = new_waiter()
        """A lock that is held until the call has a result."""


class CallHandover:
    """The queues of calls and results between the calling threads and one event loop."""

    def __init__(self, loop: AbstractEventLoop, silence_s_max: float = inf) -> None:
        """A call without a timeout fails if `loop` does not respond for `silence_s_max`."""
        self._loop = loop
        self._silence_s_max = max(silence_s_max, SILENCE_S_MIN)
        self.loop_thread: int | None = None
        """The identity of the thread that runs `loop`."""
        # Reentrant, because a scan may be garbage collected while this thread holds the lock.
        self._lock = new_rlock()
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

    def run(self, begin: Callable[[], Future[Any]], timeout_s: Any = None) -> Any:
        """Calls `begin` on the event loop, blocks until its future is done, and returns the result.

        An interrupt cancels the call. So does a blocked event loop, once `timeout_s` has passed.
        """
        if thread_id() == self.loop_thread:
            raise CalledFromOwnThread(
                "Client must not be called from its own thread; use AsyncClient"
            )
        call = ThreadCall(begin)
        try:
            self._enqueue(call)
            return self.result(call, timeout_s)
        except BaseException:  # whatever a signal handler raises
            self.call_soon(partial(self._cancel, call))
            raise

    def _enqueue(self, call: ThreadCall) -> None:
        try:
            with self._lock:
                is_closed = self._is_closed
                if not is_closed:
                    self._submitted.append(call)
        except BaseException:
            release_if_held(self._lock)
            raise
        if is_closed:
            raise ClientClosed("the client is closed; nothing was done")
        if not self._done:
            self._notify_loop()

    def result(self, call: ThreadCall, timeout_s: Any = None) -> Any:
        """Waits for `call`, and returns its result or raises its error."""
        self._wait(call, timeout_s)
        if call.problem is not None:
            try:
                raise call.problem
            finally:
                call.problem = None  # its traceback refers to the call, and to the caller's values
        if not call.is_done:
            raise ClientClosed("the client was closed during the call")
        return call.result

    def _wait(self, call: ThreadCall, timeout_s: Any) -> None:
        waited_s = 0.0  # counted in steps, so that a pause of the whole process does not count
        try:
            while not call.arrived.acquire(True, RECHECK_S):
                if call.is_done or self._loop.is_closed():
                    break
                waited_s += RECHECK_S
                call.silence_s += RECHECK_S
                if isinstance(timeout_s, (int, float)):
                    is_overdue = waited_s >= timeout_s and call.silence_s >= SILENCE_S_MIN
                else:
                    is_overdue = call.silence_s >= self._silence_s_max
                if is_overdue:
                    raise self._give_up(call)
                self.call_soon(partial(self._respond, call))
        finally:
            if not self._wake_next():
                self._is_waking = False
                if self._submitted and not self._are_threads_prompt:
                    self._notify_loop()  # otherwise this thread's next call wakes the loop

    def _give_up(self, call: ThreadCall) -> KVStoreError:
        """Withdraws `call` from a blocked event loop if possible, and returns the call's error."""
        problem = "the client's thread is blocked, perhaps by a codec or a callback"
        try:
            self._submitted.remove(call)
        except ValueError, IndexError, RuntimeError:  # the event loop is taking calls out
            return OutcomeUnknown(f"{problem}; a write may have been applied")
        return DeadlineExceeded(f"{problem}; nothing was done")

    def close(self) -> None:
        """Refuses further calls.

        The event loop still starts the calls that were already accepted, before any work that
        is scheduled later.
        """
        with self._lock:
            self._is_closed = True
        self.call_soon(self.start_submitted)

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
            self.call_soon(self.start_submitted)

    def call_soon(self, function: Callable[[], object]) -> None:
        """Schedules `function` on the event loop, unless the loop has ended."""
        try:
            self._loop.call_soon_threadsafe(function)
        except RuntimeError:
            if not self._loop.is_closed():
                raise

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
            try:
                call = self._submitted.popleft()
            except IndexError:  # its thread has just given up
                break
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

    def _respond(self, call: ThreadCall) -> None:
        """Shows the thread of `call` that the event loop is running, and makes up for a lost
        wake-up."""
        call.silence_s = 0.0
        if self._submitted:
            self.start_submitted()

    def _cancel(self, call: ThreadCall) -> None:
        self.start_submitted()
        if call.future is not None:
            call.future.cancel()

    def _on_call_done(self, call: ThreadCall, _future: Future[Any] | None = None) -> None:
        """Wakes the thread that waits for `call`, or queues it to be woken by another thread."""
        future, call.future = call.future, None
        if future is not None:
            if future.cancelled():
                call.problem = ClientClosed("the client was closed during the call")
            else:
                call.problem = future.exception()  # raised in the calling thread
                if call.problem is None:
                    call.result = future.result()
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
