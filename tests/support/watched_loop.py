"""Runs a cluster with users on an event loop in another thread, and measures that loop's stalls."""

import asyncio
import gc
import threading
import time
from collections.abc import Coroutine, Iterator
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path
from typing import Any

from tests.support.guarded import AuthCluster, auth_cluster


class WatchedLoop:
    """Stalls are measured in processor time, so that a busy machine does not lengthen them."""

    cluster: AuthCluster

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._longest_s = 0.0

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    def take_longest_stall_s(self) -> float:
        """Returns the longest turn of the loop since the last call."""
        self.run(asyncio.sleep(0.002))
        longest_s, self._longest_s = self._longest_s, 0.0
        return longest_s

    def watch(self, since_s: float | None = None) -> None:
        now_s = time.thread_time()
        self._longest_s = max(self._longest_s, now_s - (since_s or now_s))
        self._loop.call_later(0.001, self.watch, now_s)


@contextmanager
def watched_loop(folder: Path, election_ms: int) -> Iterator[WatchedLoop]:
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    watched, stack = WatchedLoop(loop), AsyncExitStack()
    gc.freeze()  # or the loop would stall for collections among all objects of pytest
    try:
        watched.cluster = watched.run(
            stack.enter_async_context(auth_cluster(folder, "on", election_ms))
        )
        loop.call_soon_threadsafe(watched.watch)
        yield watched
    finally:
        watched.run(stack.aclose())
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
