"""Lets a caller wait for another thread, without blocking the other greenlets of its own thread.

gevent and eventlet switch between greenlets in a *hub*, their event loop. Each thread has its own
hub, and only that thread may wake its greenlets.
"""

import os
import sys
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib import import_module
from logging import LogRecord
from typing import Any, Final, Protocol
from weakref import WeakKeyDictionary

from kvstore.client.lock.renewals import log
from kvstore.net.native import new_lock, patching_library, thread_id, unpatched

_MODULES: Final = sys.modules
_MAIN_THREAD: Final = thread_id()
_main_hubs: Final[dict[int, Callable[[Callable[[], None]], None]]] = {}
"""For a process id, the function by which other threads call into the main thread's hub."""


class CalledFromOwnThread(RuntimeError):
    """A callback on the event loop has called the blocking client, which would wait for itself."""


class Waiter(Protocol):
    """A lock that starts out held. Its creator waits in `acquire`; any thread may release it."""

    def acquire(self, blocking: bool, timeout: float, /) -> bool:
        """Waits up to `timeout` seconds for `release`, and returns whether it was called."""

    def release(self) -> None:
        """Wakes the creator."""


def green_library() -> str:
    """Returns "gevent" or "eventlet" if the caller must not block its thread, or else ""."""
    if "greenlet" not in _MODULES:
        return ""
    if library := patching_library():
        return library
    spawned = getattr(_MODULES.get("gevent"), "Greenlet", None)
    return "gevent" if spawned and isinstance(_MODULES["greenlet"].getcurrent(), spawned) else ""


def new_waiter() -> Waiter:
    """Returns a waiter that suits the calling thread or greenlet."""
    if library := green_library():
        # A hub cannot yield to itself. Signal handlers often run in the hub.
        current = _MODULES["greenlet"].getcurrent()
        if library == "gevent":
            hub = _MODULES["gevent"].get_hub()
            if current is not hub:
                semaphore = import_module("gevent.lock").Semaphore(0)
                return _GreenWaiter(semaphore, hub.loop.run_callback_threadsafe)
        else:
            hub = _MODULES["eventlet.hubs"].get_hub()
            if current is not hub.greenlet:
                return _GreenWaiter(_MODULES["eventlet"].Semaphore(0), _relay_to(hub).call_soon)
    lock = new_lock()
    lock.acquire()
    return lock


class _GreenWaiter:
    """A greenlet's semaphore, which other threads release by way of the greenlet's hub."""

    def __init__(self, semaphore: Any, call_in_hub: Callable[[Callable[[], None]], None]) -> None:
        self._semaphore = semaphore
        self._call_in_hub = call_in_hub
        if thread_id() == _MAIN_THREAD:
            _main_hubs[os.getpid()] = call_in_hub

    def acquire(self, blocking: bool, timeout: float, /) -> bool:
        return bool(self._semaphore.acquire(blocking, timeout))

    def release(self) -> None:
        self._call_in_hub(self._semaphore.release)


class _EventletRelay:
    """Runs functions for other threads in this thread's hub, which eventlet has no call for."""

    def __init__(self) -> None:
        self.pid = os.getpid()
        self._functions: deque[Callable[[], None]] = deque()
        self._reader, self._writer = unpatched("socket", "socketpair")()
        self._writer.setblocking(False)
        _MODULES["eventlet"].spawn_n(self._serve)

    def call_soon(self, function: Callable[[], None]) -> None:
        self._functions.append(function)
        with suppress(BlockingIOError):  # the hub has enough to wake it
            self._writer.send(b"\0")

    def _serve(self) -> None:
        while True:
            _MODULES["eventlet.hubs"].trampoline(self._reader.fileno(), read=True)
            if os.getpid() != self.pid:
                return  # the sockets belong to the parent
            self._reader.recv(4096)
            while self._functions:
                self._functions.popleft()()


_relays: Final[WeakKeyDictionary[object, _EventletRelay]] = WeakKeyDictionary()


def _relay_to(hub: object) -> _EventletRelay:
    relay = _relays.get(hub)
    if relay is None or relay.pid != os.getpid():
        relay = _relays[hub] = _EventletRelay()
    return relay


def _log_in_main_thread(record: LogRecord) -> bool:
    """A logging filter that passes the records of other threads to a greenlet of the main thread.

    Monkey patching gives log handlers locks that cannot wake a waiter in another thread.
    """
    library, call_in_hub = patching_library(), _main_hubs.get(os.getpid())
    if not library or call_in_hub is None or thread_id() == _MAIN_THREAD:
        return True
    call_in_hub(partial(_MODULES[library].spawn, log.handle, record))
    return False


log.addFilter(_log_in_main_thread)
