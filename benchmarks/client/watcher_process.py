"""A process of `python -m benchmarks watchers`, which stands in for many client processes.

Each input line names a method of `Watchers` and its arguments. The process prints the result.
"""

import asyncio
import gc
import json
import sys
import time
from collections.abc import Callable, Coroutine
from itertools import count
from struct import Struct
from typing import Any, Final

import uvloop

from kvstore import AsyncClient, KVStoreError
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.net.http2.connecting import CONNECT_ERRORS, connect
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed, Code
from kvstore.server.service.rpc.listener import raise_open_files_limit

VALUE_BYTES: Final = 256
STARTS_AT_ONCE: Final = 8
_TIME: Final = Struct("d")
_WATCH: Final = Method(pb.WatchRequest, pb.WatchResponse)
_TIMEOUT_S: Final = 5.0
_RETRY_S: Final = 0.1

OnStarted = Callable[[], None]
OnValue = Callable[[bytes], None]


def prefix_of(watcher: int) -> bytes:
    """Returns the prefix that only this watcher watches. Its keys are in all partitions."""
    return b"watcher/%06d/" % watcher


def timestamped_value(due_s: float) -> bytes:
    """Returns a value that carries a time on the machine's monotonic clock."""
    return _TIME.pack(due_s).ljust(VALUE_BYTES)


async def watch_with_python(
    endpoints: str, number: int, begun: OnStarted, on_value: OnValue
) -> None:
    """Watches through a client of its own, until cancelled."""
    async with AsyncClient(endpoints) as kv, kv.watch(prefix=prefix_of(number)) as changes:
        begun()
        async for change in changes:
            on_value(change.value or b"")


async def watch_with_grpc(endpoints: str, number: int, begun: OnStarted, on_value: OnValue) -> None:
    """Reads a `Watch` stream until cancelled, and resumes at the next node if that fails."""
    addresses = endpoints.split(",")
    request = pb.WatchRequest(prefix=prefix_of(number))
    for turn in count(number):
        try:
            link = await connect(addresses[turn % len(addresses)], _TIMEOUT_S)
        except CONNECT_ERRORS:
            await asyncio.sleep(_RETRY_S)
            continue
        try:
            asked = request.SerializeToString()
            stream = link.read_stream(_WATCH.path, asked, pb.WatchResponse.FromString)
            while (response := await stream.read()) is not None:
                begun()
                request = pb.WatchRequest(cursor=response.cursor)
                for change in response.changes:
                    on_value(change.value)
        except CallFailed as error:
            if error.code is not Code.UNAVAILABLE:
                raise
        finally:
            link.disconnect("the watcher leaves")


KINDS: Final[dict[str, Callable[[str, int, OnStarted, OnValue], Coroutine[Any, Any, None]]]] = {
    "python": watch_with_python,
    "grpc": watch_with_grpc,
}


class Watchers:
    """The watchers of this process, and the latencies of the events that they have received."""

    def __init__(self, kind: str, endpoints: str) -> None:
        self._watch = KINDS[kind]
        self._endpoints = endpoints
        self._tasks: list[asyncio.Task[None]] = []
        self._latencies_s: list[float] = []

    async def start(self, first: int, end: int, step: int) -> None:
        """Starts the watchers with these numbers. Raises if any of them fails to start."""
        numbers = iter(range(first, end, step))

        async def start_some() -> None:
            for number in numbers:
                self._tasks.append(await self._begin(number))

        await asyncio.gather(*(start_some() for _ in range(STARTS_AT_ONCE)))

    async def visit(self, number: int) -> bool:
        """Starts one more watcher and stops it again. Returns whether its watch was accepted."""
        try:
            task = await self._begin(number)
        except KVStoreError, CallFailed:
            return False
        task.cancel()
        await asyncio.wait((task,))
        return True

    async def take_latencies_s(self) -> list[float]:
        """Returns the latencies since the last call. Raises the error of any failed watcher."""
        for task in self._tasks:
            if task.done():
                task.result()
        taken, self._latencies_s = self._latencies_s, []
        return taken

    async def _begin(self, number: int) -> asyncio.Task[None]:
        begun = asyncio.Event()
        task = asyncio.create_task(
            self._watch(self._endpoints, number, begun.set, self._record_latency)
        )
        task.add_done_callback(lambda _task: begun.set())
        await begun.wait()
        if task.done():
            task.result()
        return task

    def _record_latency(self, value: bytes) -> None:
        self._latencies_s.append(time.monotonic() - _TIME.unpack_from(value)[0])


async def serve(kind: str, endpoints: str) -> None:
    """Responds to the lines of standard input until it ends."""
    watchers = Watchers(kind, endpoints)
    while line := await asyncio.to_thread(sys.stdin.readline):
        method, *arguments = json.loads(line)
        print(json.dumps(await getattr(watchers, method)(*arguments)), flush=True)


if __name__ == "__main__":
    raise_open_files_limit()
    gc.disable()  # a collection would pause thousands of clients at once, unlike in production
    uvloop.run(serve(*sys.argv[1:]))
