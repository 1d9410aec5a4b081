"""Threads and locks of the operating system, even in a process that gevent or eventlet has patched.

These libraries replace the threads of the standard library with greenlets, which all run in one
thread. An event loop in a greenlet would block the others, or appear to them as their own loop.
"""

import socket
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from typing import Any, Final


def patching_library() -> str:
    """Returns "gevent" or "eventlet" if that library has patched the sockets, or else ""."""
    package = socket.socket.__module__.partition(".")[0]
    return package if package in ("gevent", "eventlet") else ""


def unpatched(module: str, name: str) -> Any:
    """Returns the attribute `name` of a standard module as it was before any monkey patching."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    if gevent is not None and gevent.is_anything_patched():
        return gevent.get_original(module, name)
    if eventlet is not None and eventlet.already_patched:
        if module == "selectors":  # `original` would build it on the patched `select`
            return getattr(
                eventlet.inject(module, None, ("select", eventlet.original("select"))), name
            )
        return getattr(eventlet.original(module), name)
    return getattr(import_module(module), name)


new_lock: Final[Callable[[], threading.Lock]] = unpatched("_thread", "allocate_lock")
new_rlock: Final[Callable[[], threading.RLock]] = unpatched("_thread", "RLock")
thread_id: Final[Callable[[], int]] = unpatched("_thread", "get_ident")
_start_thread: Final = unpatched("_thread", "start_new_thread")


class NativeThread:
    """A daemon thread of the operating system, which starts to run `work` at once."""

    def __init__(self, work: Callable[[], object]) -> None:
        self._running = new_lock()
        self._running.acquire()
        self.ident: int = _start_thread(self._run, (work,))

    def _run(self, work: Callable[[], object]) -> None:
        sys.settrace(threading.gettrace())  # for debuggers and coverage, as in threading.Thread
        try:
            work()
        finally:
            _close_hub()
            self._running.release()

    def is_alive(self) -> bool:
        """Returns whether the work is still running."""
        return self._running.locked()

    def join(self, timeout_s: float) -> None:
        """Waits for the work to end, for at most `timeout_s`."""
        if self._running.acquire(timeout=timeout_s):
            self._running.release()


def _close_hub() -> None:
    """Closes the event loop that gevent or eventlet opens in every thread that creates a socket."""
    library = patching_library()
    if library == "gevent":
        sys.modules["gevent"].get_hub().destroy(destroy_loop=True)
    elif library == "eventlet":
        poll: Any = getattr(sys.modules["eventlet.hubs"].get_hub(), "poll", None)
        if hasattr(poll, "close"):
            poll.close()


def release_if_held(lock: threading.RLock) -> None:
    """Releases the reentrant `lock` if this thread holds it. Call this after an interrupt.

    Python 3.14 may run a signal handler after `with lock:` has acquired the lock, but before the
    block protects it.
    """
    with suppress(RuntimeError):
        lock.release()
