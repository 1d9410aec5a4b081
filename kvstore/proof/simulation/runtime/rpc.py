"""Calls between simulated processes: the real handlers, without gRPC's transport.

Requests and responses travel as bytes, and gRPC's guarantees hold. A call either returns a response
or fails. A deadline ends it on both sides. A handler is cancelled if the caller's cancellation
arrives. A lost connection fails all of its calls, whether or not they took effect.
"""

import asyncio
from collections.abc import Callable, Coroutine, Generator, Mapping, Sequence
from dataclasses import dataclass
from types import coroutine
from typing import Any, Final

from grpc_health.v1.health_pb2 import HealthCheckRequest

from kvstore.codec.byteslist import encode_list
from kvstore.generated.kvstore.v1.kv_pb2 import SECTION_KIND_SCAN_MERGED, BatchRequest
from kvstore.net.http2.handler import Handler
from kvstore.net.status import CallFailed, Code
from kvstore.proof.simulation.runtime.cpu import SimulatedCpu
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop
from kvstore.security.caller import Caller
from kvstore.security.login import NO_LOGIN, Login
from kvstore.server.service.kv.call_limiter import CallLimiter
from kvstore.server.service.rpc.listener import ACCEPTS_PER_TURN

_HEALTH_CHECK: Final = "/grpc.health.v1.Health/Check"
"""Clients call it only with a long, unknown name, to see whether large packets pass."""

CallOutcome = bytes | CallFailed
"""The result of a handler: an encoded response or a failure."""
StreamKey = tuple[str, int]
"""The machine that opened a peer stream, and the stream's number on that machine."""

CallKey = tuple[str, object, int]
"""The machine that made a call, its channel, and the call's number on that channel."""


@dataclass(frozen=True, slots=True)
class CallerCredentials:
    """The credentials that a caller presents."""

    caller: Caller
    """The identity in the caller's certificate."""
    login: Login = NO_LOGIN
    """The login that is sent with each call."""


class SimulatedCallContext:
    """The deadline, caller and responses of one RPC: the part of ServedCall that handlers use."""

    __slots__ = ("_credentials", "_deadline_s", "_loop", "_peer", "caller_cache", "end", "written")

    def __init__(
        self,
        loop: ProcessLoop,
        timeout_s: float | None,
        peer: str,
        credentials: CallerCredentials,
        caller_cache: dict[Any, Any],
    ) -> None:
        self._loop = loop
        self._peer = peer
        self._credentials = credentials
        self._deadline_s = None if timeout_s is None else loop.time() + timeout_s
        self.caller_cache = caller_cache
        """State about the caller that is shared by all calls on the connection."""
        self.end: Callable[[CallFailed], None] = _ignore_failure
        """Cancels the handler and fails the call with the given error."""
        self.written: list[Any] = []
        """The responses of a stream. They travel together when the handler ends."""

    async def write(self, response: Any) -> None:
        """Adds a response to the stream."""
        self.written.append(response)

    def unsent_bytes(self) -> int:
        """Returns 0, because `write` never waits."""
        return 0

    def peer(self) -> str:
        """Returns the name of the calling machine."""
        return self._peer

    @property
    def caller(self) -> Caller:
        """The identity that opened the connection."""
        return self._credentials.caller

    @property
    def headers(self) -> Mapping[str, str]:
        """The request headers, which carry the caller's login."""
        return dict(self._credentials.login.headers)

    def add_done_callback(self, callback: Callable[[SimulatedCallContext], None]) -> None:
        """Calls `callback` once the response is sent, which takes no time in the simulation."""
        self._loop.call_soon(callback, self)  # like gRPC, never during this call

    def time_remaining(self) -> float | None:
        """Returns the seconds until the deadline, or None if there is no deadline."""
        if self._deadline_s is None:
            return None
        return max(0.0, self._deadline_s - self._loop.time())


class PeerStreamContext(SimulatedCallContext):
    """The call context of a peer's stream. Passes each message batch to the handler.

    Batches are the simulation's most frequent event, so they are delivered through
    a plain callback, without an asyncio task. The handler's coroutine is resumed only when
    the stream ends.
    """

    __slots__ = ("_data", "_decode", "_handler", "_message", "_on_batch", "_problem")

    def __init__(self, loop: ProcessLoop, peer: str, decode: Callable[[bytes], Any]) -> None:
        super().__init__(loop, None, peer, CallerCredentials(Caller(peer, node=peer)), {})
        self._decode = decode
        self._on_batch: Callable[[Any], None] | None = None
        self._handler: Coroutine[Any, Any, None] | None = None
        self._problem: Exception | None = None
        self._data = b""
        self._message: Any = None

    def run(self, handler: Coroutine[Any, Any, None]) -> None:
        """Starts `handler`, which receives all message batches from now on."""
        self._handler = handler
        self._resume_handler()

    def put(self, data: bytes) -> None:
        """Passes an incoming message batch to the handler."""
        if data is not self._data:  # most batches are empty, and are the same bytes object
            self._data, self._message = data, self._decode(data)
        if self._on_batch is not None:
            try:
                self._on_batch(self._message)
            except Exception as problem:  # `for_each_message` raises it
                self._problem = problem
                self.end_batches()

    def end_batches(self) -> None:
        """Ends the stream and lets the handler finish."""
        self._on_batch = None
        self._resume_handler()

    def _resume_handler(self) -> None:
        if self._handler is not None:
            try:
                self._handler.send(None)
            except StopIteration:
                self._handler = None

    async def for_each_message(
        self, take: Callable[[Any], None], _on_bytes: Callable[[], None] | None = None
    ) -> None:
        """Calls `take` with each message batch until the stream ends. Propagates its errors."""
        self._on_batch = take
        await _suspend()
        if self._problem is not None:
            raise self._problem


def _ignore_failure(_problem: CallFailed) -> None:
    """Does nothing: peer streams are never ended through `SimulatedCallContext.end`."""


@coroutine
def _suspend() -> Generator[None]:
    yield


class SimulatedServer:
    """The RPC server of a simulated node, which runs the real handlers. Implements `Server`."""

    def __init__(self, loop: ProcessLoop, machine: str) -> None:
        self.loop: Final = loop
        self.machine: Final = machine
        self.cpu = SimulatedCpu()
        """The CPU that is charged for calls, pings and connections."""
        self.watch_merged_scans: Callable[[BatchRequest], Callable[[Any], None]] | None = None
        """Gets each call with a merged scan as it arrives, and returns a check of the response."""
        self._methods: dict[str, Handler] = {}
        self._calls: dict[CallKey, asyncio.Task[None]] = {}
        self._streams: dict[StreamKey, PeerStreamContext | CallFailed] = {}
        """The context of each accepted stream, or the error with which it was refused."""
        self._connections: list[Callable[[], None]] = []
        self.overload_listeners: dict[Callable[[int], None], None] = {}
        """For each open connection, what sends an announcement to its client."""
        self.on_activity: Callable[[], None] = lambda: None
        self._accepts = CallLimiter(ACCEPTS_PER_TURN)
        self.is_open = False
        self._is_in_grace = False
        self.is_serving = False

    # Server

    @property
    def connections(self) -> int:
        """The number of connections that were made to this server."""
        return len(self._connections)

    async def start(self, handlers: Sequence[Mapping[str, Handler]]) -> None:
        """Registers `handlers` and starts accepting calls."""
        self._methods = {path: each for some in handlers for path, each in some.items()}
        self.is_open = True

    async def set_serving(self, *, serving: bool) -> None:
        """Sets the health status."""
        self.is_serving = serving

    def announce_overload(self, delay_ms: int) -> None:
        """Tells all connected clients that the node is overloaded."""
        for announce in list(self.overload_listeners):
            self.cpu.charge(self.loop, self.cpu.costs.ping_ns // 2)
            announce(delay_ms)

    async def stop(self, grace_s: float | None) -> None:
        """Refuses new calls, waits up to `grace_s` for running ones, and cancels the rest. The
        open streams of peers deliver their batches until then, as on a real node."""
        self.is_open, self._is_in_grace = False, True
        if grace_s is not None and self._calls:
            await asyncio.wait(list(self._calls.values()), timeout=grace_s)
        self._is_in_grace = False
        for task in list(self._calls.values()):
            task.cancel()
        for context in self._streams.values():
            if isinstance(context, PeerStreamContext):
                context.end_batches()

    def accept(self, reply: Callable[[], None]) -> None:
        """Accepts a connection, and calls `reply`. If that takes time, only as many connections are
        accepted in a turn of the event loop as on a real node."""

        async def in_turn() -> None:
            await self._accepts.enter()
            self.on_activity()
            self.cpu.charge(self.loop, self.cpu.costs.connection_ns)
            reply()

        if self.cpu.costs.connection_ns:
            self.loop.spawn(in_turn())
        else:
            reply()

    def attach(self, on_end: Callable[[], None]) -> None:
        """Registers a new connection. `on_end` is called when the process ends."""
        self._connections.append(on_end)

    def end_connections(self) -> None:
        """Resets all connections, as the OS does when the process ends."""
        connections, self._connections = self._connections, []
        for on_end in connections:
            on_end()

    # Incoming traffic

    def call(
        self,
        call: CallKey,
        method: str,
        request: bytes,
        timeout_s: float,
        respond: Callable[[CallOutcome], None],
        credentials: CallerCredentials,
        caller_cache: dict[Any, Any],
    ) -> None:
        """Starts a unary call, and passes its result to `respond` unless the call is cancelled.

        Must be called on this server's loop. `call` identifies the call for `cancel`, and
        `caller_cache` is the connection's cache of client identities.
        """
        if not self.is_open:
            respond(CallFailed(Code.UNAVAILABLE, "the server is stopping"))
            return
        if method == _HEALTH_CHECK:
            respond(CallFailed(Code.NOT_FOUND, HealthCheckRequest.FromString(request).service))
            return
        context = SimulatedCallContext(self.loop, timeout_s, call[0], credentials, caller_cache)
        task = self.loop.spawn(self._run(method, request, context, respond))

        def end(problem: CallFailed) -> None:
            task.cancel()
            respond(problem)

        context.end = end
        self._calls[call] = task
        deadline = self.loop.call_later(timeout_s, task.cancel)

        def on_done(_task: asyncio.Task[None]) -> None:
            deadline.cancel()
            del self._calls[call]

        task.add_done_callback(on_done)

    def cancel(self, call: CallKey) -> None:
        """Cancels the handler of a call whose caller gave up."""
        task = self._calls.get(call)
        if task is not None:
            task.cancel()

    async def _run(
        self,
        method: str,
        request: bytes,
        context: SimulatedCallContext,
        respond: Callable[[CallOutcome], None],
    ) -> None:
        handler = self._methods[method]
        self.on_activity()
        try:
            message, costs = handler.decode(request), self.cpu.costs
            kinds = message.kinds[:] if isinstance(message, BatchRequest) else []
            merged = SECTION_KIND_SCAN_MERGED in kinds
            check = self.watch_merged_scans(message) if merged and self.watch_merged_scans else None
            size_ns = 0 if kinds else len(request) * costs.byte_ns  # see `charge_batch`
            self.cpu.charge(self.loop, costs.call_ns + size_ns)
            response = await handler.serve(message, context)
            if check is not None:
                check(response)
        except CallFailed as end:
            respond(end)
        else:
            if handler.is_server_streaming:
                respond(encode_list([handler.encode(each) for each in context.written]))
            else:
                respond(handler.encode(response))

    def receive_batch(self, key: StreamKey, method: str, data: bytes) -> CallFailed | None:
        """Delivers a message batch on a new or existing stream. Returns the refusal, if any.

        Must be called on this server's loop.
        """
        known = self._streams.get(key)
        if not self.is_open and (known is None or not self._is_in_grace):
            return CallFailed(Code.UNAVAILABLE, "the server is stopping")
        if known is None:
            handler = self._methods[method]
            known = self._streams[key] = PeerStreamContext(self.loop, key[0], handler.decode)
            known.run(self._run_stream(key, handler, known))
        if isinstance(known, CallFailed):
            return known
        known.put(data)
        return None

    async def _run_stream(
        self, key: StreamKey, handler: Handler, context: PeerStreamContext
    ) -> None:
        try:
            await handler.serve(None, context)
        except CallFailed as end:
            self._streams[key] = end
