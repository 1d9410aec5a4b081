"""Calls between simulated processes: the real handlers, without gRPC's transport.

Requests and responses travel as bytes. What gRPC promises holds: a call ends with a response or
fails; a deadline ends it on both sides; a handler whose caller gave up is cancelled, if word of
that arrives; a lost connection ends all calls on it, whatever became of them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Generator, Mapping, Sequence
from dataclasses import dataclass
from types import coroutine
from typing import Any, Final

from kvstore.codec.byteslist import encode_list
from kvstore.net.http2.served_call import Handler
from kvstore.net.status import CallFailed, Code
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop
from kvstore.security.caller import Caller
from kvstore.security.login import NO_LOGIN, Login

Answered = bytes | CallFailed
"""How a handler ended its call: with a response, or without one."""
StreamKey = tuple[str, int]
"""Which machine opened a stream of rounds, and its number there."""

CallKey = tuple[str, object, int]
"""Which machine made a call, on which channel, and its number there."""


@dataclass(frozen=True, slots=True)
class Shown:
    """What a caller shows of itself."""

    caller: Caller
    """By its certificate."""
    login: Login = NO_LOGIN
    """With each call."""


class Context:
    """The part of ServedCall that handlers use."""

    __slots__ = ("_deadline_s", "_loop", "_peer", "_shown", "end", "visits", "written")

    def __init__(
        self,
        loop: ProcessLoop,
        timeout_s: float | None,
        peer: str,
        shown: Shown,
        visits: dict[Any, Any],
    ) -> None:
        self._loop = loop
        self._peer = peer
        self._shown = shown
        self._deadline_s = None if timeout_s is None else loop.time() + timeout_s
        self.visits = visits
        """See ServedCall."""
        self.end: Callable[[CallFailed], None] = _go_on
        """See ServedCall."""
        self.written: list[Any] = []
        """The responses of a stream. They travel together when the handler ends."""

    async def write(self, response: Any) -> None:
        """See ServedCall."""
        self.written.append(response)

    def peer(self) -> str:
        """Whose connection it is."""
        return self._peer

    @property
    def caller(self) -> Caller:
        """Who has opened the connection."""
        return self._shown.caller

    @property
    def headers(self) -> Mapping[str, str]:
        """See ServedCall."""
        return dict(self._shown.login.headers)

    def add_done_callback(self, callback: Callable[[Context], None]) -> None:
        """Tells `callback` that the call's answer has left: here, that takes no time."""
        callback(self)

    def time_remaining(self) -> float | None:
        """In seconds; None without a deadline."""
        if self._deadline_s is None:
            return None
        return max(0.0, self._deadline_s - self._loop.time())


class RoundsContext(Context):
    """The context of a stream of rounds. The handler takes each one as it comes in.

    Nothing is as frequent as rounds. So their handler has no task: it only goes on when they end.
    """

    __slots__ = ("_data", "_decode", "_handler", "_message", "_problem", "_take")

    def __init__(self, loop: ProcessLoop, peer: str, decode: Callable[[bytes], Any]) -> None:
        super().__init__(loop, None, peer, Shown(Caller(peer, node=peer)), {})
        self._decode = decode
        self._take: Callable[[Any], None] | None = None
        self._handler: Coroutine[Any, Any, None] | None = None
        self._problem: Exception | None = None
        self._data = b""
        self._message: Any = None

    def run(self, handler: Coroutine[Any, Any, None]) -> None:
        """Lets `handler` take what is put from here on."""
        self._handler = handler
        self._go_on()

    def put(self, data: bytes) -> None:
        """A round has come in."""
        if data is not self._data:  # most say only "I am here", in the same bytes
            self._data, self._message = data, self._decode(data)
        if self._take is not None:
            try:
                self._take(self._message)
            except Exception as problem:  # `take_all` raises it
                self._problem = problem
                self.end_rounds()

    def end_rounds(self) -> None:
        """There are no more."""
        self._take = None
        self._go_on()

    def _go_on(self) -> None:
        if self._handler is not None:
            try:
                self._handler.send(None)
            except StopIteration:
                self._handler = None

    async def take_all(self, take: Callable[[Any], None]) -> None:
        """See ServedCall."""
        self._take = take
        await _until_the_end()
        if self._problem is not None:
            raise self._problem


def _go_on(_problem: CallFailed) -> None:
    """Streams of rounds are not looked at again."""


@coroutine
def _until_the_end() -> Generator[None, None, None]:
    yield


class SimulatedServer:
    """The Server of a simulated node: one life of its port."""

    def __init__(self, loop: ProcessLoop, machine: str) -> None:
        self.loop: Final = loop
        self.machine: Final = machine
        self._methods: dict[str, Handler] = {}
        self._calls: dict[CallKey, asyncio.Task[None]] = {}
        self._streams: dict[StreamKey, RoundsContext | CallFailed] = {}
        """Those that are taken, and how the others were refused."""
        self._connections: list[Callable[[], None]] = []
        self.is_open = False
        self.is_serving = False

    # Server

    @property
    def connections(self) -> int:
        """See Server."""
        return len(self._connections)

    async def start(self, handlers: Sequence[Mapping[str, Handler]]) -> None:
        """See Server."""
        self._methods = {path: each for some in handlers for path, each in some.items()}
        self.is_open = True

    async def set_serving(self, *, serving: bool) -> None:
        """See Server."""
        self.is_serving = serving

    async def stop(self, grace_s: float | None) -> None:
        """See Server."""
        self.is_open = False
        if grace_s is not None and self._calls:
            await asyncio.wait(list(self._calls.values()), timeout=grace_s)
        for task in list(self._calls.values()):
            task.cancel()
        for context in self._streams.values():
            if isinstance(context, RoundsContext):
                context.end_rounds()

    def attach(self, on_end: Callable[[], None]) -> None:
        """A connection was made; `on_end` is called when the process ends."""
        self._connections.append(on_end)

    def end_connections(self) -> None:
        """The process ended, and its system tells those that were connected."""
        connections, self._connections = self._connections, []
        for on_end in connections:
            on_end()

    # What arrives

    def call(
        self,
        call: CallKey,
        method: str,
        request: bytes,
        timeout_s: float,
        answer: Callable[[Answered], None],
        shown: Shown,
        visits: dict[Any, Any],
    ) -> None:
        """A unary call, known as `call` from here on; `answer` gets its end, unless it is
        cancelled. To be called on this server's loop. `visits` is kept with the connection."""
        if not self.is_open:
            answer(CallFailed(Code.UNAVAILABLE, "the server is stopping"))
            return
        context = Context(self.loop, timeout_s, call[0], shown, visits)
        task = self.loop.spawn(self._run(method, request, context, answer))

        def end(problem: CallFailed) -> None:
            task.cancel()
            answer(problem)

        context.end = end
        self._calls[call] = task
        deadline = self.loop.call_later(timeout_s, task.cancel)

        def ended(_task: asyncio.Task[None]) -> None:
            deadline.cancel()
            del self._calls[call]

        task.add_done_callback(ended)

    def cancel(self, call: CallKey) -> None:
        """The caller gave up."""
        task = self._calls.get(call)
        if task is not None:
            task.cancel()

    async def _run(
        self, method: str, request: bytes, context: Context, answer: Callable[[Answered], None]
    ) -> None:
        handler = self._methods[method]
        try:
            response = await handler.answer(handler.decode(request), context)
        except CallFailed as end:
            answer(end)
        else:
            if handler.writes_many:
                answer(encode_list([handler.encode(each) for each in context.written]))
            else:
                answer(handler.encode(response))

    def receive_round(self, key: StreamKey, method: str, data: bytes) -> CallFailed | None:
        """A round on a stream, which is new here or not; how the stream was refused, if it was. To
        be called on this server's loop."""
        if not self.is_open:
            return CallFailed(Code.UNAVAILABLE, "the server is stopping")
        known = self._streams.get(key)
        if known is None:
            handler = self._methods[method]
            known = self._streams[key] = RoundsContext(self.loop, key[0], handler.decode)
            known.run(self._run_stream(key, handler, known))
        if isinstance(known, CallFailed):
            return known
        known.put(data)
        return None

    async def _run_stream(self, key: StreamKey, handler: Handler, context: RoundsContext) -> None:
        try:
            await handler.answer(None, context)
        except CallFailed as end:
            self._streams[key] = end
