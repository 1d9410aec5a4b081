"""Shared helpers for HTTP/2 tests: a recording transport, a service of raw bytes, and servers."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any

import grpc
import grpc.aio

from kvstore.codec.limits import MESSAGE_BYTES_MAX
from kvstore.local.ports import free_ports
from kvstore.net.closing import close_server
from kvstore.net.http2 import frames
from kvstore.net.http2.calls import ClientConnection
from kvstore.net.http2.frames import ErrorCode, FrameType, Setting
from kvstore.net.http2.handler import Handler
from kvstore.net.http2.headers import OK_TRAILERS, RESPONSE_BLOCK, encode
from kvstore.net.http2.serving import ServerConnection
from kvstore.net.http2.stream import prefix_of
from kvstore.net.status import CallFailed, Code
from tests.support.turns import settled

SERVICE = "test.Service"
OPTIONS = [
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_http_proxy", 0),
]
SETTINGS = frames.settings(())
GRPC = ((":method", "POST"), ("content-type", "application/grpc"))
Frame = tuple[int, int, int, bytes]
"""Type, flags, stream, payload."""


def with_prefix(message: bytes) -> bytes:
    """Returns `message` with gRPC's length prefix."""
    return prefix_of(message) + message


def holds(value: object) -> bool:
    """Returns `bool(value)`, so that type checkers do not narrow a value that changes later."""
    return bool(value)


def frames_of(data: bytes) -> list[Frame]:
    """Parses `data`, which must consist of complete frames."""
    found: list[Frame] = []
    while data:
        high, low, kind, flags, number = frames.HEADER.unpack_from(data)
        stop = frames.HEADER_BYTES + (high << 16 | low)
        assert len(data) >= stop, "a frame is truncated"
        found.append((kind, flags, number, data[frames.HEADER_BYTES : stop]))
        data = data[stop:]
    return found


class FakeTransport(asyncio.Transport):
    """A fake transport that records what is written to it."""

    def __init__(self) -> None:
        super().__init__()
        self.written = bytearray()
        self.writes = 0
        self.unwritten_bytes = 0
        self.is_read = True
        self.is_shut = False
        self.is_aborted = False

    def write(self, data: Any) -> None:
        assert not self.is_shut, "written to a connection that is closed"
        self.written += data
        self.writes += 1

    def take_frames(self) -> list[Frame]:
        """Returns the frames written so far, and clears the buffer."""
        data = bytes(self.written)
        self.written.clear()
        return frames_of(data.removeprefix(frames.PREFACE))

    def kinds(self) -> list[int]:
        """Returns the types of the frames written so far, and clears the buffer."""
        return [kind for kind, _flags, _stream, _payload in self.take_frames()]

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        pass

    def get_write_buffer_size(self) -> int:
        return self.unwritten_bytes

    def is_closing(self) -> bool:
        return self.is_shut

    def pause_reading(self) -> None:
        self.is_read = False

    def resume_reading(self) -> None:
        self.is_read = True

    def close(self) -> None:
        self.is_shut = True

    def abort(self) -> None:
        self.is_shut = self.is_aborted = True


class Service:
    """A test service whose messages are raw bytes."""

    def __init__(self) -> None:
        self.running = 0
        self.cancelled = 0
        self.written = 0
        self.left_s: float | None = None
        self.read: list[bytes] = []
        self.go = asyncio.Event()
        """Set this to let the waiting handlers read or respond."""

    def handler(self) -> dict[str, Handler]:
        answers = {
            "Echo": self.echo,
            "Size": self.size,
            "Fail": self.fail,
            "Break": self.break_,
            "Wait": self.wait,
        }
        readers = {"Count": self.count, "Leave": self.leave, "Slow": self.slow, "Take": self.take}
        writers = {"Many": self.many, "Endless": self.endless, "Some": self.some}
        return {
            path(name): Handler(
                answer, bytes, bytes, name in readers, name in writers, node_id="n1"
            )
            for name, answer in (answers | readers | writers).items()
        }

    async def echo(self, request: bytes, context: Any) -> bytes:
        self.left_s = context.time_remaining()
        return request

    async def size(self, request: bytes, _context: Any) -> bytes:
        return bytes(int(request))

    async def fail(self, request: bytes, _context: Any) -> bytes:
        raise CallFailed(Code.FAILED_PRECONDITION, request.decode(), {"reason": "tested"})

    async def break_(self, request: bytes, _context: Any) -> bytes:
        raise KeyError(request.decode())

    async def wait(self, request: bytes, _context: Any) -> bytes:
        self.running += 1
        try:
            await self.go.wait()
        except asyncio.CancelledError:
            self.cancelled += 1
            raise
        finally:
            self.running -= 1
        return request

    async def count(self, _requests: Any, context: Any) -> bytes:
        count = size = 0
        while (message := await context.read()) is not None:
            count += 1
            size += len(message)
        return b"%d %d" % (count, size)

    async def leave(self, _requests: Any, context: Any) -> bytes:
        first = await context.read()
        raise CallFailed(Code.DATA_LOSS, f"enough of {first.decode()}")

    async def slow(self, _requests: Any, context: Any) -> bytes:
        await self.go.wait()
        while (message := await context.read()) is not None:
            self.read.append(message)
        return b""

    async def take(self, _requests: Any, context: Any) -> bytes:
        def note(message: bytes) -> None:
            if message == b"wrong":
                raise CallFailed(Code.DATA_LOSS, "that is wrong")
            self.read.append(message)

        await context.for_each_message(note)
        return b"%d" % len(self.read)

    async def many(self, request: bytes, context: Any) -> None:
        for _ in range(3):
            await context.write(request)

    async def endless(self, _request: bytes, context: Any) -> None:
        while True:
            await context.write(bytes(1 << 20))
            self.written += 1

    async def some(self, request: bytes, context: Any) -> None:
        await context.write(request)
        raise CallFailed(Code.DATA_LOSS, "that was all")


def path(method: str) -> str:
    return f"/{SERVICE}/{method}"


def headers_frame(
    number: int, method: str, *, is_last: bool = False, more: tuple[tuple[str, str], ...] = ()
) -> bytes:
    """Returns the HEADERS frame that opens a call."""
    block = encode([*GRPC, (":path", path(method)), *more])
    flags = frames.END_HEADERS | (frames.END_STREAM if is_last else 0)
    return frames.frame(FrameType.HEADERS, flags, number, block)


def block_frames(number: int, block: bytes) -> bytes:
    """Splits a header block of any size into frames of the default maximum size."""
    size = frames.FRAME_BYTES_DEFAULT
    return b"".join(
        frames.frame(
            FrameType.CONTINUATION if start else FrameType.HEADERS,
            frames.END_HEADERS if start + size >= len(block) else 0,
            number,
            block[start : start + size],
        )
        for start in range(0, len(block), size)
    )


def data_frame(number: int, data: bytes, *, is_last: bool = False) -> bytes:
    return frames.frame(FrameType.DATA, frames.END_STREAM if is_last else 0, number, data)


def call_frames(number: int, method: str, request: bytes = b"") -> bytes:
    """Returns the frames of a complete unary request."""
    return headers_frame(number, method) + data_frame(number, with_prefix(request), is_last=True)


def server_link(service: Service) -> tuple[ServerConnection, FakeTransport]:
    """Returns a server link on a fake transport, after it has received the preface and sent its
    settings."""
    link, pipe = ServerConnection(service.handler(), {}), FakeTransport()
    link.connection_made(pipe)
    link.data_received(frames.PREFACE)
    pipe.take_frames()
    return link, pipe


def client_link() -> tuple[ClientConnection, FakeTransport]:
    """Returns a client link on a fake transport, after both sides have sent their settings."""
    client, pipe = ClientConnection("host:1"), FakeTransport()
    client.connection_made(pipe)
    client.data_received(SETTINGS)
    client.outflow.write(b"")  # the deferred acknowledgement
    pipe.take_frames()
    return client, pipe


def response_frames(number: int, message: bytes) -> bytes:
    head = frames.frame(FrameType.HEADERS, frames.END_HEADERS, number, RESPONSE_BLOCK)
    flags = frames.END_HEADERS | frames.END_STREAM
    tail = frames.frame(FrameType.HEADERS, flags, number, OK_TRAILERS)
    return head + data_frame(number, with_prefix(message)) + tail


def goaway_code(pipe: FakeTransport) -> ErrorCode:
    """Returns the error code of the GOAWAY frame, which must be the last frame written."""
    kind, _flags, _number, payload = pipe.take_frames()[-1]
    assert kind == FrameType.GOAWAY
    assert pipe.is_shut
    return ErrorCode(frames.read_goaway(payload)[1])


def of_kind(found: list[Frame], kind: FrameType) -> list[Frame]:
    return [each for each in found if each[0] == kind]


def small_window(client: ClientConnection, size: int) -> None:
    client.data_received(frames.settings([(Setting.INITIAL_WINDOW_SIZE, size)]))


@asynccontextmanager
async def direct_server(
    service: Service,
    links: list[ServerConnection] | None = None,
    port: int = 0,
    host: str = "127.0.0.1",
) -> AsyncIterator[str]:
    """Runs a server that gives each connection a `ServerConnection`, and yields its address."""
    made: list[ServerConnection] = [] if links is None else links
    methods = service.handler()

    def meet() -> ServerConnection:
        made.append(ServerConnection(methods, {}))
        return made[-1]

    server = await asyncio.get_running_loop().create_server(meet, host, port)
    try:
        yield f"{host}:{server.sockets[0].getsockname()[1]}"
    finally:
        await close_server(server)
        await settled()
        for link in made:
            await link.stop(None)


class _GrpcioCall:
    """Adapts the context of a grpcio call to the interface that our handlers expect."""

    def __init__(self, context: Any) -> None:
        self._context = context

    def __getattr__(self, name: str) -> Any:
        return getattr(self._context, name)

    async def read(self) -> Any:
        message = await self._context.read()
        return None if message is grpc.aio.EOF else message  # type: ignore[attr-defined]


def grpcio_handler(methods: Mapping[str, Handler]) -> grpc.GenericRpcHandler[Any, Any]:
    """Wraps `methods` as a handler for a grpcio server."""

    def served_there(handler: Handler) -> Any:
        async def answer(request: Any, context: Any) -> Any:
            try:
                return await handler.serve(request, _GrpcioCall(context))
            except CallFailed as end:
                trailers = tuple(end.trailers.items())
                await context.abort(grpc.StatusCode[end.code.name], end.details, trailers)

        many = {False: "unary", True: "stream"}
        request, response = many[handler.is_client_streaming], many[handler.is_server_streaming]
        kind = f"{request}_{response}_rpc_method_handler"
        return getattr(grpc, kind)(answer, handler.decode, handler.encode)

    handlers = {each.rpartition("/")[2]: served_there(methods[each]) for each in methods}
    return grpc.method_handlers_generic_handler(next(iter(methods)).split("/")[1], handlers)


@asynccontextmanager
async def grpcio_server(
    service: Service, *options: tuple[str, Any]
) -> AsyncIterator[tuple[str, grpc.aio.Server]]:
    """Runs a grpcio server, and yields its address and the server."""
    server = grpc.aio.server(options=[*OPTIONS, *options])
    server.add_generic_rpc_handlers((grpcio_handler(service.handler()),))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        yield f"127.0.0.1:{port}", server
    finally:
        await server.stop(None)


def unused_port() -> int:
    return free_ports("127.0.0.1", 1)[0]
