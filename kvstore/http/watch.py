"""Streams the keys under a prefix, and then their changes, as server-sent events at /v1/watch.

Events have no ids, so a client that reconnects starts over with `reset`.
"""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack, aclosing, suppress
from typing import Final

from starlette.requests import ClientDisconnect
from starlette.responses import Response

from kvstore import AsyncWatch, Change, ClientClosed, HistoryGone
from kvstore.codec.text import to_json
from kvstore.http.exchange import Exchange
from kvstore.http.limits import PAGE_KEYS_MAX, SMALL_BYTES, SMALL_LOAD_BYTES
from kvstore.http.listing import encode_item
from kvstore.http.logins import Login
from kvstore.http.responses import encode_json

WATCH_PATH: Final = b"/v1/watch"
HEARTBEAT_S: Final = 15.0
"""An idle stream gets a comment this often, so that proxies keep it open."""
_LOAD_POLL_S: Final = 0.01
_HEADERS: Final = [
    (b"content-type", b"text/event-stream; charset=utf-8"),
    (b"x-accel-buffering", b"no"),
    (b"connection", b"close"),
]


async def watch_keys(stopping: asyncio.Event, exchange: Exchange, login: Login) -> Response:
    """Streams events until the client leaves, `stopping` is set, or an error occurs. Then raises
    the reason."""
    prefix = exchange.parameters("prefix").get("prefix", b"")
    async with exchange.capacity.watches:
        stream = asyncio.create_task(_EventStream(exchange, login, prefix).run())
        stop = asyncio.create_task(stopping.wait())
        tasks = stream, stop, asyncio.create_task(exchange.wait_for_disconnect())
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
    if not stream.cancelled():
        stream.result()
    if stopping.is_set():
        raise ClientClosed("the gateway is stopping: connect again")
    raise ClientDisconnect


async def end_watch(exchange: Exchange, problem: Response) -> None:
    """Ends a watch with an error. A temporary error becomes an event in a response with status
    200, because EventSource never reconnects after another status."""
    if exchange.is_writing:  # the client discards the incomplete event
        await exchange.end(b"")
    elif exchange.status or problem.status_code == 503:
        await _begin(exchange)
        await exchange.end(_event(b"problem", bytes(problem.body).rstrip()))
    else:
        await exchange.respond(problem)


class _EventStream:
    def __init__(self, exchange: Exchange, login: Login, prefix: bytes) -> None:
        self._exchange = exchange
        self._login = login
        self._prefix = prefix

    async def run(self) -> None:
        while True:
            with suppress(HistoryGone):
                watch = self._login.client.snapshot_and_watch(prefix=self._prefix)
                async with AsyncExitStack() as stack:
                    await self._load(watch, stack)
                    await self._follow(watch)

    async def _load(self, watch: AsyncWatch[bytes], stack: AsyncExitStack) -> None:
        """Opens `watch` on `stack`, and sends the present keys."""
        async with AsyncExitStack() as turn:
            if await self._is_large():
                await _begin(self._exchange)
                await turn.enter_async_context(self._exchange.capacity.large_loads)
            await stack.enter_async_context(watch)
            await _begin(self._exchange)
            await self._exchange.write(_event(b"reset"))
            while watch.is_in_snapshot:
                await self._send(await watch.take(wait_s=_LOAD_POLL_S))
            await self._exchange.write(_event(b"synced"))

    async def _is_large(self) -> bool:
        """Returns whether the present keys need so much memory that the watch must take turns."""
        scan = self._login.client.scan(prefix=self._prefix, limit=PAGE_KEYS_MAX)
        size = count = 0
        async with self._exchange.capacity.scans, aclosing(scan):
            async for key, value in scan:
                size, count = size + len(key) + len(value), count + 1
                if size > SMALL_LOAD_BYTES or count == PAGE_KEYS_MAX:
                    return True
        return False

    async def _follow(self, watch: AsyncWatch[bytes]) -> None:
        while True:
            if not await self._send(await watch.take(wait_s=HEARTBEAT_S)):
                await self._login.client.cluster_map()  # raises if the gateway is cut off
                await self._exchange.write(b":\n\n")

    async def _send(self, changes: list[Change[bytes]]) -> bool:
        """Sends `changes`, and returns whether there were any."""
        events = b""
        for change in changes:
            events += await self._encode_within_memory(change)
            if len(events) > SMALL_BYTES or change is changes[-1]:
                await self._exchange.write(events)
                events = b""
                self._exchange.release()
                await asyncio.sleep(0)  # a fast reader must not keep other requests waiting
        return bool(changes)

    async def _encode_within_memory(self, change: Change[bytes]) -> bytes:
        event = self._encode(change)
        if self._exchange.try_hold(size := len(event)):
            return event
        del event  # watches share the change, but not its encoding
        await self._exchange.hold(size)
        return self._encode(change)

    def _encode(self, change: Change[bytes]) -> bytes:
        if change.value is None:
            return _event(b"delete", encode_json({"key": to_json(change.key)}))
        etag = self._login.etags.format(change.revision)
        return _event(b"put", encode_item(change.key, change.value, etag))


async def _begin(exchange: Exchange) -> None:
    if not exchange.status:
        await exchange.begin(200, _HEADERS)


def _event(name: bytes, data: bytes = b"{}") -> bytes:
    return b"event: %b\ndata: %b\n\n" % (name, data)
