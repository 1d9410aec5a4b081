"""The server's side of a call: receives its messages, runs its handler and sends the response."""

import asyncio
import zlib
from collections import deque
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from typing import Any, Final

import structlog

from kvstore.codec.limits import MESSAGE_BYTES_MAX
from kvstore.net.http2 import frames
from kvstore.net.http2.error_statuses import IN_DOUBT_TRAILERS, NOT_READ_TRAILERS, retry_trailers
from kvstore.net.http2.frames import ErrorCode, ProtocolViolation
from kvstore.net.http2.handler import Handler, PendingResponse
from kvstore.net.http2.headers import OK_TRAILERS, RESPONSE_BLOCK, HeadersTooLarge, error_trailers
from kvstore.net.http2.server_end import ServerConnectionBase
from kvstore.net.http2.stream import PREFIX_BYTES, Stream
from kvstore.net.status import CallFailed, Code
from kvstore.security.caller import Caller

DoneCallback = Callable[[Any], None]

_GZIP_OR_ZLIB: Final = 32 + zlib.MAX_WBITS
_ENCODINGS: Final = ("gzip", "deflate")
_ACCEPTED: Final = {"grpc-accept-encoding": ",".join(("identity", *_ENCODINGS))}
_HEADERS: Final = int(frames.FrameType.HEADERS)
_FIRST_HEADERS: Final = frames.END_HEADERS
_LAST_HEADERS: Final = frames.END_HEADERS | frames.END_STREAM
_pack: Final = frames.HEADER.pack
_SMALL_BYTES: Final = 16 << 10
"""Requests up to this size reserve no capacity, because the limit on calls bounds their total."""
_STREAM_DECOMPRESSED_BYTES_MAX: Final = 1 << 20
"""The most bytes that all compressed messages of a client stream may expand to."""

_NO_INBOX: Final[deque[bytes]] = deque(maxlen=0)
"""The always empty inbox of calls with a single request. Allocating a deque is costly."""

_log = structlog.get_logger(__name__)


class ServedCall(Stream):
    """A call in progress on the server, and the context object that its handler receives."""

    __slots__ = (
        "_admitted_bytes",
        "_connection",
        "_deadline_s",
        "_decompressed_bytes",
        "_handler",
        "_has_request_ended",
        "_has_response_started",
        "_inbox",
        "_inbox_bytes",
        "_is_started",
        "_message",
        "_message_callback",
        "_on_bytes",
        "_on_done",
        "_pending",
        "_reader",
        "_timer",
        "headers",
        "task",
    )

    def __init__(
        self,
        connection: ServerConnectionBase,
        number: int,
        handler: Handler,
        timeout_s: float | None,
        headers: Mapping[str, str],
    ) -> None:
        super().__init__(number, connection.outflow.stream_window)
        self.headers = headers
        """The request headers."""
        self._connection = connection
        self._handler = handler
        self._deadline_s = None if timeout_s is None else connection.loop.time() + timeout_s
        self._message: bytes | None = None
        """The only request, until the handler starts. Unused if the client streams requests."""
        self._inbox: deque[bytes] = deque() if handler.is_client_streaming else _NO_INBOX
        self._inbox_bytes = 0
        self._admitted_bytes = 0
        """The size of a large request that was counted against the server's limit."""
        self._decompressed_bytes = 0
        """The size of all compressed messages so far, after decompression."""
        self._has_request_ended = False
        """Whether the client has finished sending."""
        self._has_response_started = False
        """Whether the server has started sending the response, or the first of several
        responses."""
        self._reader: asyncio.Future[None] | None = None
        self._message_callback: Callable[[Any], None] | None = None
        """The callback of `for_each_message`, while that is running."""
        self._on_bytes: Callable[[], None] | None = None
        self._is_started = False
        self.task: asyncio.Future[Any] | None = None
        """The handler's task, or the future of `_pending`."""
        self._pending: PendingResponse | None = None
        self._on_done: list[DoneCallback] | None = None
        self._timer: asyncio.TimerHandle | None = None
        """Ends a streaming call at its deadline. Unary handlers keep their deadlines themselves."""
        if timeout_s is not None and (handler.is_server_streaming or handler.is_client_streaming):
            expired = CallFailed(Code.DEADLINE_EXCEEDED, "Deadline Exceeded")
            self._timer = connection.loop.call_later(timeout_s, self.end, expired)

    # --- for handlers

    def peer(self) -> str:
        """Returns the client's address."""
        return self._connection.peer

    @property
    def caller(self) -> Caller:
        """The identity of the client that opened the connection."""
        return self._connection.caller

    @property
    def caller_cache(self) -> dict[Any, Any]:
        """A cache of authenticated identities, shared by all calls on this connection."""
        return self._connection.caller_cache

    def end(self, problem: CallFailed) -> None:
        """Fails the call with the status `problem` at once, and cancels its handler."""
        self._end_with_error(problem)
        self._cancel_handler()

    def time_remaining(self) -> float | None:
        """Returns the seconds until the call's deadline, or None if it has none."""
        if self._deadline_s is None:
            return None
        return max(0.0, self._deadline_s - self._connection.loop.time())

    def add_done_callback(self, callback: DoneCallback) -> None:
        """Registers `callback` to run when the handler has finished and its response is sent."""
        if self._on_done is None:
            self._on_done = []
        self._on_done.append(callback)

    async def read(self) -> Any:
        """Returns the client's next message, or None after the last one."""
        while not self._inbox:
            if self._has_request_ended:
                return None
            self._reader = self._connection.loop.create_future()
            await self._reader
        message = self._inbox.popleft()
        self._inbox_bytes -= PREFIX_BYTES + len(message)
        self._connection.apply_backpressure(self, self._inbox_bytes)
        return self._decoded(message)

    async def for_each_message(
        self, callback: Callable[[Any], None], on_bytes: Callable[[], None] | None = None
    ) -> None:
        """Calls `callback` with each request message until the client ends its stream, and
        `on_bytes` while a message arrives in parts. Exceptions from `callback` propagate.

        Messages are processed as soon as they arrive, whereas `read` must first wake the handler.
        """
        while self._inbox:
            callback(await self.read())
        if self._has_request_ended:
            return
        self._message_callback, self._on_bytes = callback, on_bytes
        self._reader = self._connection.loop.create_future()
        try:
            await self._reader
        finally:
            self._message_callback = self._on_bytes = None

    async def write(self, message: Any) -> None:
        """Sends one message of a response stream, and waits until there is space for the next."""
        before = b"" if self._has_response_started else frames.headers(self.number, RESPONSE_BLOCK)
        self._has_response_started = True
        self._connection.outflow.send(self, self._handler.encode(message), before=before)
        self._connection.reset_control_frame_count()
        await self._connection.wait_until_writable(self)

    def unsent_bytes(self) -> int:
        """Returns how much of the responses still waits for the client, or for the socket."""
        return sum([len(each) for each in self.unsent])

    def _decoded(self, message: bytes) -> Any:
        try:
            return self._handler.decode(message)
        except CallFailed:
            raise
        except Exception as problem:  # whatever a deserializer raises
            raise CallFailed(
                Code.INTERNAL, f"unreadable: {problem}", NOT_READ_TRAILERS
            ) from problem

    # --- incoming events

    def on_headers(self, block: bytes, *, is_last: bool) -> None:
        """Treats request trailers as the end of the stream. Raises ValueError for other headers."""
        with suppress(HeadersTooLarge):  # the trailers of a request mean nothing in gRPC
            self._connection.header_reader.read(block)
        if not is_last:
            raise ValueError(f"stream {self.number} has trailers that do not end it")
        self.on_end()

    def decompress(self, message: bytes) -> bytes:
        """Decompresses a gzip or deflate message within the size limit, or raises CallFailed."""
        encoding = self.headers.get("grpc-encoding", "identity")
        if encoding == "identity":
            raise CallFailed(
                Code.INTERNAL, "a message is compressed, but no grpc-encoding says how"
            )
        if encoding not in _ENCODINGS:
            reason = f"grpc-encoding is {encoding!r}: use {' or '.join(_ENCODINGS)}"
            raise CallFailed(Code.UNIMPLEMENTED, reason, _ACCEPTED)
        decompressor = zlib.decompressobj(_GZIP_OR_ZLIB)
        bytes_max = (
            _STREAM_DECOMPRESSED_BYTES_MAX
            if self._handler.is_client_streaming
            else self._bytes_max()
        )
        bytes_left = bytes_max - self._decompressed_bytes
        try:
            data = decompressor.decompress(message, bytes_left + 1)
        except zlib.error as problem:
            raise CallFailed(
                Code.INTERNAL, f"a message is not valid {encoding}: {problem}"
            ) from None
        if len(data) > bytes_left:
            reason = f"a compressed message expands to more than {bytes_max} bytes"
            raise CallFailed(Code.RESOURCE_EXHAUSTED, reason)
        if not decompressor.eof:
            raise CallFailed(Code.INTERNAL, "a compressed message is truncated")
        self._decompressed_bytes += len(data)
        return data

    def _bytes_max(self) -> int:
        limit = self._handler.request_bytes_max
        return MESSAGE_BYTES_MAX if limit is None else limit()

    def _check_size(self, size: int) -> None:
        if size > _SMALL_BYTES and size > self._bytes_max():
            reason = f"a message has {size} bytes; the limit is {self._bytes_max()}"
            raise CallFailed(Code.RESOURCE_EXHAUSTED, reason)

    def on_partial(self) -> None:
        """Checks the size of an incomplete message, and reserves capacity for it. Streams from
        other nodes have their own limit, and reserve nothing."""
        self._check_size(self.wanted_bytes - PREFIX_BYTES)
        if not self._handler.is_client_streaming:
            self._reserve(self.wanted_bytes)

    def on_bytes(self) -> None:
        """Tells the caller of `for_each_message` that a message is arriving."""
        if self._on_bytes is not None:
            self._on_bytes()

    def _reserve(self, size: int) -> None:
        """Reserves `size` bytes of the server's budget for large requests until the call ends.
        Raises CallFailed if the budget is used up."""
        if size <= _SMALL_BYTES or self._admitted_bytes:
            return
        if not self._connection.admit(self._connection.peer, size):
            reason = (
                "too many bytes of requests are under way, and no caller may have more than is left"
                " for others: send fewer at once"
            )
            raise CallFailed(Code.RESOURCE_EXHAUSTED, reason, NOT_READ_TRAILERS)
        self._admitted_bytes = size

    def on_message(self, message: bytes) -> None:
        """Delivers a message of a request stream to the handler, or stores the only request of any
        other call until the client ends the stream."""
        self._check_size(len(message))
        if self._handler.is_client_streaming:
            if self._has_request_ended:
                raise ProtocolViolation(
                    ErrorCode.STREAM_CLOSED, f"DATA after the end of {self.number}"
                )
            if self._message_callback is not None:
                self._deliver(self._message_callback, message)
                return
            self._inbox_bytes += PREFIX_BYTES + len(message)
            self._connection.apply_backpressure(self, self._inbox_bytes)
            self._inbox.append(message)
            self._wake()
        else:
            if self._message is not None or self._has_request_ended:
                raise CallFailed(Code.INTERNAL, "the call received a second request")
            self._reserve(len(message))
            self.held_bytes = len(message)
            self._connection.waiting_bytes += len(message)
            self._message = message

    def _deliver(self, callback: Callable[[Any], None], message: bytes) -> None:
        try:
            callback(self._decoded(message))
        except Exception as problem:  # `for_each_message` raises it
            self._message_callback = None  # deliver nothing more until then
            if self._reader is not None and not self._reader.done():
                self._reader.set_exception(problem)

    def on_end(self) -> None:
        """Records that the client has finished sending, and starts the handler, or wakes it if it
        reads a stream."""
        if self._has_request_ended:
            raise ProtocolViolation(ErrorCode.STREAM_CLOSED, f"stream {self.number} ends twice")
        self._has_request_ended = True
        if self._handler.is_client_streaming:
            self._wake()
        else:
            self._connection.waiting_bytes -= self.held_bytes
            self.held_bytes = 0
            self._start()

    def on_message_error(self, problem: CallFailed) -> None:
        """Fails the call with `problem`, or resets its stream if the response has begun."""
        if self._has_response_started:
            self._connection.reset(self, ErrorCode.INTERNAL_ERROR)
        else:
            self._end_with_error(problem)
        self._cancel_handler()

    def on_reset(self, code: int) -> None:
        """Cancels the handler, because the client has reset the stream."""
        self._cancel_handler()

    def on_lost(self, reason: str) -> None:
        """Releases the request's memory reservation and cancels the handler, because the connection
        is lost."""
        self.on_removed()
        self._cancel_handler()

    def on_removed(self) -> None:
        """Releases the capacity that was reserved for the request, and the deadline's timer."""
        if self._timer is not None:
            self._timer.cancel()
        size, self._admitted_bytes = self._admitted_bytes, 0
        if size:
            self._connection.release(self._connection.peer, size)

    def begin(self) -> None:
        """Starts the handler of a client-streaming call. Other handlers start when the whole
        request has arrived."""
        if self._handler.is_client_streaming:
            self._start()

    def _wake(self) -> None:
        if self._reader is not None and not self._reader.done():
            self._reader.set_result(None)

    def _cancel_handler(self) -> None:
        self._connection.apply_backpressure(self, 0)
        if self.task is not None and self.task.cancel():
            # A task that is cancelled before its first step never reaches the end of `_run`.
            self.task.add_done_callback(self._connection.forget_task)
            self._message = None  # that task's traceback forms a cycle with this call

    # --- running the handler

    def _start(self) -> None:
        self._is_started = True
        pending = self._begin_without_task()
        if pending is None:
            self._start_task()
            return
        self._pending, self.task = pending, pending.future
        self._connection.tasks[self.task] = None
        self.task.add_done_callback(self._on_ready)

    def _begin_without_task(self) -> PendingResponse | None:
        """Tries the handler's fast path (`Handler.begin`), and returns its pending response.
        Returns None if the call needs a task, or has failed."""
        begin, message = self._handler.begin, self._message
        if begin is None or message is None or len(message) > _SMALL_BYTES:
            return None
        try:
            return begin(self._decoded(message), self)
        except Exception as problem:
            self._fail(problem)
            return None

    def _on_ready(self, future: asyncio.Future[Any]) -> None:
        """Sends the response of a call that is served without a task, once its `future` is done."""
        pending, self._pending, self.task = self._pending, None, None
        self._connection.forget_task(future)
        if pending is None:
            return
        try:
            if future.cancelled():
                pending.abandon()
                self._on_cancelled()
            elif (response := pending.response()) is None:
                self._start_task()
                return
            else:
                self._succeed(response)
        except Exception as problem:
            self._fail(problem)
        self._end_when_sent()

    def _start_task(self) -> None:
        """Runs the handler in a task, unless the call has already ended."""
        if self._connection.streams.get(self.number) is self:
            self._spawn(self._run())
        else:
            self._on_finished()

    def _end_when_sent(self) -> None:
        """Runs this call's done callbacks once its response has been sent.

        Used for calls that are served without an asyncio task.
        """
        if self._on_done is None:
            return
        if self.unsent or self._connection.outflow.is_transport_full:
            task = self._spawn(self._connection.wait_until_writable(self))
            task.add_done_callback(lambda _task: self._on_finished())
        else:
            self._on_finished()

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = self.task = self._connection.loop.create_task(work)
        self._connection.tasks[task] = None
        return task

    async def _run(self) -> None:
        try:
            try:
                self._succeed(await self._handler.serve(self._request(), self))
            except asyncio.CancelledError:
                self._on_cancelled()
                raise
            except Exception as problem:
                self._fail(problem)
            if self._on_done is not None:
                await self._connection.wait_until_writable(self)
        finally:
            self._on_finished()

    def _on_finished(self) -> None:
        self._connection.forget_task(self.task)
        self.task = None  # a cancelled task refers back to this call, through its traceback
        callbacks, self._on_done = self._on_done, None
        for callback in callbacks or ():
            callback(self)

    def _fail(self, problem: Exception) -> None:
        """Ends the call with the status for an exception from its handler."""
        if isinstance(problem, CallFailed):
            self._end_with_error(problem)
        else:
            _log.error("a call failed", exc_info=problem)
            self._end_with_error(CallFailed(Code.UNKNOWN, f"Unexpected {type(problem)}: {problem}"))

    def _on_cancelled(self) -> None:
        if not self._connection.is_stopping:
            self._end_with_error(CallFailed(Code.CANCELLED, "the call was cancelled"))
        elif not self.unsent:
            # Clients report trailers after half a message as INTERNAL. In that case none are sent,
            # and closing the connection yields UNAVAILABLE.
            self._end_with_error(CallFailed(Code.UNAVAILABLE, "the node is stopping"))

    def _request(self) -> Any:
        """Returns the only request, or None if the handler reads a stream of requests."""
        if self._handler.is_client_streaming:
            return None
        message, self._message = self._message, None
        if message is None:
            raise CallFailed(Code.INTERNAL, "the request message is missing", NOT_READ_TRAILERS)
        return self._decoded(message)

    # --- ending the call

    def _succeed(self, response: Any) -> None:
        """Sends `response`, unless the method streams its responses, and ends the call with OK."""
        if self._handler.is_server_streaming:
            self._send_trailers(
                OK_TRAILERS if self._has_response_started else RESPONSE_BLOCK + OK_TRAILERS
            )
            return
        body = self._handler.encode(response)
        connection, number = self._connection, self.number
        if connection.streams.get(number) is not self:
            return
        self._has_response_started = True
        if len(connection.streams) > 1:  # other responses are likely to follow in this turn
            connection.outflow.cork()
        before = _pack(0, len(RESPONSE_BLOCK), _HEADERS, _FIRST_HEADERS, number) + RESPONSE_BLOCK
        after = _pack(0, len(OK_TRAILERS), _HEADERS, _LAST_HEADERS, number) + OK_TRAILERS
        if connection.outflow.send(self, body, before=before, after=after):
            connection.remove_stream(number)

    def on_sent(self) -> None:
        """Wakes a streaming handler, or sends the trailers after the only response."""
        if self._handler.is_server_streaming:
            self._connection.wake_writers()
        else:
            self._send_trailers(OK_TRAILERS)

    def _end_with_error(self, error: CallFailed) -> None:
        """Ends the call with a status, and sends no further response messages."""
        metadata = {
            **(IN_DOUBT_TRAILERS if self._is_started else NOT_READ_TRAILERS),
            **error.trailers,
            **retry_trailers(self.headers),
        }
        trailers = error_trailers(error.code, error.details, metadata.items())
        self._send_trailers(trailers if self._has_response_started else RESPONSE_BLOCK + trailers)

    def _send_trailers(self, trailers: bytes) -> None:
        """Sends the trailers, and resets the stream if the client is still sending."""
        connection = self._connection
        if connection.streams.get(self.number) is self:
            connection.outflow.write(frames.headers(self.number, trailers, is_last=True))
            if self._has_request_ended:
                connection.remove_stream(self.number)
            else:
                connection.reset(self, ErrorCode.NO_ERROR)
