"""A client's simulated connection: calls that share two sockets, watched by the real keep-alive."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Final, cast

from kvstore.client.transport.channel import KEEP_ALIVE_IDLE_S, KEEP_ALIVE_TIMEOUT_S
from kvstore.net.http2.calls import RESPONSE_SILENCE_S
from kvstore.net.http2.keep_alive import ClientKeepAlive, PeerDelay
from kvstore.net.status import CallFailed, Code
from kvstore.proof.simulation.runtime.kernel import NS_PER_S, Callback
from kvstore.proof.simulation.runtime.network import STREAM_TIMEOUT_S, SimulatedNetwork
from kvstore.proof.simulation.runtime.peers import MachineDirectory
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop
from kvstore.proof.simulation.runtime.rpc import CallerCredentials, CallOutcome, SimulatedServer
from kvstore.proof.simulation.runtime.sockets import SLICE_BYTES, Outgoing, SimulatedSocket

_FRAME_BYTES: Final = 17
"""The size of a ping, and about that of any other frame without a message."""
_HEADERS_BYTES: Final = 60
_ROUND_TRIP_DECAY: Final = 0.9


class _Call:
    """A call in flight. Like `UnaryCall`, it outlasts its timeout while its response arrives."""

    def __init__(
        self, loop: ProcessLoop, timeout_s: float, on_progress: Callable[[], None] | None
    ) -> None:
        self._loop = loop
        self._on_progress = on_progress
        self._is_arriving = False
        self.future: Final[asyncio.Future[CallOutcome]] = loop.create_future()
        self.timer = loop.call_later(timeout_s, self._on_deadline)
        self.request: Outgoing | None = None
        self.response: Outgoing | None = None

    def end(self, outcome: CallOutcome) -> None:
        if not self.future.done():
            self.future.set_result(outcome)

    def on_partial(self) -> None:
        self._is_arriving = True
        self.report_progress()

    def report_progress(self) -> None:
        if self._on_progress is not None and not self.future.done():
            self._on_progress()

    def _on_deadline(self) -> None:
        if self._is_arriving:
            self._is_arriving = False
            self.timer = self._loop.call_later(RESPONSE_SILENCE_S, self._on_deadline)
        else:
            self.end(CallFailed(Code.DEADLINE_EXCEEDED, "the call's deadline passed"))


class SimulatedConnection:
    """A connection from a channel to one server, perhaps through a relay. Implements `Pingable`.

    As in HTTP/2, small messages and pings overtake the large messages that were sent before them.
    """

    def __init__(
        self,
        *,
        loop: ProcessLoop,
        network: SimulatedNetwork,
        directory: MachineDirectory,
        machine: str,
        relay: SimulatedServer | None,
        server: SimulatedServer,
        credentials: CallerCredentials,
        on_silence: Callable[[], None],
        on_closed: Callable[[], None],
        peer_delay: PeerDelay,
    ) -> None:
        self._loop = loop
        self.loop: Final = cast("asyncio.AbstractEventLoop", loop)
        self._network = network
        self._directory = directory
        self._machine, self._target = machine, server.machine
        self._relay = relay
        route = [machine, *([] if relay is None else [relay.machine]), server.machine]
        self._server = server
        self._credentials = credentials
        self._on_closed = on_closed
        self._to_server = SimulatedSocket(network, loop, route)
        self._to_client = SimulatedSocket(network, server.loop, route[::-1])
        self._caller_cache: dict[Any, Any] = {}
        """The server's cache of the caller's identity on this connection."""
        self._last_call = 0
        self._pinged_s: float | None = None
        self.streams: Final[dict[int, _Call]] = {}
        """The calls in flight, by number."""
        self.transport = cast("asyncio.Transport", self)
        self.has_received = True
        self.signs_of_life = 0
        self.round_trip_s = 0.0
        self.is_closed = False
        self._keep_alive = ClientKeepAlive(
            self, KEEP_ALIVE_IDLE_S, KEEP_ALIVE_TIMEOUT_S, on_silence, stretch=peer_delay.stretch
        )
        self._peer_delay = peer_delay
        server.attach(partial(self._reset_from_target, "reset"))
        server.overload_listeners[self._announce_overload] = None
        if relay is not None:
            reset = partial(loop.deliver, partial(self.disconnect, "the relay has ended"))
            relay.attach(partial(network.send_on_stream, relay.machine, machine, reset))

    # Calls

    async def call(
        self,
        path: str,
        data: bytes,
        timeout_s: float,
        *,
        is_slow: bool,
        on_progress: Callable[[], None] | None,
    ) -> bytes:
        """Makes a call and returns its encoded response. Raises CallFailed."""
        self._last_call += 1
        number = self._last_call
        call = self.streams[number] = _Call(self._loop, timeout_s, on_progress)
        kernel = self._loop.kernel
        begun_ns = kernel.now_ns

        def on_sent() -> None:
            # The server's deadline runs from the headers on, which precede a large request.
            left_s = max(0.0, timeout_s - (kernel.now_ns - begun_ns) / NS_PER_S)
            self._carry_to_server(partial(self._serve, number, call, path, data, left_s))

        call.request = self._to_server.write(
            _HEADERS_BYTES + len(data),
            on_sent,
            overtakes=len(data) <= SLICE_BYTES,
            on_slice_sent=self._on_request_slice_sent,
        )
        if is_slow:
            self._keep_alive.add_slow_call(call.future, timeout_s)
        elif self._keep_alive.is_idle:
            self._keep_alive.wake()
        try:
            result = await call.future
        except BaseException:
            self._cancel(number, call)
            raise
        finally:
            call.timer.cancel()
            del self.streams[number]
        if isinstance(result, CallFailed):
            if result.code is Code.DEADLINE_EXCEEDED:
                self._cancel(number, call)
            raise result
        return result

    def _on_request_slice_sent(self) -> None:
        self._on_sign_of_life()
        for call in self.streams.values():
            if call.request is not None and call.request.unsent_bytes:
                self._loop.deliver(call.report_progress)

    def _on_response_slice(self) -> None:
        for call in self.streams.values():
            if call.response is not None:
                call.on_partial()

    def _serve(self, number: int, call: _Call, path: str, data: bytes, timeout_s: float) -> None:
        self._loop.kernel.record("call", self._machine, self._target, path, number, len(data))

        def respond(result: CallOutcome) -> None:
            size = len(result.details if isinstance(result, CallFailed) else result)
            call.response = self._to_client.write(
                _HEADERS_BYTES + size,
                partial(self._carry_to_client, partial(call.end, result)),
                overtakes=size <= SLICE_BYTES,
                on_slice_sent=partial(self._carry_to_client, self._on_response_slice),
            )

        key = self._machine, self, number
        self._server.call(
            key, path, data, timeout_s, respond, self._credentials, self._caller_cache
        )

    def _cancel(self, number: int, call: _Call) -> None:
        """Drops the rest of a request, and tells the server, which may never learn of it."""

        def cancel() -> None:
            self._to_client.withdraw(call.response)
            self._server.cancel((self._machine, self, number))

        def arrive() -> None:
            if self._directory.server_on(self._target) is self._server:
                self._server.loop.call_soon(cancel)

        self._to_server.withdraw(call.request)
        self._send(self._machine, self._target, arrive)

    # Packets

    def _send(
        self, source: str, target: str, arrive: Callback, on_timeout: Callback | None = None
    ) -> None:
        """Sends a packet from one end to the other. A relay forwards it only while it runs."""
        send, relay = self._network.send_on_stream, self._relay
        if relay is None:
            send(source, target, arrive, on_timeout)
        else:
            forward = partial(send, relay.machine, target, arrive, on_timeout)
            send(source, relay.machine, partial(relay.loop.deliver, forward), on_timeout)

    def _carry_to_server(self, deliver: Callback) -> None:
        """Runs `deliver` in the server's process once a message that has left arrives there."""

        def arrive() -> None:
            if self._directory.server_on(self._target) is self._server:
                self._server.loop.deliver(deliver)
            elif self._directory.has_power(self._target):
                # The node has restarted, and its OS does not know the connection.
                self._reset_from_target("connection reset")
            else:
                self._loop.call_later(STREAM_TIMEOUT_S, self.disconnect, "connection timed out")

        self._send(self._machine, self._target, arrive, self._time_out)

    def _carry_to_client(self, deliver: Callback) -> None:
        """Runs `deliver` in the client's process once a message that has left arrives there."""

        def receive() -> None:
            if not self.is_closed:
                self._on_sign_of_life()
                deliver()

        arrive = partial(self._loop.deliver, receive)
        self._send(self._target, self._machine, arrive, self._time_out)

    def _announce_overload(self, delay_ms: int) -> None:
        arrive = partial(self._carry_to_client, partial(self._peer_delay.on_overload, delay_ms))
        self._to_client.write(_FRAME_BYTES, arrive, overtakes=True)

    def _reset_from_target(self, reason: str) -> None:
        arrive = partial(self._loop.deliver, partial(self.disconnect, reason))
        self._send(self._target, self._machine, arrive)

    def _time_out(self) -> None:
        self._loop.call_soon(self.disconnect, "connection timed out")

    def _on_sign_of_life(self) -> None:
        self.has_received = True
        self.signs_of_life += 1

    # Closing

    def close(self, outcome: CallFailed) -> None:
        """Ends all calls with `outcome`, and cancels their handlers."""
        if self.is_closed:
            return
        self.is_closed = True
        self._keep_alive.end()
        del self._server.overload_listeners[self._announce_overload]
        for number, call in self.streams.items():
            self._cancel(number, call)
            call.end(CallFailed(outcome.code, outcome.details))
        self._to_server.close()
        self._to_client.close()
        self._on_closed()

    # Pingable

    def disconnect(self, reason: str, *, abort: bool = False) -> None:
        """Breaks the connection. The calls in flight fail with an unknown outcome."""
        self.close(CallFailed(Code.UNAVAILABLE, reason))

    def ping(self) -> None:
        """Sends a ping, which the server's process answers unless it is paused."""
        if self._pinged_s is None:
            self._pinged_s = self._loop.time()
        answer = partial(self._carry_to_client, self._on_pong)
        server = self._server

        def reply() -> None:
            server.cpu.charge(server.loop, server.cpu.costs.ping_ns)
            self._to_client.write(_FRAME_BYTES, answer, overtakes=True)

        self._to_server.write(_FRAME_BYTES, partial(self._carry_to_server, reply), overtakes=True)

    def _on_pong(self) -> None:
        if self._pinged_s is not None:
            took_s, self._pinged_s = self._loop.time() - self._pinged_s, None
            self.round_trip_s = max(took_s, self.round_trip_s * _ROUND_TRIP_DECAY)

    def on_keep_alive_check(self) -> None:
        """Begins the next interval between two checks."""
        self.has_received = False

    def get_write_buffer_size(self) -> int:
        """Returns how many bytes wait in the client's socket."""
        return self._to_server.unsent_bytes

    def is_drained(self) -> bool:
        """Returns False, because no simulated connection is retired."""
        return False

    def is_reading_paused(self) -> bool:
        """Returns False, because a simulated client reads all that arrives."""
        return False
