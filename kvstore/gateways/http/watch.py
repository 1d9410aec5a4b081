"""Streams the keys under a prefix, and then their changes, as server-sent events at /v1/watch.

Events have no ids, so a client that reconnects starts over with `reset`.

An id would have to be a cursor. A cursor for many partitions exceeds the header limits of proxies,
and a client that reconnects before its first id would miss writes.
"""

import asyncio
import time
from base64 import b64encode
from codecs import iterdecode
from collections.abc import Iterator
from contextlib import AsyncExitStack, aclosing, nullcontext, suppress
from itertools import chain
from typing import Final

from starlette.requests import ClientDisconnect
from starlette.responses import Response

from kvstore import AsyncWatch, Change, ClientClosed, HistoryGone, ResourceExhausted, Unavailable
from kvstore.codec.text import to_json
from kvstore.gateways.http.backlog import CHANGE_OVERHEAD_BYTES, Backlog, size_of
from kvstore.gateways.http.capacity import Quota
from kvstore.gateways.http.exchange import Exchange
from kvstore.gateways.http.limits import (
    CONTENDED_TIMEOUT_S,
    LARGE_LOAD_BYTES,
    LARGE_LOAD_KEYS,
    SMALL_BYTES,
)
from kvstore.gateways.http.listing import encode_item, partition_of_prefix
from kvstore.gateways.http.logins import Login
from kvstore.gateways.http.probes import partition_probes, succeed
from kvstore.gateways.http.responses import encode_json

WATCH_PATH: Final = b"/v1/watch"
HEARTBEAT_S: Final = 15.0
"""An idle stream gets a comment this often, so that proxies keep it open."""
_LOAD_POLL_S: Final = 0.01
_VALUE_PIECE_BYTES: Final = 24 << 10
"""A multiple of 3, so that the pieces need no padding in base64."""
_HEADERS: Final = [
    (b"content-type", b"text/event-stream; charset=utf-8"),
    # Without `no-transform`, a proxy that compresses holds the events back.
    (b"cache-control", b"private, no-cache, no-transform"),
    (b"x-accel-buffering", b"no"),
    (b"connection", b"close"),
]


async def watch_keys(stopping: asyncio.Event, exchange: Exchange, login: Login) -> Response:
    """Streams events until the client leaves, `stopping` is set, or an error occurs. Then raises
    the reason."""
    prefix = exchange.parameters("prefix").get("prefix", b"")
    async with exchange.capacity.watches:
        backlog = Backlog(exchange.capacity.backlogs)
        stream = asyncio.create_task(_EventStream(exchange, login, prefix, backlog).run())
        ends = stopping.wait(), backlog.dropped.wait(), exchange.wait_for_disconnect()
        tasks = [stream, *map(asyncio.create_task, ends)]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)  # the watch counts against the quota until it has closed
    with suppress(asyncio.CancelledError):
        stream.result()  # an error of the stream takes precedence over the reasons below
    if backlog.dropped.is_set():
        raise ResourceExhausted("this watch has fallen too far behind: connect again")
    if stopping.is_set():
        raise ClientClosed("the gateway is stopping: connect again")
    raise ClientDisconnect


async def end_watch(exchange: Exchange, problem: Response) -> None:
    """Ends a watch with an error. A temporary error becomes an event in a response with status
    200, because EventSource never reconnects after another status."""
    if exchange.is_inside_event:  # the client discards the incomplete event
        await exchange.end(b"")
    elif exchange.status or problem.status_code == 503:
        await _begin(exchange)
        await exchange.end(_event(b"problem", bytes(problem.body).rstrip()))
    else:
        await exchange.respond(problem)


class _EventStream:
    def __init__(self, exchange: Exchange, login: Login, prefix: bytes, backlog: Backlog) -> None:
        self._exchange = exchange
        self._login = login
        self._prefix = prefix
        self._backlog = backlog
        self._has_news = asyncio.Event()

    async def run(self) -> None:
        while True:
            # A watch whose next changes have been trimmed starts over, with `reset` and all keys.
            with suppress(HistoryGone):
                async with AsyncExitStack() as watch_scope:
                    await self._follow(await self._load(watch_scope))

    async def _load(self, watch_scope: AsyncExitStack) -> AsyncWatch[bytes]:
        """Opens a watch on `watch_scope`, sends the present keys, and returns the watch.

        If the reader is slow while other watches wait, this watch closes and gives up its turn.
        It resumes from its cursor once the reader has taken the changes in transit.
        """
        client, quota = self._login.client, await self._load_quota()
        # The watch and the turn are on exit stacks, so that each can end early and begin again.
        async with AsyncExitStack() as turn:
            await turn.enter_async_context(quota or nullcontext())
            watch = await _opened(client.snapshot_and_watch(prefix=self._prefix), watch_scope)
            await _begin(self._exchange)
            await self._exchange.write(_event(b"reset"))
            while watch.is_in_snapshot:
                changes = await self._take_present(watch)
                size, sent = sum(map(size_of, changes)), asyncio.create_task(self._send(changes))
                del changes  # or they would stay in memory while this watch waits for its turn
                try:
                    if quota and await self._must_make_way(sent, size, quota):
                        watch = client.watch(cursor=watch.cursor)  # takes no memory until opened
                        # The turn bounds the memory of the open watch, so the watch closes first.
                        await watch_scope.aclose()
                        await turn.aclose()
                        # A new turn would be wasted while the reader is still stalled.
                        await sent
                        self._exchange.release()  # the bytes that `_must_make_way` has set aside
                        await self._wait_for_turn(quota, turn)
                        await _opened(watch, watch_scope)
                    await sent
                finally:
                    sent.cancel()  # the task must not outlive an interrupted load
        await self._exchange.write(_event(b"synced"))
        return watch

    async def _must_make_way(self, sent: asyncio.Task[None], size: int, quota: Quota) -> bool:
        """Returns False once `sent` is done. Returns True if that takes long, others wait for
        `quota`, and the `size` bytes in transit have been set aside."""
        while not (await asyncio.wait([sent], timeout=CONTENDED_TIMEOUT_S))[0]:
            if quota.waiting and self._exchange.try_set_aside(size):
                return True
        return False

    async def _take_present(self, watch: AsyncWatch[bytes]) -> list[Change[bytes]]:
        """Returns the next changes of the load; none at its end."""
        sent_s = time.monotonic()
        while watch.is_in_snapshot:
            if changes := await watch.take(wait_s=_LOAD_POLL_S):
                return changes
            if time.monotonic() - sent_s >= HEARTBEAT_S:
                await self._send_heartbeat()
                sent_s = time.monotonic()
        return []

    async def _wait_for_turn(self, quota: Quota, turn: AsyncExitStack) -> None:
        """Waits without a timeout, because the reader would have to start over."""
        while True:
            with suppress(ResourceExhausted):
                await quota.acquire(1, HEARTBEAT_S)
                turn.callback(quota.release, 1)
                return
            await self._send_heartbeat()

    async def _load_quota(self) -> Quota | None:
        """Returns the quota that suits the size of the present keys; None if they are small."""
        scan = self._login.client.scan(prefix=self._prefix, limit=LARGE_LOAD_KEYS)
        size = count = 0
        capacity = self._exchange.capacity
        partition = partition_of_prefix(self._prefix, self._login)
        # Watches first queue among themselves, so that listings can pass a crowd of them.
        async with (
            capacity.watch_scans.turn(partition, is_patient=True),
            capacity.scans.turn(partition),
            aclosing(scan),
        ):
            async for key, value in scan:
                size, count = size + len(key) + len(value), count + 1
                if size >= LARGE_LOAD_BYTES or count == LARGE_LOAD_KEYS:
                    return capacity.large_loads
        return capacity.loads if size + count * CHANGE_OVERHEAD_BYTES > SMALL_BYTES else None

    async def _follow(self, watch: AsyncWatch[bytes]) -> None:
        """Sends changes until `watch` fails, and raises its error."""
        receiver = asyncio.create_task(self._receive(watch))
        try:
            while not receiver.done():
                if changes := self._backlog.peek():
                    await self._send(changes)
                    self._backlog.remove(len(changes))  # their memory counts until they are sent
                else:
                    await self._wait_or_send_heartbeat()
            raise receiver.result()
        finally:
            receiver.cancel()
            self._backlog.clear()

    async def _receive(self, watch: AsyncWatch[bytes]) -> Exception:
        """Moves changes to the backlog, where their memory counts. Returns the watch's error."""
        while True:
            try:
                self._backlog.add(await watch.take(), time.monotonic())
            except Exception as problem:
                return problem
            finally:
                self._has_news.set()

    async def _wait_or_send_heartbeat(self) -> None:
        self._has_news.clear()
        try:
            async with asyncio.timeout(HEARTBEAT_S):
                await self._has_news.wait()
        except TimeoutError:
            await self._send_heartbeat()

    async def _send_heartbeat(self) -> None:
        """Tells the client that the watch is alive. Raises Unavailable if it is cut off."""
        if not await succeed(partition_probes(self._login, self._prefix), 1):
            raise Unavailable("the gateway reaches no partition of this watch: connect again")
        await self._exchange.write(b":\n\n")

    async def _send(self, changes: list[Change[bytes]]) -> None:
        unsent = b""
        # If the sending is interrupted, the flag stays set, so that `end_watch` appends nothing to
        # an incomplete event.
        self._exchange.is_inside_event = True
        for piece in chain.from_iterable(map(self._pieces, changes)):
            unsent += piece
            if len(unsent) >= SMALL_BYTES:
                await self._exchange.write(unsent)
                unsent = b""
                await asyncio.sleep(0)  # a fast reader must not keep other requests waiting
        await self._exchange.write(unsent)
        self._exchange.is_inside_event = False
        await asyncio.sleep(0)

    def _pieces(self, change: Change[bytes]) -> Iterator[bytes]:
        """Yields the event in pieces, so that watches share a large value instead of copying it."""
        etag = self._login.etags.format(change.revision)
        if change.value is None:
            yield _event(b"delete", encode_json({"key": to_json(change.key)}))
        elif len(change.value) <= _VALUE_PIECE_BYTES:
            yield _event(b"put", encode_item(change.key, change.value, etag))
        else:
            yield b'event: put\ndata: {"key":%b,"value":' % encode_json(to_json(change.key))
            yield from _json_pieces(change.value)
            yield b',"etag":%b}\n\n' % encode_json(etag)


def _json_pieces(value: bytes) -> Iterator[bytes]:
    """Returns the JSON of `to_json(value)` in pieces."""
    starts = range(0, len(value), _VALUE_PIECE_BYTES)
    pieces = (value[start : start + _VALUE_PIECE_BYTES] for start in starts)
    try:
        value.decode()
    except UnicodeDecodeError:
        return chain([b'{"base64":"'], map(b64encode, pieces), [b'"}'])
    return chain([b'"'], (encode_json(text)[1:-1] for text in iterdecode(pieces, "utf-8")), [b'"'])


async def _opened(watch: AsyncWatch[bytes], stack: AsyncExitStack) -> AsyncWatch[bytes]:
    stack.push_async_callback(watch.aclose)  # also if its start is cancelled
    return await stack.enter_async_context(watch)


async def _begin(exchange: Exchange) -> None:
    if not exchange.status:
        await exchange.begin(200, _HEADERS)


def _event(name: bytes, data: bytes = b"{}") -> bytes:
    return b"event: %b\ndata: %b\n\n" % (name, data)
