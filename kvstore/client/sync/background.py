"""Runs an event loop in a background thread, for synchronous callers.

A forked child cannot use its parent's thread or loop, so its first call starts its own.
"""

from __future__ import annotations

import asyncio
import contextlib
import selectors
import socket
import threading
from collections.abc import Callable, Coroutine, Generator, Iterable
from functools import partial
from typing import Any, Final, TypeVar

from kvstore.client.scan.scan import AsyncScan, next_entries
from kvstore.client.sync.handover import CallHandover
from kvstore.client.transport.fork import redirect_to_devnull, register_fork_handler
from kvstore.errors import ClientClosed, Unavailable

T = TypeVar("T")

SCAN_STEP: Final = 256
"""How many entries of a scan pass from the event loop's thread to the caller's at a time."""
SKIPPED_POLLS_MAX: Final = 8
"""The most consecutive polls for I/O that the event loop skips while it has other work."""
_CLOSE_TIMEOUT_S: Final = 5.0


class BackgroundLoop:
    """An event loop in a daemon thread, started by the first call."""

    def __init__(self) -> None:
        self._closed = False
        self._reset()
        register_fork_handler(self, BackgroundLoop._on_fork)

    def _reset(self) -> None:
        # Reentrant, because the client may be garbage collected while this thread holds the lock.
        self._lock = threading.RLock()
        self._selector: selectors.BaseSelector | None = None
        """The loop's selector, which has every descriptor that the loop waits for."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self.handover: CallHandover | None = None
        """None until the loop is started."""
        self._stop: asyncio.Event | None = None
        self._thread: threading.Thread | None = None
        self.process = object()
        """Identifies this process. A forked child gets a new object."""

    def _on_fork(self) -> None:
        selector = self._selector
        self._reset()
        if isinstance(selector, selectors.EpollSelector) and (watched := selector.get_map()):
            # The selector is shared, too: descriptors unregistered here would vanish in the parent.
            redirect_to_devnull([selector.fileno(), *(key.fd for key in watched.values())])

    def run(self, job: Coroutine[Any, Any, T]) -> T:
        """Runs `job` on the loop and returns its result. Interrupting the caller cancels `job`."""
        try:
            result: T = (self.handover or self.start()).run(partial(asyncio.create_task, job))
        except (ClientClosed, Unavailable, RuntimeError):
            job.close()  # it may not have begun
            raise
        return result

    def after_callers(self, function: Callable[[], object]) -> None:
        """Defers `function` so that threads that just got results can first submit new calls.

        Call this only on the event loop's thread.
        """
        if self.handover is not None:
            self.handover.after_callers(function)

    def call_soon(self, function: Callable[[], object]) -> None:
        """Schedules `function` on the loop, if the loop is running, and does not wait."""
        with contextlib.suppress(RuntimeError):  # it was closed meanwhile
            if self._loop is not None:
                self._loop.call_soon_threadsafe(function)

    def iterate(self, source: AsyncScan[T]) -> Generator[T, None, None]:
        """Turns the async scan `source` into a blocking iterator that closes it at the end."""
        return self._iterate(source, self.process)

    def _iterate(self, source: AsyncScan[T], process: object) -> Generator[T, None, None]:
        """Implements `iterate`. `process` is the process that created `source`."""
        try:
            more = True
            while more:
                if self.process is not process:
                    raise RuntimeError(
                        "this scan belongs to the parent of this forked process; start a new scan"
                        " here, which can resume from its cursor"
                    )
                step = self.run(next_entries(source, SCAN_STEP))
                more = len(step) == SCAN_STEP
                yield from step
        finally:
            if self.process is process and self.handover is not None:
                # Do not wait for the scan to close: a generator may be collected on any thread.
                with contextlib.suppress(ClientClosed):
                    self.handover.submit(lambda: asyncio.ensure_future(_close(source)))

    def close(self, shutdown: Coroutine[Any, Any, None]) -> None:
        """Runs `shutdown` on the loop, then stops the loop and its thread."""
        with self._lock:
            first, self._closed = not self._closed, True
        loop, stop, thread = self._loop, self._stop, self._thread
        if not first or loop is None or stop is None or thread is None or self.handover is None:
            shutdown.close()
            return
        self.handover.close()
        ending = asyncio.run_coroutine_threadsafe(shutdown, loop)
        if threading.current_thread() is thread:
            # An unclosed client was collected on the loop's thread, which cannot wait for itself.
            ending.add_done_callback(lambda _: stop.set())
            return
        try:
            ending.result(_CLOSE_TIMEOUT_S)
        finally:
            loop.call_soon_threadsafe(stop.set)
            thread.join(_CLOSE_TIMEOUT_S)

    def start(self) -> CallHandover:
        """Starts the loop and its thread, unless they are running. Raises Unavailable if the
        process has too many open files; the call can then be retried."""
        with self._lock:
            if self.handover is not None:
                return self.handover
            if self._closed:
                raise ClientClosed("the client is closed; nothing was done")
            try:
                loop, self._selector = _new_loop()
            except OSError as problem:
                raise Unavailable(f"{problem.strerror}; nothing was done") from problem
            self._stop = asyncio.Event()
            handover = CallHandover(loop)
            self._thread = threading.Thread(
                target=_run_loop,
                args=(loop, self._stop, handover),
                name="kvstore-client",
                daemon=True,
            )
            try:
                self._thread.start()
                handover.loop_thread = self._thread.ident
            except BaseException:  # such as Ctrl-C; the next call starts another thread
                loop.call_soon_threadsafe(self._stop.set)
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
            runner.run(stop.wait())
    finally:
        handover.on_loop_stopped()


class _LazySelector(selectors.DefaultSelector):
    """A selector that skips most polls for I/O while the event loop has other work.

    Each poll releases the GIL, and the thread then has to wait to get it back.
    """

    _skipped_polls = 0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if timeout is not None and timeout <= 0 and self._skipped_polls < SKIPPED_POLLS_MAX:
            self._skipped_polls += 1
            return []
        self._skipped_polls = 0
        return super().select(timeout)


def _new_loop() -> tuple[asyncio.AbstractEventLoop, selectors.BaseSelector]:
    selector = _LazySelector()
    try:
        # Check for free descriptors first: a half-built loop reports a second error when it is
        # garbage collected.
        for end in socket.socketpair():
            end.close()
        return asyncio.SelectorEventLoop(selector), selector
    except OSError:
        selector.close()
        raise


def collected(keys: Iterable[T]) -> Iterable[T]:
    """Collects `keys` into a list in the calling thread.

    `keys` may be a scan or a generator that blocks or calls the client, so the event loop
    must not iterate over it. An invalid argument is returned unchanged, so that the client
    method that receives it can reject it.
    """
    given: object = keys
    return (
        list(keys) if isinstance(given, Iterable) and not isinstance(given, bytes | str) else keys
    )
