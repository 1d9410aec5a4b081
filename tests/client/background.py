"""A fake cluster for tests that have no event loop."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Any

from tests.client.fake_cluster import FakeCluster, running


class BackgroundCluster:
    """A fake cluster on an event loop in another thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop, cluster: FakeCluster) -> None:
        self.loop = loop
        self.cluster = cluster

    def on_loop(self, action: Callable[[], object]) -> None:
        async def act() -> None:
            action()

        asyncio.run_coroutine_threadsafe(act(), self.loop).result(60)


@contextmanager
def in_background() -> Iterator[BackgroundCluster]:
    """Runs a fake cluster in a thread. An unhandled exception in its loop fails the test."""
    ready: Future[BackgroundCluster] = Future()
    stop = threading.Event()
    unhandled: list[dict[str, Any]] = []

    def record_unhandled(_loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        # Loops of one process share gRPC's wake-up socket: one may find it emptied by another.
        if not isinstance(context.get("exception"), BlockingIOError):
            unhandled.append(context)

    async def serve() -> None:
        asyncio.get_running_loop().set_exception_handler(record_unhandled)
        async with running() as cluster:
            ready.set_result(BackgroundCluster(asyncio.get_running_loop(), cluster))
            await asyncio.to_thread(stop.wait)

    thread = threading.Thread(target=lambda: asyncio.run(serve()))
    thread.start()
    try:
        yield ready.result(60)
    finally:
        stop.set()
        thread.join(60)
    assert unhandled == []
