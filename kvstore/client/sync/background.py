"""Runs an event loop in a background thread, for synchronous callers.

A forked child cannot use its parent's thread or loop, so its first call starts its own.

The synchronous client assumes little about its process. Its event loop runs in a thread of the
operating system even under gevent. Each call compares the process id, because uWSGI forks without
Python's hooks, and enforces its own timeout, because a callback may block the loop.
"""

import asyncio
import contextlib
import selectors
import socket
import sys
from collections.abc import Callable, Coroutine, Generator, Iterable
from contextvars import copy_context
from functools import partial
from typing import Any, Final

from kvstore.client.dispatch.core import TIMEOUT_S_DEFAULT
from kvstore.client.interrupts import is_interrupt
from kvstore.client.scan.scan import AsyncScan, next_entries, read_in_thread
from kvstore.client.scan.thread_reads import ThreadReads
from kvstore.client.sync.handover import CallHandover
from kvstore.client.sync.waiters import CalledFromOwnThread
from kvstore.client.transport.fork import (
    redirect_to_devnull,
    register_fork_handler,
    reset_if_forked,
)
from kvstore.client.usage import ENCLOSING_ATTEMPTS
from kvstore.client.waits import WaitEnded, Waits
from kvstore.errors import ClientClosed, InvariantViolation, KVStoreError, Unavailable
from kvstore.net.native import NativeThread, new_rlock, release_if_held, thread_id, unpatched

type BlockingEntries[T] = tuple[Generator[T], Callable[[], None]]
"""The entries of a scan, and a function that ends another thread's wait for them."""

SCAN_STEP: Final = 256
"""How many entries of a scan pass from the event loop's thread to the caller's at a time."""
SKIPPED_POLLS_MAX: Final = 8
"""The most consecutive polls for I/O that the event loop skips while it has other work."""
_CLOSE_TIMEOUT_S: Final = 5.0


class BackgroundLoop:
    """An event loop in a daemon thread, started by the first call."""

    def __init__(self) -> None:
        self.timeout_s = TIMEOUT_S_DEFAULT
        """The timeout of calls that have none of their own."""
        self._closed = False
        self._reset()
        register_fork_handler(self, BackgroundLoop._on_fork)

    def _reset(self) -> None:
        # Reentrant, because the client may be garbage collected while this thread holds the lock.
        self._lock = new_rlock()
        self._selector: selectors.BaseSelector | None = None
        """The loop's selector, which has every descriptor that the loop waits for."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self.handover: CallHandover | None = None
        """None until the loop is started."""
        self._stop: asyncio.Event | None = None
        self._thread: NativeThread | None = None
        self._process = object()

    @property
    def process(self) -> object:
        """Identifies this process. A forked child gets a new object."""
        reset_if_forked()
        return self._process

    def _on_fork(self) -> None:
        selector: Any = self._selector
        self._reset()
        is_epoll = sys.platform == "linux" and hasattr(selector, "fileno")
        if is_epoll and (watched := selector.get_map()):
            # The selector is shared, too: descriptors unregistered here would vanish in the parent.
            redirect_to_devnull([selector.fileno(), *(key.fd for key in watched.values())])

    def run[T](self, job: Coroutine[Any, Any, T], timeout_s: float | None = None) -> T:
        """Runs `job` on the loop and returns its result. Interrupting the caller cancels `job`.

        `timeout_s` is the timeout of `job`, which the caller enforces if the loop is blocked.
        """
        reset_if_forked()
        try:
            handover = self.handover or self.start()
            # A transaction must learn what its function reads through the client.
            context = copy_context() if ENCLOSING_ATTEMPTS.get() else None
            result: T = handover.run(partial(asyncio.create_task, job, context=context), timeout_s)
        except ClientClosed, Unavailable, CalledFromOwnThread:
            job.close()  # it may not have begun
            raise
        return result

    def start_here[T](self, job: Coroutine[Any, Any, T], timeout_s: float | None = None) -> T:
        """Runs `job` in the calling thread until it awaits `SwitchToEventLoop`, and the rest as
        `run` does.

        Before that, `job` must not use the event loop. A long loop that yields to other tasks
        switches too.
        """
        try:
            awaited = job.send(None)
        except StopIteration as done:
            result: T = done.value
            return result
        if awaited is not None:
            raise InvariantViolation("a blocking call waits for the event loop")
        return self.run(job, timeout_s)

    def clean_up(self, job: Coroutine[Any, Any, None]) -> None:
        """Runs `job` on the loop, to its end even if the caller is interrupted.

        Does nothing if the client is closed, because closing has cleaned up.
        """
        reset_if_forked()
        try:
            (self.handover or self.start()).run(partial(asyncio.shield, job))
        except ClientClosed:
            job.close()
        except CalledFromOwnThread:  # by the garbage collector
            self.call_soon(partial(asyncio.shield, job))

    def after_callers(self, function: Callable[[], object]) -> None:
        """Defers `function` so that threads that just got results can first submit new calls.

        Call this only on the event loop's thread.
        """
        if self.handover is not None:
            self.handover.after_callers(function)

    def call_soon(self, function: Callable[[], object]) -> None:
        """Schedules `function` on the loop, if the loop is running, and does not wait."""
        reset_if_forked()
        if self.handover is not None:
            self.handover.call_soon(function)

    def iterate[T](
        self, source: AsyncScan[T], reads: ThreadReads | None = None
    ) -> BlockingEntries[T]:
        """Turns the async scan `source` into a blocking iterator that closes it at the end.

        With `reads`, the scan begins in the thread that asks for its first entry.
        """
        waits = Waits()
        entries = self._iterate(source, reads, self.process, waits)
        return entries, lambda: self.clean_up(waits.close())

    def _iterate[T](
        self, source: AsyncScan[T], reads: ThreadReads | None, process: object, waits: Waits
    ) -> Generator[T]:
        """Implements `iterate`. `process` is the process that created `source`."""
        if reads is not None and self.process is process:
            for step in read_in_thread(source, reads, SCAN_STEP):
                if waits.is_closed:
                    return
                yield from step
        more = not source._merge.is_over
        try:
            while more:
                if self.process is not process:
                    raise RuntimeError(
                        "this scan belongs to the parent of this forked process; start a new scan"
                        " here, which can resume from its cursor"
                    )
                step = self.run(waits.run(partial(next_entries, source, SCAN_STEP)))
                more = len(step) == SCAN_STEP
                yield from step
        except WaitEnded:
            return
        finally:
            if more and self.process is process and not self._closed:
                # Do not wait for the scan to close: a generator may be collected on any thread.
                self.call_soon(lambda: asyncio.ensure_future(_close(source)))

    def close(self, shutdown: Coroutine[Any, Any, None]) -> None:
        """Runs `shutdown` on the loop, then stops the loop and its thread."""
        with self._lock:
            first, self._closed = not self._closed, True
        stop, thread = self._stop, self._thread
        if not first or stop is None or thread is None or self.handover is None:
            shutdown.close()
            return
        self.handover.close()
        self.handover.call_soon(partial(self._shut_down, shutdown, stop))
        # An unclosed client may be collected on the loop's thread, which cannot wait for itself.
        if thread_id() != thread.ident:
            thread.join(2 * _CLOSE_TIMEOUT_S)

    def _shut_down(self, shutdown: Coroutine[Any, Any, None], stop: asyncio.Event) -> None:
        self._ending = asyncio.create_task(shutdown)
        self._ending.add_done_callback(lambda _: stop.set())
        asyncio.get_running_loop().call_later(_CLOSE_TIMEOUT_S, stop.set)

    def start(self) -> CallHandover:
        """Starts the loop and its thread, unless they are running. Raises Unavailable if the
        process has too many open files; the call can then be retried."""
        try:
            with self._lock:
                return self.handover or self._start_thread()
        except BaseException:
            release_if_held(self._lock)
            raise

    def _start_thread(self) -> CallHandover:
        if self._closed:
            raise ClientClosed("the client is closed; nothing was done")
        try:
            loop, self._selector = _new_loop()
        except OSError as problem:
            if is_interrupt(problem):
                raise
            raise Unavailable(f"{problem.strerror}; nothing was done") from problem
        self._stop = asyncio.Event()
        handover = CallHandover(loop, self.timeout_s)
        try:
            self._thread = NativeThread(partial(_run_loop, loop, self._stop, handover))
            handover.loop_thread = self._thread.ident
        except BaseException:  # such as Ctrl-C; the next call starts another thread
            handover.call_soon(self._stop.set)
            raise
        self._loop, self.handover = loop, handover
        return handover


async def _close(scan: AsyncScan[Any]) -> None:
    # An interrupted caller leaves a fetch in flight. Cancelling that fetch closes the scan.
    with contextlib.suppress(RuntimeError):
        await scan.aclose()


def _run_loop(loop: asyncio.AbstractEventLoop, stop: asyncio.Event, handover: CallHandover) -> None:
    try:
        with asyncio.Runner(loop_factory=lambda: loop) as runner:
            runner.get_loop().run_until_complete(stop.wait())
    finally:
        handover.on_loop_stopped()


class _Loop(asyncio.SelectorEventLoop):
    """An event loop that other threads can wake without losing an interrupt."""

    _csock: socket.socket | None

    def _write_to_self(self) -> None:
        """Replaces asyncio's method, which ignores every OSError, even a signal handler's."""
        wake_up = self._csock
        try:
            if wake_up is not None:
                wake_up.send(b"\0")
        except OSError as problem:
            if is_interrupt(problem):
                raise


class _LazySelector(unpatched("selectors", "DefaultSelector")):  # type: ignore[misc]
    """A selector that skips most polls for I/O while the event loop has other work.

    Each poll releases the GIL, and the thread then has to wait to get it back.
    """

    _skipped_polls = 0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if timeout is not None and timeout <= 0 and self._skipped_polls < SKIPPED_POLLS_MAX:
            self._skipped_polls += 1
            return []
        self._skipped_polls = 0
        ready: list[tuple[selectors.SelectorKey, int]] = super().select(timeout)
        return ready


def _new_loop() -> tuple[asyncio.AbstractEventLoop, selectors.BaseSelector]:
    selector = _LazySelector()
    try:
        # Check for free descriptors first: a half-built loop reports a second error when it is
        # garbage collected.
        for end in socket.socketpair():
            end.close()
        return _Loop(selector), selector
    except OSError:
        selector.close()
        raise


def may_hide_success(problem: BaseException) -> bool:
    """Returns whether a job may have succeeded although `BackgroundLoop.run` raised `problem`.

    Besides signal handlers, gevent and eventlet raise exceptions of any type in a waiting caller.
    """
    return is_interrupt(problem) or not isinstance(problem, KVStoreError | RuntimeError)


def collected[T](keys: Iterable[T]) -> Iterable[T]:
    """Collects `keys` into a list in the calling thread.

    `keys` may be a scan or a generator that blocks or calls the client, so the event loop
    must not iterate over it. An invalid argument is returned unchanged, so that the client
    method that receives it can reject it.
    """
    given: object = keys
    return (
        list(keys) if isinstance(given, Iterable) and not isinstance(given, bytes | str) else keys
    )
