"""Closes the connections of a client that its program has dropped without closing it.

The event loop holds every open socket, so the garbage collector alone would never close one.
"""

import asyncio
import os
from contextlib import suppress
from weakref import finalize, ref

from kvstore.client.transport.connection import ConnectionPool


class _Closer:
    """Lives as long as its pool, which is compiled, and so cannot have weak references itself."""

    def __init__(self, pool: ConnectionPool) -> None:
        self._pool = pool
        self._loop = asyncio.get_running_loop()
        self._pid = os.getpid()
        self._closing: asyncio.Task[None] | None = None

    def close_soon(self) -> None:
        """Closes the pool on its event loop. Any thread may call this."""
        if self._pid == os.getpid():
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._close)

    def _close(self) -> None:
        if self._pool.ready_addresses():
            self._closing = self._loop.create_task(self._pool.close())


def close_when_collected(owner: object, pool: ConnectionPool) -> None:
    """Closes `pool` once `owner` has been garbage collected. Call this on the event loop."""
    pool.closer = closer = _Closer(pool)
    finalize(owner, _on_collected, ref(closer)).atexit = False


def _on_collected(weak: ref[_Closer]) -> None:
    closer = weak()
    if closer is not None:
        closer.close_soon()
