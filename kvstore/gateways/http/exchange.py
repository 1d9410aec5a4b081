"""One request and its response: parameters, bodies, and the memory that they hold."""

import asyncio
import re
from collections.abc import Awaitable, Callable
from contextlib import aclosing, closing, suppress
from typing import Final
from urllib.parse import unquote_to_bytes

from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from kvstore import InvalidArgument
from kvstore.gateways.http.capacity import Capacity, Quota
from kvstore.gateways.http.limits import (
    PIECE_BYTES,
    SMALL_BYTES,
    WAITING_UPLOADS_MAX,
)
from kvstore.gateways.http.responses import NO_CACHE, Refusal
from kvstore.gateways.http.unsent_body import UnsentBody

Read = Callable[[], Awaitable[Response]]

_STRAY_PERCENT: Final = re.compile(rb"%(?![0-9A-Fa-f]{2})")
_DISCARD_S: Final = 1.0
_MAKE_WAY_EVERY_S: Final = 0.5
"""How often a download checks whether requests wait for its memory. A fast one ends sooner."""


class Exchange:
    """A request in progress. Call `release` when it ends."""

    def __init__(self, scope: Scope, receive: Receive, send: Send, capacity: Capacity) -> None:
        self.method: str = scope["method"]
        self.path: bytes = scope["raw_path"]
        self.headers: dict[str, str] = {}
        """The values of a repeated header are joined by commas, so that none is overlooked."""
        for raw_name, raw_value in scope["headers"]:
            name, value = raw_name.decode("latin-1"), raw_value.decode("latin-1").strip()
            self.headers[name] = f"{self.headers[name]}, {value}" if name in self.headers else value
        self.capacity = capacity
        self.status = 0
        """The status of the response, once it has begun."""
        self.is_inside_event = False
        """Whether a watch is in the middle of sending events."""
        self.declared_bytes: int | None = int(self.headers.get("content-length", 0))
        """The size of the request's body, or None if it comes in chunks."""
        if "transfer-encoding" in self.headers:
            self.declared_bytes = None
        self._scope, self._receive, self._send = scope, receive, send
        self._has_unread_body = self.declared_bytes != 0
        self._held_bytes = 0
        self._held_in: Quota | None = None

    def parameters(self, *known: str) -> dict[str, bytes]:
        """Returns the query's parameters. Raises InvalidArgument for unknown or repeated ones."""
        found: dict[str, bytes] = {}
        for pair in filter(None, self._scope["query_string"].split(b"&")):
            raw_name, _, value = pair.replace(b"+", b" ").partition(b"=")
            name = percent_decoded(raw_name).decode(errors="replace")
            if name not in known:
                takes = ", ".join(known) or "none"
                raise InvalidArgument(f"unknown parameter {name!r}; this request takes {takes}")
            if name in found:
                raise InvalidArgument(f"the parameter {name} is given twice")
            found[name] = percent_decoded(value)
        return found

    async def body(
        self, bytes_max: int, what: str, fetch_limit: Callable[[], Awaitable[int]] | None = None
    ) -> bytes:
        """Reads the request's body, which errors call `what`. Raises ClientDisconnect.

        If the body exceeds `bytes_max`, the result of `fetch_limit` replaces that limit.
        """

        async def admit(size: int) -> None:
            nonlocal bytes_max
            if size > bytes_max and fetch_limit is not None:
                bytes_max = await fetch_limit()
            if size > bytes_max:
                raise Refusal(413, f"{what} may have at most {bytes_max} bytes")
            if size > max(SMALL_BYTES, self._held_bytes):
                await self._hold_upload(self.declared_bytes or bytes_max)

        chunks: list[bytes] = []
        size = self.declared_bytes or 0
        await admit(size)
        async with aclosing(Request(self._scope, self._receive).stream()) as stream:
            async for chunk in stream:
                chunks.append(chunk)
                if self.declared_bytes is None:
                    size += len(chunk)
                    await admit(size)
        self._has_unread_body = False
        return b"".join(chunks)

    async def _hold_upload(self, size: int) -> None:
        self.release()
        quota = self.capacity.bodies(size)
        if quota.waiting >= WAITING_UPLOADS_MAX:
            raise quota.busy_error()
        await self._hold(size)

    async def wait_for_disconnect(self) -> None:
        """Returns when the client has gone."""
        while (await self._receive())["type"] != "http.disconnect":
            pass

    async def _hold(self, size: int) -> None:
        await (quota := self.capacity.bodies(size)).acquire(size)
        self._held_in, self._held_bytes = quota, size

    def _try_hold(self, size: int) -> bool:
        """Holds `size` bytes if that needs no waiting. Otherwise holds none, and returns False."""
        if size <= max(SMALL_BYTES, self._held_bytes):
            return True
        self.release()
        return self._try_move_to(self.capacity.bodies(size), size)

    def _try_move_to(self, quota: Quota, size: int) -> bool:
        """Holds `size` of `quota` instead of the present memory, if that needs no waiting."""
        if not quota.try_acquire(size):
            return False
        self.release()
        self._held_in, self._held_bytes = quota, size
        return True

    def try_set_aside(self, size: int) -> bool:
        """Counts `size` bytes as the unsent data of a slow reader, if there is room for them."""
        return self._try_move_to(self.capacity.set_aside, size)

    def release(self) -> None:
        """Releases the memory that this request holds."""
        if self._held_in:
            self._held_in.release(self._held_bytes)
            self._held_in, self._held_bytes = None, 0

    async def within_memory(self, read: Read) -> Response:
        """Returns the response of `read`. If memory is short, drops it, waits, and reads again."""
        while True:
            response = await read()
            if self._try_hold(size := len(response.body)):
                return response
            del response
            await self._hold(size + size // 4)  # the response may grow meanwhile

    async def respond(self, response: Response) -> None:
        """Sends a whole response."""
        if self._has_unread_body:
            await self._discard_body(response)
        await self.begin(response.status_code, [NO_CACHE, *response.raw_headers])
        if len(response.body) <= SMALL_BYTES:
            await self.end(response.body)
            return
        clock = asyncio.get_running_loop().time
        check_s = clock() + _MAKE_WAY_EVERY_S
        with closing(UnsentBody(response)) as body:
            for start in range(0, body.size, PIECE_BYTES):
                while not await self._is_reading(check_s):
                    await self._make_way(body)
                    check_s = clock() + _MAKE_WAY_EVERY_S
                await self.write(await body.read(start, PIECE_BYTES))
        self.release()
        await self.end(b"")

    async def _is_reading(self, deadline_s: float) -> bool:
        """Returns whether the client takes more of the response before `deadline_s`."""
        with suppress(TimeoutError):
            async with asyncio.timeout_at(deadline_s):
                await self._send({"type": "http.response.body", "more_body": True})
                return True
        return False

    async def _make_way(self, body: UnsentBody) -> None:
        """If requests wait for the memory of `body`, sets it aside, or else moves it to a file."""
        is_needed = self._held_in and self._held_in.waiting
        if not is_needed or self.try_set_aside(body.size):
            return
        if await body.move_to_file(self.capacity.files, self.capacity.file_bytes_min):
            self.release()

    async def _discard_body(self, response: Response) -> None:
        """Lets the client finish sending: a reset connection would hide the response from it."""
        if "expect" in self.headers:  # the body may never come
            response.headers["connection"] = "close"
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(_DISCARD_S):
                while (await self._receive()).get("more_body"):
                    pass

    async def begin(self, status: int, headers: list[tuple[bytes, bytes]]) -> None:
        """Sends the status and the headers of the response."""
        self.status = status
        await self._send({"type": "http.response.start", "status": status, "headers": headers})

    async def write(self, data: bytes | memoryview) -> None:
        """Sends a part of the response's body, no faster than the client reads."""
        for start in range(0, len(data), PIECE_BYTES):
            piece = data[start : start + PIECE_BYTES]
            await self._send({"type": "http.response.body", "body": piece, "more_body": True})

    async def end(self, data: bytes | memoryview) -> None:
        """Sends the last part of the response's body."""
        await self._send({"type": "http.response.body", "body": data})


def percent_decoded(text: bytes) -> bytes:
    """Decodes a part of a URL. Raises InvalidArgument for a malformed escape."""
    if _STRAY_PERCENT.search(text):
        raise InvalidArgument("the URL has a % without two hexadecimal digits: write % as %25")
    return unquote_to_bytes(text)
