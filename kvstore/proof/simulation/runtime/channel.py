"""The client's simulated channel: connections that hang, break and reconnect like gRPC's."""

from __future__ import annotations

import asyncio
from enum import Enum, auto, unique
from functools import partial
from random import Random
from typing import Any, Final

from kvstore.client.transport.channel import CONNECT_TIMEOUT_S
from kvstore.net.methods import Method, Q, R
from kvstore.net.status import CallFailed, Code
from kvstore.proof.simulation.runtime.kernel import Callback
from kvstore.proof.simulation.runtime.network import STREAM_TIMEOUT_S, SimulatedNetwork
from kvstore.proof.simulation.runtime.peers import MachineDirectory
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop
from kvstore.proof.simulation.runtime.rpc import CallerCredentials, CallOutcome, SimulatedServer

_BACKOFF_S_MIN: Final = 0.1
_BACKOFF_S_MAX: Final = 1.0


@unique
class _ChannelState(Enum):
    IDLE = auto()
    CONNECTING = auto()
    READY = auto()
    FAILED = auto()
    """The last connection attempt failed.

    The state lasts until the channel reconnects after its backoff.
    """
    CLOSED = auto()


class SimulatedConnection:
    """A connection from a channel to one server process."""

    __slots__ = ("caller_cache", "calls", "is_broken", "server")

    def __init__(self, server: SimulatedServer) -> None:
        self.server = server
        self.calls: dict[int, asyncio.Future[CallOutcome]] = {}
        """The calls in flight, by number."""
        self.caller_cache: dict[Any, Any] = {}
        """The server's cache of the caller's identity on this connection."""
        self.is_broken = False


class SimulatedChannel:
    """A client's RPC channel to one address. Implements `Channel` over the simulated network."""

    def __init__(
        self,
        address: str,
        *,
        loop: ProcessLoop,
        network: SimulatedNetwork,
        directory: MachineDirectory,
        machine: str,
        credentials: CallerCredentials,
        random: Random,
    ) -> None:
        self._loop = loop
        self._network = network
        self._directory = directory
        self._machine = machine
        self._credentials = credentials
        self._address = address
        self._target = directory.machine_at(address)
        self._random = random
        self._state = _ChannelState.IDLE
        self._connection: SimulatedConnection | None = None
        self._changed: asyncio.Future[None] | None = None
        self._attempt = 0
        self._backoff_s = _BACKOFF_S_MIN
        self._next_call = 0

    # Channel

    def is_ready(self) -> bool:
        """Returns whether the channel is connected, and starts connecting if it is idle."""
        if self._state is _ChannelState.IDLE:
            self._connect()
        return self._state is _ChannelState.READY

    def is_down(self) -> bool:
        """Returns whether the last connection attempt failed."""
        return self._state is _ChannelState.FAILED

    async def connected(self, timeout_s: float) -> bool:
        """Waits up to `timeout_s` for a connection, and returns whether there is one."""
        try:
            async with asyncio.timeout(timeout_s):
                while not self.is_ready():
                    if self._state in (_ChannelState.FAILED, _ChannelState.CLOSED):
                        return False
                    await self._wait_for_state_change()
        except TimeoutError:
            return False
        return True

    async def close(self) -> None:
        """Closes the channel and cancels its calls."""
        self.close_now()

    def close_now(self) -> None:
        """Closes the channel and cancels its calls, synchronously."""
        self._set_state(_ChannelState.CLOSED)
        connection, self._connection = self._connection, None
        if connection is not None:
            for call in list(connection.calls):
                self._cancel(connection, call)
            for future in list(connection.calls.values()):
                if not future.done():
                    future.set_exception(CallFailed(Code.CANCELLED, "it was closed here"))

    # Connecting

    def _connect(self) -> None:
        """Sends a connection request. The reply says which server is listening, if any."""
        self._attempt += 1
        attempt = self._attempt
        self._target = self._directory.machine_at(self._address)
        self._set_state(_ChannelState.CONNECTING)
        self._network.send_on_stream(
            self._machine, self._target, lambda: self._on_connect_request(attempt)
        )
        self._loop.call_later(CONNECT_TIMEOUT_S, self._on_connect_failed, attempt)

    def _on_connect_request(self, attempt: int) -> None:
        """Accepts or refuses a connection request that has reached the target machine.

        The connection is accepted even if the server's process is paused, as a real OS does.
        """
        if not self._directory.has_power(self._target):
            return  # A machine without power does not reply.
        server = self._directory.server_on(self._target)
        reply: Callback = partial(self._on_connect_failed, attempt)
        # Two nodes may have swapped addresses while the request was in flight.
        if server is not None and self._directory.machine_at(self._address) == self._target:
            reply = partial(self._establish, attempt, server)
        self._send_back(reply)

    def _establish(self, attempt: int, server: SimulatedServer) -> None:
        if self._attempt == attempt and self._state is _ChannelState.CONNECTING:
            connection = self._connection = SimulatedConnection(server)
            server.attach(
                lambda: self._send_back(partial(self._break_connection, connection, "reset"))
            )
            self._backoff_s = _BACKOFF_S_MIN
            self._set_state(_ChannelState.READY)

    def _on_connect_failed(self, attempt: int) -> None:
        if self._attempt == attempt and self._state is _ChannelState.CONNECTING:
            self._set_state(_ChannelState.FAILED)
            delay_s = self._backoff_s * self._random.uniform(0.8, 1.2)
            self._backoff_s = min(2 * self._backoff_s, _BACKOFF_S_MAX)
            self._loop.call_later(delay_s, self._retry)

    def _retry(self) -> None:
        if self._state is _ChannelState.FAILED:
            self._connect()

    def _break_connection(self, connection: SimulatedConnection, reason: str) -> None:
        """Marks the connection as broken. The calls in flight fail with an unknown outcome."""
        if connection.is_broken:
            return
        connection.is_broken = True
        for future in list(connection.calls.values()):
            if not future.done():
                future.set_exception(CallFailed(Code.UNAVAILABLE, reason))
        if self._connection is connection:
            self._connection = None
            self._set_state(_ChannelState.IDLE)

    def _set_state(self, state: _ChannelState) -> None:
        if self._state is not _ChannelState.CLOSED:
            self._state = state
        changed, self._changed = self._changed, None
        if changed is not None and not changed.done():
            changed.set_result(None)

    async def _wait_for_state_change(self) -> None:
        if self._changed is None or self._changed.done():
            self._changed = self._loop.create_future()
        await asyncio.shield(self._changed)

    # Calls

    async def call(self, method: Method[Q, R], request: Q, timeout_s: float) -> R:
        """Makes a unary call and returns its response. Raises CallFailed if it fails."""
        response = await self.call_path(method.path, request.SerializeToString(), timeout_s)
        return method.response.FromString(response)

    async def call_path(self, path: str, data: bytes, timeout_s: float) -> bytes:
        """Makes a call with an encoded request. A stream of responses comes as one encoded list."""
        begun_s = self._loop.time()
        if not await self.connected(timeout_s):
            if self._loop.time() - begun_s >= timeout_s:
                raise CallFailed(Code.DEADLINE_EXCEEDED, "not connected in time")
            raise CallFailed(Code.UNAVAILABLE, f"no connection to {self._target}")
        connection = self._connection
        if connection is None:
            raise CallFailed(Code.UNAVAILABLE, f"lost the connection to {self._target}")
        self._next_call += 1
        call = self._next_call
        future: asyncio.Future[CallOutcome] = self._loop.create_future()
        connection.calls[call] = future
        left_s = timeout_s - (self._loop.time() - begun_s)
        self._send(connection, partial(self._on_call_arrived, connection, call, path, data, left_s))
        deadline = self._loop.call_later(left_s, _expire, future)
        try:
            result = await future
        except BaseException:
            self._cancel(connection, call)
            raise
        finally:
            deadline.cancel()
            connection.calls.pop(call, None)
        if isinstance(result, CallFailed):
            raise result
        return result

    def _send(self, connection: SimulatedConnection, deliver: Callback) -> None:
        """Sends `deliver` to the connection's server, to run on the server's loop."""
        lose = partial(self._break_connection, connection, "connection timed out")

        def arrive() -> None:
            if self._directory.server_on(self._target) is connection.server:
                connection.server.loop.deliver(deliver)
            elif self._directory.has_power(self._target):
                # The node has restarted, and its OS does not know the connection.
                self._send_back(partial(self._break_connection, connection, "connection reset"))
            else:
                self._loop.call_later(STREAM_TIMEOUT_S, lose)

        self._network.send_on_stream(
            self._machine, self._target, arrive, lambda: self._loop.call_soon(lose)
        )

    def _send_back(self, deliver: Callback) -> None:
        """Simulates a reply packet, and runs `deliver` in this process when it arrives."""
        self._network.send_on_stream(
            self._target, self._machine, lambda: self._loop.deliver(deliver)
        )

    def _on_call_arrived(
        self, connection: SimulatedConnection, call: int, method: str, data: bytes, timeout_s: float
    ) -> None:
        self._loop.kernel.record("call", self._machine, self._target, method, call, len(data))

        def respond(result: CallOutcome) -> None:
            self._send_back(partial(self._complete_call, connection, call, result))

        credentials = self._credentials, connection.caller_cache
        connection.server.call(
            (self._machine, self, call), method, data, timeout_s, respond, *credentials
        )

    def _complete_call(
        self, connection: SimulatedConnection, call: int, result: CallOutcome
    ) -> None:
        future = connection.calls.get(call)
        if future is not None and not future.done() and not connection.is_broken:
            future.set_result(result)

    def _cancel(self, connection: SimulatedConnection, call: int) -> None:
        """Sends the cancellation of a call to the server. The cancellation may be lost."""

        def arrive() -> None:
            if self._directory.server_on(self._target) is connection.server:
                connection.server.loop.call_soon(
                    connection.server.cancel, (self._machine, self, call)
                )

        self._network.send_on_stream(self._machine, self._target, arrive)

    def reset(self, reason: str) -> None:
        """Breaks the connection, if any, because of a fault or because this process ended."""
        connection = self._connection
        if connection is not None:
            for call in connection.calls:
                self._cancel(connection, call)
            self._loop.call_soon(self._break_connection, connection, reason)

    @property
    def target(self) -> str:
        """The machine that the channel leads to."""
        return self._target


def _expire(future: asyncio.Future[CallOutcome]) -> None:
    if not future.done():
        future.set_exception(CallFailed(Code.DEADLINE_EXCEEDED, "the call's deadline passed"))
