"""The event loop of one simulated process: asyncio's, on the kernel's time and its own clock.

One loop for each process, not one for all: so a process can be paused (what becomes due is kept),
killed (it is dropped) and have a clock that runs at another rate, and the code in it sees no more
of that than a real process would. Ready-made loops in virtual time (looptime, aiotools) have one
clock for all and no processes.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import sys
from collections.abc import Callable, Coroutine, Generator, Iterator
from contextvars import Context
from math import ceil
from typing import Any, ClassVar, Final, TypeVar, TypeVarTuple

from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.runtime.kernel import NS_PER_S, Due, Kernel, Process

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

# The library wants an AbstractEventLoop, and can do with less.
_enter: Final[Any] = asyncio._set_running_loop
_new_future: Final[Callable[..., asyncio.Future[Any]]] = asyncio.Future
_new_task: Final[Callable[..., asyncio.Task[Any]]] = asyncio.Task

_EXECUTOR_S: Final = 0.001
"""The time that work in a thread takes."""
_TASKS_PRUNED_AT: Final = 512
_CLOSES_MAX: Final = 100


class ProcessLoop:
    """See the module. `rate`: local seconds in a second.

    It has what is used of an AbstractEventLoop, and is none: so it can be compiled.
    """

    get_debug: ClassVar = bool
    """Says no, and is asked by each future: so it is no function of Python."""

    def __init__(self, kernel: Kernel, name: str, rate: float = 1.0, start_s: float = 0.0) -> None:
        self.kernel: Final = kernel
        self.name: Final = name
        self.rate: Final = rate
        self.is_dead = False
        self.is_paused = False
        self._origin_ns = kernel.now_ns
        self._start_s = start_s
        self._soon = kernel.soon
        self._held: list[_Handle] = []
        self._tasks: list[asyncio.Task[Any]] = []
        self._prune_at = _TASKS_PRUNED_AT

    def __repr__(self) -> str:
        return f"<ProcessLoop of {self.name}>"

    # What is done to the process

    def pause(self) -> None:
        """Runs nothing for now, like SIGSTOP."""
        self.is_paused = True

    def resume(self) -> None:
        """Runs what has become due meanwhile, and goes on."""
        self.is_paused = False
        held, self._held = self._held, []
        for handle in held:
            self._soon(handle)

    def kill(self) -> None:
        """Runs nothing any more."""
        self.is_dead = True
        self._held.clear()

    def jump(self, ahead_s: float) -> None:
        """The clock goes ahead by so much at once."""
        self._start_s += ahead_s
        self.kernel.hasten(self, int(ahead_s / self.rate * NS_PER_S))

    def bury(self) -> None:
        """Ends the coroutines that a process left behind, so that nothing of them runs or complains
        when their memory is given back."""
        self._prune()
        self.kill()
        _enter(self)
        try:
            with endings_unheard():
                for task in self._tasks:
                    if not task.done():
                        task._log_destroy_pending = False  # type: ignore[attr-defined]
                        _close(task)
                self._tasks.clear()
        finally:
            _enter(None)

    def deliver(self, callback: Callable[[], object]) -> None:
        """Runs what the world brings the process: at once, as nothing else is due when the world
        does something."""
        if self.is_dead:
            return
        if self.is_paused:
            self.hold(_Handle(self, callback, ()))
            return
        _enter(self)
        try:
            callback()
        except Exception as problem:
            self.call_exception_handler({"message": f"{callback!r} raised", "exception": problem})

    def hold(self, handle: _Handle) -> None:
        """Keeps what has become due in a pause."""
        self._held.append(handle)

    # The event loop

    def time(self) -> float:
        """Local seconds."""
        return self._start_s + (self.kernel.now_ns - self._origin_ns) * self.rate / NS_PER_S

    def call_soon(
        self,
        callback: Callable[[*Ts], object],
        *args: *Ts,
        context: Context | None = None,
    ) -> _Handle:
        """See AbstractEventLoop."""
        handle = _Handle(self, callback, args)
        if not self.is_dead:
            self._soon(handle)
        return handle

    def call_soon_threadsafe(self, callback: Callable[[*Ts], object], *args: *Ts) -> _Handle:
        """See AbstractEventLoop."""
        return self.call_soon(callback, *args)

    def call_later(
        self,
        delay: float,
        callback: Callable[[*Ts], object],
        *args: *Ts,
        context: Context | None = None,
    ) -> _Handle:
        """See AbstractEventLoop."""
        return self._call_in(delay, callback, args)

    def call_at(
        self,
        when: float,
        callback: Callable[[*Ts], object],
        *args: *Ts,
        context: Context | None = None,
    ) -> _Handle:
        """See AbstractEventLoop."""
        return self._call_in(when - self.time(), callback, args)

    def _call_in(
        self, delay_s: float, callback: Callable[..., object], args: tuple[Any, ...]
    ) -> _Handle:
        handle = _Handle(self, callback, args)
        # Rounded up: a timer never finds that it is not yet time.
        handle.due_ns = self.kernel.now_ns + ceil(delay_s / self.rate * NS_PER_S)
        if not self.is_dead:
            self.kernel.at(handle.due_ns, handle)
        return handle

    def run_in_executor(
        self,
        executor: object,
        func: Callable[[*Ts], T],
        *args: *Ts,
    ) -> asyncio.Future[T]:
        """Does the work a little later, in the same thread as everything."""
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
        """See AbstractEventLoop."""
        return _new_future(loop=self)

    def create_task(
        self,
        coro: Generator[Any, None, T] | Coroutine[Any, Any, T],
        *,
        name: str | None = None,
        context: Context | None = None,
    ) -> asyncio.Task[T]:
        """See AbstractEventLoop. Tasks are held on to, for `bury`."""
        task: asyncio.Task[T] = _new_task(coro, loop=self, name=name, context=context)
        self._tasks.append(task)
        if len(self._tasks) >= self._prune_at:
            self._prune()
        return task

    def spawn(self, coro: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs `coro` for itself: that it raises is a bug."""
        task = self.create_task(coro)
        task.add_done_callback(self._check)
        return task

    def _prune(self) -> None:
        """Lets go of tasks that are done. An error that nobody can look at any more is a bug."""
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
            # A gather looks at its tasks when all are done: until then it holds them. Counting
            # references would be quicker, but compiled code has others than interpreted code.
            if gc.get_referrers(task):
                left.append(task)
            else:
                self._check(task)
        self._prune_at = max(_TASKS_PRUNED_AT, 2 * len(left))

    def _check(self, task: asyncio.Task[Any]) -> None:
        problem = None if task.cancelled() else task.exception()
        if problem is not None:
            self.call_exception_handler({"message": f"{task!r} raised", "exception": problem})

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """An error that nobody caught is a bug: the run ends with it."""
        if self.is_dead:
            return
        problem = context.get("exception")
        if isinstance(problem, Violation):
            self.kernel.fail(problem)
            return
        said = f"{self.name}: {problem!r}" if problem else f"{self.name}: {context['message']}"
        violation = Violation("every error is handled", said)
        violation.__cause__ = problem
        self.kernel.fail(violation)

    def is_running(self) -> bool:
        """See AbstractEventLoop."""
        return not self.is_dead

    def is_closed(self) -> bool:
        """See AbstractEventLoop."""
        return self.is_dead


class _Handle(Due):
    """Something that a process does, at once or later; to asyncio a TimerHandle. There are so many
    that it takes time to run each in a context: nothing here keeps anything in one."""

    __slots__ = ("_args", "_callback", "_loop", "due_ns")

    def __init__(
        self, loop: ProcessLoop, callback: Callable[..., object], args: tuple[Any, ...]
    ) -> None:
        self._loop = loop
        self._callback: Callable[..., object] | None = callback
        self._args = args
        self.due_ns = 0
        """Of one that runs later: when."""

    def __repr__(self) -> str:
        return f"<{self._callback!r} of {self._loop.name}>"

    def when(self) -> float:
        """See TimerHandle."""
        loop = self._loop
        return loop.time() + (self.due_ns - loop.kernel.now_ns) * loop.rate / NS_PER_S

    def is_of(self, process: Process) -> bool:
        """See Due."""
        return self._loop is process

    def run(self) -> None:
        """See Due."""
        loop, callback = self._loop, self._callback
        if callback is None or loop.is_dead:
            return
        if loop.is_paused:
            loop.hold(self)
            return
        _enter(loop)
        try:
            callback(*self._args)
        except (SystemExit, KeyboardInterrupt):
            raise
        except BaseException as problem:
            loop.call_exception_handler({"message": f"{self!r} raised", "exception": problem})

    def cancel(self) -> None:
        """See Handle. It is dropped when its time comes."""
        self._callback = None
        self._args = ()


@contextlib.contextmanager
def endings_unheard() -> Iterator[None]:
    """Generators that end in the middle complain, and it does not matter any more."""
    hook = sys.unraisablehook
    sys.unraisablehook = lambda _problem: None
    try:
        yield
    finally:
        sys.unraisablehook = hook


def _close(task: asyncio.Task[Any]) -> None:
    """Closes the task's coroutine; one that waits for something on its way out is closed again."""
    coroutine: Any = task.get_coro()
    for _ in range(_CLOSES_MAX):
        with contextlib.suppress(RuntimeError):
            coroutine.close()
            return
