"""The asyncio event loop of one simulated process, on virtual time and with its own clock.

Each process has its own loop, so that it can be paused (due callbacks are kept), killed (they are
dropped) or given a clock with a different rate. Its code notices no more of this than in a real
process. Existing virtual-time loops (looptime, aiotools) have a single clock and no processes.
"""

import asyncio
import contextlib
import gc
import sys
from collections import deque
from collections.abc import Callable, Coroutine, Generator, Iterator
from contextvars import Context
from math import ceil
from typing import Any, ClassVar, Final

from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.runtime.kernel import (
    NS_PER_S,
    Kernel,
    ScheduledEvent,
    SimulatedProcess,
)

# asyncio's types require an AbstractEventLoop, but it uses only part of that interface.
_set_running_loop: Final[Any] = asyncio._set_running_loop
_new_future: Final[Callable[..., asyncio.Future[Any]]] = asyncio.Future
_new_task: Final[Callable[..., asyncio.Task[Any]]] = asyncio.Task

_EXECUTOR_S: Final = 0.001
"""The simulated duration of work in a thread."""
_TASKS_PRUNED_AT: Final = 512
_CLOSES_MAX: Final = 100


class ProcessLoop:
    """The event loop of one process. `rate` is its clock's local seconds per virtual second.

    Implements the parts of AbstractEventLoop that are used, but does not inherit from it, so that
    it can be compiled.
    """

    get_debug: ClassVar = bool
    """Returns False. Every future calls this, so it is a builtin rather than a Python function."""

    def __init__(self, kernel: Kernel, name: str, rate: float = 1.0, start_s: float = 0.0) -> None:
        self.kernel: Final = kernel
        self.name: Final = name
        self.rate: Final = rate
        self.is_dead = False
        self.is_paused = False
        self._pauses = 0
        self._origin_ns = kernel.now_ns
        self._start_s = start_s
        self._soon = kernel.schedule_now
        self._held: deque[_Handle] = deque()
        self._tasks: list[asyncio.Task[Any]] = []
        self._prune_at = _TASKS_PRUNED_AT

    def __repr__(self) -> str:
        return f"<ProcessLoop of {self.name}>"

    # Process control

    def pause(self) -> None:
        """Suspends the process, like SIGSTOP, until each such call has had its `resume`."""
        self._pauses += 1
        self.is_paused = True

    def resume(self) -> None:
        """Resumes the process, starting with the callbacks that became due during the pause."""
        self._pauses -= 1
        if self._pauses:
            return
        self.is_paused = False
        if self._held:
            self._soon(_Handle(self, self._run_held, ()))

    def _run_held(self) -> None:
        """Runs the deferred callbacks in order. After a new pause, the rest keep their places."""
        while self._held and not self.is_paused and self.kernel.violation is None:
            self._held.popleft().run()

    def kill(self) -> None:
        """Ends the process: none of its callbacks runs again."""
        self.is_dead = True
        self._held.clear()

    def jump_clock(self, ahead_s: float) -> None:
        """Makes the clock jump ahead by `ahead_s`."""
        self._start_s += ahead_s
        self.kernel.advance_timers(self, int(ahead_s / self.rate * NS_PER_S))

    def dispose(self) -> None:
        """Closes leftover coroutines, so that none runs or warns during garbage collection."""
        self._prune()
        self.kill()
        _set_running_loop(self)
        try:
            with unraisable_errors_ignored():
                for task in self._tasks:
                    if not task.done():
                        task._log_destroy_pending = False  # type: ignore[attr-defined]
                        _close_coroutine(task)
                self._tasks.clear()
        finally:
            _set_running_loop(None)

    def deliver(self, callback: Callable[[], object]) -> None:
        """Runs the callback for an external event at once, unless the process is paused.

        A paused process runs the callback when it resumes. Otherwise the callback can bypass
        the queue, because no other callback is due when an external event happens.
        """
        if self.is_dead:
            return
        if self.is_paused:
            self.defer_until_resumed(_Handle(self, callback, ()))
            return
        _set_running_loop(self)
        try:
            callback()
        except Exception as problem:
            self.call_exception_handler({"message": f"{callback!r} raised", "exception": problem})

    def defer_until_resumed(self, handle: _Handle) -> None:
        """Keeps a callback that became due during a pause."""
        self._held.append(handle)

    # The event loop

    def time(self) -> float:
        """Returns the time on this process's clock, in seconds."""
        return self._start_s + (self.kernel.now_ns - self._origin_ns) * self.rate / NS_PER_S

    def call_soon[*Ts](
        self,
        callback: Callable[[*Ts], object],
        *args: *Ts,
        context: Context | None = None,
    ) -> _Handle:
        """Schedules `callback` for the current instant."""
        if context is None:
            handle = _Handle(self, callback, args)
        else:  # the step of a task, which must not see the context variables of other tasks
            handle = _Handle(self, context.run, (callback, *args))
        if not self.is_dead:
            self._soon(handle)
        return handle

    def call_soon_threadsafe[*Ts](self, callback: Callable[[*Ts], object], *args: *Ts) -> _Handle:
        """Does the same as `call_soon`, since the simulation has only one thread."""
        return self.call_soon(callback, *args)

    def call_later[*Ts](
        self,
        delay: float,
        callback: Callable[[*Ts], object],
        *args: *Ts,
        context: Context | None = None,
    ) -> _Handle:
        """Schedules `callback` to run after `delay` local seconds."""
        return self._call_in(delay, callback, args)

    def call_at[*Ts](
        self,
        when: float,
        callback: Callable[[*Ts], object],
        *args: *Ts,
        context: Context | None = None,
    ) -> _Handle:
        """Schedules `callback` for the local time `when`."""
        return self._call_in(when - self.time(), callback, args)

    def _call_in(
        self, delay_s: float, callback: Callable[..., object], args: tuple[Any, ...]
    ) -> _Handle:
        handle = _Handle(self, callback, args)
        # Round up, so that a timer never fires early.
        handle.due_ns = self.kernel.now_ns + ceil(delay_s / self.rate * NS_PER_S)
        if not self.is_dead:
            self.kernel.schedule_at(handle.due_ns, handle)
        return handle

    def run_in_executor[T, *Ts](
        self,
        executor: object,
        func: Callable[[*Ts], T],
        *args: *Ts,
    ) -> asyncio.Future[T]:
        """Runs `func` after a short delay, in the simulation's only thread."""
        future: asyncio.Future[T] = self.create_future()

        def work() -> None:
            if future.done():
                return
            try:
                future.set_result(func(*args))
            except Exception as problem:
                future.set_exception(problem)

        self.call_later(_EXECUTOR_S, work)
        return future

    def create_future(self) -> asyncio.Future[Any]:
        """Returns a future that is bound to this loop."""
        return _new_future(loop=self)

    def create_task[T](
        self,
        coro: Generator[Any, None, T] | Coroutine[Any, Any, T],
        *,
        name: str | None = None,
        context: Context | None = None,
    ) -> asyncio.Task[T]:
        """Starts a task, and keeps a reference to it for `dispose`."""
        task: asyncio.Task[T] = _new_task(coro, loop=self, name=name, context=context)
        self._tasks.append(task)
        if len(self._tasks) >= self._prune_at:
            self._prune()
        return task

    def spawn(self, coro: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs `coro` in the background. An exception from it counts as a bug."""
        task = self.create_task(coro)
        task.add_done_callback(self._report_exception)
        return task

    def _prune(self) -> None:
        """Drops finished tasks.

        If a task failed, and nothing is left that could retrieve its exception, the exception
        is reported as a bug.
        """
        left: list[asyncio.Task[Any]] = []
        unseen: list[asyncio.Task[Any]] = []
        for task in self._tasks:
            if not task.done():
                left.append(task)
            elif task._log_traceback:
                unseen.append(task)
        self._tasks = left
        while unseen:
            task = unseen.pop()
            # A gather keeps its tasks and retrieves their results once all are done. Reference
            # counts would be faster, but they differ between compiled and interpreted code.
            if gc.get_referrers(task):
                left.append(task)
            else:
                self._report_exception(task)
        self._prune_at = max(_TASKS_PRUNED_AT, 2 * len(left))

    def _report_exception(self, task: asyncio.Task[Any]) -> None:
        problem = None if task.cancelled() else task.exception()
        if problem is not None:
            self.call_exception_handler({"message": f"{task!r} raised", "exception": problem})

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Ends the run, because an unhandled exception is a bug."""
        if self.is_dead:
            return
        problem = context.get("exception")
        if isinstance(problem, Violation):
            self.kernel.fail(problem)
            return
        detail = f"{self.name}: {problem!r}" if problem else f"{self.name}: {context['message']}"
        violation = Violation("every error is handled", detail)
        violation.__cause__ = problem
        self.kernel.fail(violation)

    def is_running(self) -> bool:
        """Returns True until the process is killed."""
        return not self.is_dead

    def is_closed(self) -> bool:
        """Returns whether the process was killed."""
        return self.is_dead


class _Handle(ScheduledEvent):
    """A scheduled callback of a simulated process. Stands in for asyncio's TimerHandle."""

    __slots__ = ("_args", "_callback", "_loop", "due_ns")

    def __init__(
        self, loop: ProcessLoop, callback: Callable[..., object], args: tuple[Any, ...]
    ) -> None:
        self._loop = loop
        self._callback: Callable[..., object] | None = callback
        self._args = args
        self.due_ns = 0
        """The virtual time at which a delayed callback is due."""

    def __repr__(self) -> str:
        return f"<{self._callback!r} of {self._loop.name}>"

    def when(self) -> float:
        """Returns the local time at which the callback is due."""
        loop = self._loop
        return loop.time() + (self.due_ns - loop.kernel.now_ns) * loop.rate / NS_PER_S

    def belongs_to(self, process: SimulatedProcess) -> bool:
        """Returns whether the callback belongs to `process`."""
        return self._loop is process

    def run(self) -> None:
        """Runs the callback, unless its process is paused or dead.

        If the process is paused, the callback is deferred until it resumes. If the process is
        dead, the callback is dropped.
        """
        loop, callback = self._loop, self._callback
        if callback is None or loop.is_dead:
            return
        if loop.is_paused:
            loop.defer_until_resumed(self)
            return
        _set_running_loop(loop)
        try:
            callback(*self._args)
        except SystemExit, KeyboardInterrupt:
            raise
        except BaseException as problem:
            loop.call_exception_handler({"message": f"{self!r} raised", "exception": problem})

    def cancel(self) -> None:
        """Cancels the callback. The handle stays queued until it is due."""
        self._callback = None
        self._args = ()


@contextlib.contextmanager
def unraisable_errors_ignored() -> Iterator[None]:
    """Ignores unraisable exceptions (`sys.unraisablehook`) during the `with` block.

    Generators raise them when they are closed midway, and by then they no longer matter.
    """
    hook = sys.unraisablehook
    sys.unraisablehook = lambda _problem: None
    try:
        yield
    finally:
        sys.unraisablehook = hook


def _close_coroutine(task: asyncio.Task[Any]) -> None:
    """Closes the task's coroutine, repeatedly if it awaits something while unwinding."""
    coroutine: Any = task.get_coro()
    for _ in range(_CLOSES_MAX):
        # A compiled coroutine may raise the error of the future that it awaits.
        with contextlib.suppress(Exception):
            coroutine.close()
            return
