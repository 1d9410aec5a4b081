"""The client's simulated channel: connections that hang, break and reconnect like gRPC's."""

import asyncio
from collections.abc import Callable
from enum import Enum, auto, unique
from functools import partial
from random import Random
from typing import Final

from google.protobuf.message import Message

from kvstore.client.transport.channel import CONNECT_TIMEOUT_S, CONNECTING_S_MAX
from kvstore.net.http2.keep_alive import PeerDelay
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed, Code
from kvstore.proof.simulation.runtime.connection import SimulatedConnection
from kvstore.proof.simulation.runtime.kernel import Callback
from kvstore.proof.simulation.runtime.network import SimulatedNetwork
from kvstore.proof.simulation.runtime.peers import MachineDirectory
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop
from kvstore.proof.simulation.runtime.rpc import CallerCredentials, SimulatedServer

_BACKOFF_S_MIN: Final = 0.1
_BACKOFF_S_MAX: Final = 1.0
_GRACE_S: Final = 0.5
_GRACE_CONNECTS: Final = 4
_TUNNEL_CONNECTS: Final = 2

_OnAccepted = Callable[[SimulatedServer, SimulatedServer | None], None]
"""Receives the server that has accepted a connection, and the relay in between, if any."""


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
        open_channel: Callable[[str], SimulatedChannel],
    ) -> None:
        """The `address` of a tunnel is that of its relay, a slash, and the id of its node."""
        self.address: Final = address
        self.on_silence: Callable[[Callable[[], bool]], None] = lambda _is_still_silent: None
        """Called when the connection falls silent, with a test of whether it still is."""
        self._peer_delay = PeerDelay()
        self._open_channel = open_channel
        self._loop = loop
        self._network = network
        self._directory = directory
        self._machine = machine
        self._credentials = credentials
        self._address, _, self._node_id = address.partition("/")
        self._connect_timeout_s = CONNECT_TIMEOUT_S * (_TUNNEL_CONNECTS if self._node_id else 1)
        self._target = directory.machine_at(self._address)
        self._random = random
        self._state = _ChannelState.IDLE
        self._connection: SimulatedConnection | None = None
        self._changed: asyncio.Future[None] | None = None
        self._attempt = 0
        self._backoff_s = _BACKOFF_S_MIN
        self._began_s = self._earliest_retry_s = 0.0

    # Channel

    def set_peer_delay(self, delay: PeerDelay) -> None:
        """Lets the next connections report and use the node's delay."""
        self._peer_delay = delay

    def shorten_backoff(self) -> None:
        """Ends the backoff if `Dialer.shorten_backoff` would."""
        if self._state is _ChannelState.FAILED and self._loop.time() >= self._earliest_retry_s:
            self._set_state(_ChannelState.IDLE)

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

    async def open_tunnel(self, node_id: str) -> SimulatedChannel:
        """Returns a connected channel to `node_id` through this node. Raises CallFailed."""
        tunnel, is_open = self._open_channel(f"{self._address}/{node_id}"), False
        try:
            is_open = await tunnel.connected(CONNECTING_S_MAX)
        finally:
            if not is_open:
                tunnel.close_now()
        if not is_open:
            raise CallFailed(Code.UNAVAILABLE, f"{self._target} does not relay to {node_id}")
        return tunnel

    async def close(self) -> None:
        """Closes the channel and cancels its calls."""
        self.close_now()

    def close_now(self) -> None:
        """Closes the channel and cancels its calls, synchronously."""
        self._set_state(_ChannelState.CLOSED)
        if self._connection is not None:
            self._connection.close(CallFailed(Code.CANCELLED, "it was closed here"))

    # Connecting

    def _connect(self) -> None:
        self._attempt += 1
        attempt, self._began_s = self._attempt, self._loop.time()
        self._target = self._directory.machine_at(self._address)
        self._set_state(_ChannelState.CONNECTING)
        self._dial(partial(self._establish, attempt), partial(self._on_connect_failed, attempt))
        self._loop.call_later(
            self._peer_delay.stretch(self._connect_timeout_s), self._on_connect_failed, attempt
        )

    def _dial(self, on_accepted: _OnAccepted, on_refused: Callback) -> None:
        """Connects to the server, through the relay if any. The callbacks run in this process."""

        def accept(server: SimulatedServer, relay: SimulatedServer | None = None) -> None:
            self._loop.deliver(partial(on_accepted, server, relay))

        def refuse() -> None:
            self._loop.deliver(on_refused)

        def ask(relay: SimulatedServer) -> None:
            send = partial(self._network.send_on_stream, relay.machine, self._machine)

            def pass_on(reply: Callback) -> None:
                relay.loop.deliver(partial(send, reply))

            def dial_node() -> None:
                address = self._directory.relayed_address(relay.machine, self._node_id)
                if address is None:
                    send(refuse)
                    return
                self._shake_hands(
                    relay.machine,
                    address,
                    lambda server: pass_on(partial(accept, server, relay)),
                    partial(pass_on, refuse),
                )

            arrive = partial(relay.loop.deliver, dial_node)
            self._network.send_on_stream(self._machine, relay.machine, arrive)

        self._shake_hands(self._machine, self._address, ask if self._node_id else accept, refuse)

    def _shake_hands(
        self,
        source: str,
        address: str,
        on_accepted: Callable[[SimulatedServer], None],
        on_refused: Callback,
    ) -> None:
        """Sends a connection request. Neither a paused server nor a dead machine replies."""
        network, directory = self._network, self._directory
        target = directory.machine_at(address)
        reply = partial(network.send_packet, target, source)

        def accept(server: SimulatedServer) -> None:
            server.accept(partial(reply, partial(on_accepted, server)))

        def on_request() -> None:
            server = directory.server_on(target)
            # Two nodes may have swapped addresses while the request was in flight.
            if server is not None and directory.machine_at(address) == target:
                server.loop.deliver(partial(accept, server))
            elif directory.has_power(target):
                reply(on_refused)

        network.send_packet(source, target, on_request)

    def _establish(
        self, attempt: int, server: SimulatedServer, relay: SimulatedServer | None
    ) -> None:
        if self._attempt == attempt and self._state is _ChannelState.CONNECTING:
            self._connection = SimulatedConnection(
                loop=self._loop,
                network=self._network,
                directory=self._directory,
                machine=self._machine,
                relay=relay,
                server=server,
                credentials=self._credentials,
                on_silence=self._probe,
                on_closed=self._on_closed,
                peer_delay=self._peer_delay,
            )
            self._backoff_s = _BACKOFF_S_MIN
            self._set_state(_ChannelState.READY)

    def _probe(self) -> None:
        """Drops a silent connection if a new one works meanwhile, as `Dialer` does."""
        connection, begun_s = self._connection, self._loop.time()
        if connection is None:
            return
        self.on_silence(lambda: not connection.has_received)
        signs_of_life = connection.signs_of_life

        def drop_if_silent() -> None:
            if connection.signs_of_life == signs_of_life:
                connection.disconnect("the peer answers on new connections only")

        def on_accepted(_server: SimulatedServer, _relay: SimulatedServer | None) -> None:
            took_s = self._loop.time() - begun_s
            if took_s < self._connect_timeout_s:
                self._loop.call_later(
                    self._peer_delay.stretch(_GRACE_S + _GRACE_CONNECTS * took_s), drop_if_silent
                )

        self._dial(on_accepted, lambda: None)

    def _on_connect_failed(self, attempt: int) -> None:
        if self._attempt == attempt and self._state is _ChannelState.CONNECTING:
            self._set_state(_ChannelState.FAILED)
            delay_s = self._backoff_s * self._random.uniform(0.8, 1.2)
            self._backoff_s = min(2 * self._backoff_s, _BACKOFF_S_MAX)
            self._loop.call_later(delay_s, self._retry, attempt)
            now_s = self._loop.time()
            self._earliest_retry_s = now_s + max(_BACKOFF_S_MIN, now_s - self._began_s)

    def _retry(self, attempt: int) -> None:
        if self._attempt == attempt and self._state is _ChannelState.FAILED:
            self._connect()

    def _on_closed(self) -> None:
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

    async def call[Q: Message, R: Message](
        self, method: Method[Q, R], request: Q, timeout_s: float
    ) -> R:
        """Makes a unary call and returns its response. Raises CallFailed if it fails."""
        response = await self.call_path(
            method.path,
            request.SerializeToString(),
            timeout_s,
            is_slow=method.is_slow,
            on_progress=method.on_progress,
        )
        return method.response.FromString(response)

    async def call_path(
        self,
        path: str,
        data: bytes,
        timeout_s: float,
        *,
        is_slow: bool = False,
        on_progress: Callable[[], None] | None = None,
    ) -> bytes:
        """Makes a call with an encoded request. A stream of responses comes as one encoded list."""
        begun_s = self._loop.time()
        if not await self.connected(timeout_s):
            if self._loop.time() - begun_s >= timeout_s:
                raise CallFailed(Code.DEADLINE_EXCEEDED, "not connected in time")
            raise CallFailed(Code.UNAVAILABLE, f"no connection to {self._target}")
        connection = self._connection
        if connection is None:
            raise CallFailed(Code.UNAVAILABLE, f"lost the connection to {self._target}")
        left_s = timeout_s - (self._loop.time() - begun_s)
        return await connection.call(path, data, left_s, is_slow=is_slow, on_progress=on_progress)

    def reset(self, reason: str) -> None:
        """Breaks the connection, if any, because of a fault or because this process ended."""
        if self._connection is not None:
            self._connection.disconnect(reason)

    @property
    def target(self) -> str:
        """The machine that the channel leads to."""
        return self._target
