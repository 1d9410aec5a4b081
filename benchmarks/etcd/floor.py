"""Measures the minimum cost of a call and a write on this machine, without kvstore's own work."""

import asyncio
import os
import socket
import time
from multiprocessing import get_context
from pathlib import Path
from random import Random
from typing import Final, cast

from benchmarks.support.report import median_or_zero
from kvstore.proof.bench.workloads import key_of
from kvstore.server.storage.engine.rocks_engine import RocksEngine
from kvstore.system.machine import new_event_loop

_TIMES: Final = 2000
_BATCH: Final = 64
_TASKS: Final = 1024
_WAKINGS: Final = 200


def floor_us(folder: Path, keys: int, value_bytes: int) -> dict[str, float]:
    """Returns the median of each measurement in µs, by name. Creates files in `folder`."""
    value = os.urandom(value_bytes)
    return {
        "echo over TCP, by an event loop in another process": _echo_us(value),
        "write and fdatasync": _sync_us(folder / "floor", value),
        f"put into RocksDB, in batches of {_BATCH}": _engine_us(folder / "engine", keys, value),
        f"await of an answer, by one of {_TASKS:,} tasks": _await_us(),
    }


class _Echo(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        self._transport.write(data)


def _serve(listener: socket.socket) -> None:
    loop = new_event_loop()
    loop.run_until_complete(loop.create_server(_Echo, sock=listener))
    loop.run_forever()


def _echo_us(value: bytes) -> float:
    took_us = []
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = get_context("spawn").Process(target=_serve, args=(listener,), daemon=True)
        server.start()
        try:
            with socket.create_connection(listener.getsockname()) as connection:
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                for _ in range(_TIMES):
                    began_s = time.perf_counter()
                    connection.sendall(value)
                    connection.recv(len(value), socket.MSG_WAITALL)
                    took_us.append(1e6 * (time.perf_counter() - began_s))
        finally:
            server.kill()
            server.join()
    return median_or_zero(took_us)


def _await_us() -> float:
    """Returns the cost of awaiting a future and waking up, which every asyncio caller pays."""
    took_us = []
    pending: list[asyncio.Future[None]] = []

    async def call(loop: asyncio.AbstractEventLoop) -> None:
        for _ in range(_WAKINGS):
            pending.append(loop.create_future())
            await pending[-1]

    async def answer() -> None:
        loop = asyncio.get_running_loop()
        callers = asyncio.gather(*(call(loop) for _ in range(_TASKS)))
        await asyncio.sleep(0)
        while pending:
            began_s, futures = time.perf_counter(), pending[:]
            pending.clear()
            for future in futures:
                future.set_result(None)
            await asyncio.sleep(0)
            took_us.append(1e6 * (time.perf_counter() - began_s) / len(futures))
        await callers

    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        runner.run(answer())
    return median_or_zero(took_us)


def _sync_us(path: Path, value: bytes) -> float:
    took_us = []
    with path.open("wb", buffering=0) as file:
        os.posix_fallocate(file.fileno(), 0, _TIMES * len(value))
        for _ in range(_TIMES):
            began_s = time.perf_counter()
            file.write(value)
            os.fdatasync(file.fileno())
            took_us.append(1e6 * (time.perf_counter() - began_s))
    return median_or_zero(took_us)


def _engine_us(path: Path, keys: int, value: bytes) -> float:
    took_us = []
    random, engine = Random(0), RocksEngine(str(path))
    try:
        for _ in range(min(_TIMES, (32 << 20) // (_BATCH * len(value)) + 1)):
            chosen = [key_of(random.randrange(keys)) for _ in range(_BATCH)]
            began_s = time.perf_counter()
            batch = engine.new_batch()
            for key in chosen:
                batch.put(key, value)
            engine.write(batch)
            took_us.append(1e6 * (time.perf_counter() - began_s) / _BATCH)
    finally:
        engine.close()
    return median_or_zero(took_us)
