"""The `Channel` interface to one node, and its real implementation. The simulation has its own."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import Any, Final, Protocol

from google.protobuf.message import Message

from kvstore.client.transport.fork import redirect_to_devnull, register_fork_handler
from kvstore.client.transport.retry import RetryVerdict, classify_error
from kvstore.generated.kvstore.v1 import admin_pb2, kv_pb2
from kvstore.net.http2.calls import ClientConnection
from kvstore.net.http2.connecting import LookupFailed, unfinished_lookup
from kvstore.net.http2.dialer import Dialer
from kvstore.net.http2.error_statuses import NOT_READ_TRAILERS
from kvstore.net.http2.keep_alive import PeerDelay
from kvstore.net.http2.tunnel import TUNNEL
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed, Code, NotConnected
from kvstore.security.login import NO_LOGIN, Login
from kvstore.security.tls import TlsCredentials

CONNECT_TIMEOUT_S: Final = 1.0
"""How long the client waits for a connection before it tries other nodes."""
CONNECTING_S_MAX: Final = 5.0
"""The longest wait for a connection attempt that makes progress. A silent one ends sooner."""
_TUNNEL_TIMEOUT_S: Final = 2.0
_SHORT_TIMEOUT_S: Final = 1.0
_BACKOFF_S_MIN: Final = 0.1
_BACKOFF_S_MAX: Final = 1.0
KEEP_ALIVE_IDLE_S: Final = 20.0
"""A connection is checked with a keep-alive after this long without traffic."""
KEEP_ALIVE_TIMEOUT_S: Final = 5.0
"""The keep-alive timeout, which detects a vanished node in less than half a minute."""

BATCH: Final = Method(kv_pb2.BatchRequest, kv_pb2.BatchResponse)
GET_MAP: Final = Method(admin_pb2.GetMapRequest, admin_pb2.GetMapResponse)
STATUS: Final = Method(admin_pb2.StatusRequest, admin_pb2.StatusResponse)


class Channel(Protocol):
    """Carries calls to one address.

    A channel connects on first use, and reconnects whenever the connection is lost. It may also
    have the further members of `DirectChannel` that `ChannelAdapter` passes on.
    """

    def call[Q: Message, R: Message](
        self, method: Method[Q, R], request: Q, timeout_s: float
    ) -> Awaitable[R]:
        """Returns the response. Raises CallFailed if the call fails or the channel is closed."""

    def is_ready(self) -> bool:
        """Returns whether a call would use an open connection. If not, starts connecting."""

    def is_down(self) -> bool:
        """Returns whether a connection attempt failed and its backoff has not ended yet."""

    async def connected(self, timeout_s: float) -> bool:
        """Connects. Returns False as soon as an attempt fails, or after `timeout_s`."""

    async def close(self) -> None:
        """Closes the connection and ends its calls in flight."""


OnSilence = Callable[[Callable[[], bool]], None]
Identities = Callable[[], Collection[int] | None]


class DirectChannel:
    """A `Channel` over a real HTTP/2 connection."""

    can_relay = True

    def __init__(
        self, address: str, tls: TlsCredentials | None = None, login: Login = NO_LOGIN
    ) -> None:
        """Without `tls` the connection is not encrypted. Each call sends `login` as credentials."""
        self.address = address
        self._tls = tls
        self._login = login
        self.on_silence: OnSilence = lambda _is_still_silent: None
        """Called when the connection falls silent, with a test of whether it still is."""
        self._dialer = Dialer(
            address,
            connect_timeout_s=CONNECT_TIMEOUT_S,
            backoff_s_min=_BACKOFF_S_MIN,
            backoff_s_max=_BACKOFF_S_MAX,
            idle_s=KEEP_ALIVE_IDLE_S,
            ping_timeout_s=KEEP_ALIVE_TIMEOUT_S,
            tls=tls,
            login=login,
            on_silence=self._report_silence,
        )
        register_fork_handler(self, DirectChannel._on_fork)

    def attach(self, on_silence: OnSilence, identities: Identities) -> None:
        """Sets `on_silence`, and the nodes whose last addresses may stand in for a DNS lookup."""
        self.on_silence, self._dialer.identities = on_silence, identities

    def set_peer_delay(self, delay: PeerDelay) -> None:
        """Lets the next connections report and use the node's delay."""
        self._dialer.peer_delay = delay

    def shorten_backoff(self) -> None:
        """Allows the next connection attempt sooner, as `Dialer.shorten_backoff` does."""
        self._dialer.shorten_backoff()

    def _report_silence(self, connection: ClientConnection) -> None:
        before = connection.signs_of_life
        self.on_silence(lambda: connection.signs_of_life == before)

    @property
    def problem(self) -> str:
        """Why there is no connection, if that is known."""
        return unfinished_lookup(self.address) or self._dialer.problem

    @property
    def lookup_problem(self) -> str:
        """The same, if the problem is with the DNS lookup."""
        has_failed = self._dialer.cause is LookupFailed
        return self.problem if has_failed else unfinished_lookup(self.address)

    @property
    def is_handshaking(self) -> bool:
        """Whether TCP has connected, and the handshakes are under way."""
        return self._dialer.is_handshaking

    async def open_tunnel(self, node_id: str) -> NodeChannel:
        """Returns a connected channel to the node `node_id`, which this channel's node relays.
        Raises CallFailed if it cannot."""
        # Ask first on this connection. If the node is down, a new one would be wasted.
        await self.call(TUNNEL, TUNNEL.request(node_id=node_id), _TUNNEL_TIMEOUT_S)
        tunnel, is_open = DirectChannel(f"{self.address}/{node_id}", self._tls, self._login), False
        tunnel._dialer.identities = self._dialer.identities
        try:
            is_open = await tunnel.connected(CONNECTING_S_MAX)
            if not is_open:
                raise CallFailed(Code.UNAVAILABLE, tunnel.problem)
        finally:
            if not is_open:
                await tunnel.close()
        return tunnel

    def _on_fork(self) -> None:
        """Detaches the inherited socket, so that the child cannot close the parent's connection."""
        connection = self._dialer.connection
        if connection is not None:
            redirect_to_devnull([connection.transport.get_extra_info("socket").fileno()])

    def call[Q: Message, R: Message](
        self, method: Method[Q, R], request: Q, timeout_s: float
    ) -> Awaitable[R]:
        """Implements `Channel.call`: connects if necessary, and returns the response."""
        if self._login.may_change:
            return self._call_with_token_renewal(method, request, timeout_s)
        return self._call(method, request, timeout_s)

    async def _call_with_token_renewal[Q: Message, R: Message](
        self, method: Method[Q, R], request: Q, timeout_s: float
    ) -> R:
        """Makes the call, and retries once if a node refused the token and a newer one exists."""
        sent_headers = self._login.headers
        try:
            return await self._call(method, request, timeout_s)
        except CallFailed as error:
            is_refused = classify_error(error).verdict is RetryVerdict.STRANGER
            if not (is_refused and self._login.reload_after_refusal(sent_headers)):
                raise
        return await self._call(method, request, timeout_s)

    def _call[Q: Message, R: Message](
        self, method: Method[Q, R], request: Q, timeout_s: float
    ) -> Awaitable[R]:
        connection = self._dialer.connection
        if connection is None:
            return self._connect_and_call(method, request, timeout_s)
        decode = method.response.FromString
        headers = self._login.headers + method.headers
        message = request.SerializeToString()
        response = connection.unary(
            method.path, message, timeout_s, decode, headers, method.on_progress
        )
        if method.is_slow:
            self._dialer.on_slow_request_sent(response, timeout_s)
        else:
            self._dialer.on_request_sent()
        return response

    async def _connect_and_call[Q: Message, R: Message](
        self, method: Method[Q, R], request: Q, timeout_s: float
    ) -> R:
        loop = asyncio.get_running_loop()
        end_s = loop.time() + timeout_s
        if not await self._dialer.connected(timeout_s):
            raise self.not_connected(timeout_s)
        return await self._call(method, request, max(0.001, end_s - loop.time()))

    def not_connected(self, waited_s: float) -> CallFailed:
        """Returns the error of a call that was not sent, because there is no connection."""
        problem = self.problem or f"no connection within {waited_s:g} s"
        cause = LookupFailed if self.lookup_problem else self._dialer.cause or TimeoutError
        return NotConnected(problem, NOT_READ_TRAILERS, cause)

    def peer_address(self) -> tuple[str, int] | None:
        """Returns the peer's IP address and port, or None if there is no connection."""
        connection = self._dialer.connection
        peer = None if connection is None else connection.transport.get_extra_info("peername")
        return None if peer is None else (peer[0], peer[1])

    def is_ready(self) -> bool:
        """Returns whether the connection is open. If not, starts connecting."""
        if self._dialer.connection is not None:
            return True
        self._dialer.start()
        return False

    def is_down(self) -> bool:
        """Returns whether a connection attempt failed and its backoff has not ended yet."""
        return self._dialer.is_down

    async def connected(self, timeout_s: float) -> bool:
        """Connects. Returns False as soon as an attempt fails, or after `timeout_s`."""
        return await self._dialer.connected(timeout_s)

    async def close(self) -> None:
        """Closes the connection and ends its calls in flight."""
        await self._dialer.close()


class ChannelAdapter:
    """Gives any `Channel` the members of `DirectChannel`, with defaults for those that it lacks."""

    def __init__(self, channel: Channel) -> None:
        self._channel: Any = channel
        self.address: str = getattr(channel, "address", "")
        self.can_relay = bool(getattr(channel, "can_relay", hasattr(channel, "open_tunnel")))
        self.is_ready, self.is_down = channel.is_ready, channel.is_down
        self.connected, self.close = channel.connected, channel.close

    problem = property(lambda self: getattr(self._channel, "problem", ""))
    lookup_problem = property(lambda self: getattr(self._channel, "lookup_problem", ""))
    is_handshaking = property(lambda self: getattr(self._channel, "is_handshaking", False))

    def attach(self, on_silence: OnSilence, identities: Identities) -> None:
        """Works like `DirectChannel.attach`, as far as the channel can."""
        if hasattr(self._channel, "attach"):
            self._channel.attach(on_silence, identities)
        elif hasattr(self._channel, "on_silence"):
            self._channel.on_silence = on_silence

    def set_peer_delay(self, delay: PeerDelay) -> None:
        """Works like `DirectChannel.set_peer_delay`, if the channel can."""
        if hasattr(self._channel, "set_peer_delay"):
            self._channel.set_peer_delay(delay)

    def shorten_backoff(self) -> None:
        """Works like `DirectChannel.shorten_backoff`, if the channel can."""
        if hasattr(self._channel, "shorten_backoff"):
            self._channel.shorten_backoff()

    def peer_address(self) -> None:
        """Returns None, so that no socket bypasses the channel."""

    async def open_tunnel(self, node_id: str) -> NodeChannel:
        """Works like `DirectChannel.open_tunnel`, if `can_relay` is set."""
        return adapted(await self._channel.open_tunnel(node_id))

    def call[Q: Message, R: Message](
        self, method: Method[Q, R], request: Q, timeout_s: float
    ) -> Awaitable[R]:
        """Implements `Channel.call`."""
        response: Awaitable[R] = self._channel.call(method, request, timeout_s)
        return response


NodeChannel = DirectChannel | ChannelAdapter
"""A `Channel` with all the members that the choice of a route needs."""


def adapted(channel: Channel) -> NodeChannel:
    """Returns `channel`, in an adapter if it is a program's own or a simulated one."""
    return channel if isinstance(channel, NodeChannel) else ChannelAdapter(channel)


async def call_once[Q: Message, R: Message](
    channel: Channel, method: Method[Q, R], request: Q, timeout_s: float
) -> R:
    """Makes one call on `channel`, closes the channel, and returns the response.

    `timeout_s` begins once the channel has connected, because the handshakes with a distant node
    take three round trips with TLS.
    """
    try:
        if isinstance(channel, DirectChannel) and not await channel.connected(CONNECTING_S_MAX):
            raise channel.not_connected(CONNECTING_S_MAX)
        return await channel.call(method, request, timeout_s)
    finally:
        await channel.close()


async def try_call_node[Q: Message, R: Message](
    channel: Channel, method: Method[Q, R], request: Q
) -> R | None:
    """Makes one call with a short timeout and closes `channel`. Returns None if the call fails."""
    try:
        return await call_once(channel, method, request, _SHORT_TIMEOUT_S)
    except CallFailed:
        return None


OpenChannel = Callable[[str], Channel]
"""Creates the channel to a "host:port" address. It sends nothing until it is used."""


async def try_call_nodes[Q: Message, R: Message](
    open_channel: OpenChannel, addresses: Iterable[str], method: Method[Q, R], request: Q
) -> list[R | None]:
    """Calls several nodes at once. Returns their responses in order, with None for failures."""
    calls = (try_call_node(open_channel(address), method, request) for address in addresses)
    return await asyncio.gather(*calls)
