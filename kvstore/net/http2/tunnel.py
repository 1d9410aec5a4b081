"""The client's end of a tunnel: a connection to one node that another node, the relay, forwards.

The relay sees only bytes, so TLS, logins and pings stay between the client and the node.
"""

import asyncio
from typing import Any, Final

from kvstore.generated.kvstore.v1.relay_pb2 import TunnelRequest, TunnelResponse
from kvstore.net.http2.calls import ClientConnection
from kvstore.net.http2.headers import Headers
from kvstore.net.methods import Method
from kvstore.net.status import Code

TUNNEL: Final = Method(TunnelRequest, TunnelResponse)
PIECE_BYTES_MAX: Final = 32 << 10
"""The most data in one message of a tunnel."""


class TunnelTransport(asyncio.Transport):
    """Connects `protocol` to the node `node_id`, by a call on the connection `relay`.

    The tunnel owns that connection, and uses its backpressure in both directions.
    """

    def __init__(
        self, relay: ClientConnection, node_id: str, login: Headers, protocol: asyncio.Protocol
    ) -> None:
        super().__init__()
        self._relay = relay
        self._protocol = protocol
        self._is_closing = False
        self._is_full = False
        self._call = relay.open_duplex(TUNNEL.path, login, self._on_response, self._on_closed)
        self._call.write(TunnelRequest(node_id=node_id).SerializeToString())
        relay.outflow.on_writable = self._on_writable
        protocol.connection_made(self)

    def _on_response(self, message: bytes) -> None:
        if data := TunnelResponse.FromString(message).data:
            self._protocol.data_received(data)

    def _on_writable(self) -> None:
        if self._is_full and not self._is_closing and not self._relay.outflow.is_full:
            self._is_full = False
            self._protocol.resume_writing()

    def _on_closed(self, _code: Code, reason: str) -> None:
        self._end(ConnectionError(reason or "the node closed the tunnel"), abort=True)

    def _end(self, problem: Exception | None, *, abort: bool) -> None:
        if not self._is_closing:
            self._is_closing = True
            self._relay.disconnect("the tunnel is closed", abort=abort)
            self._relay.loop.call_soon(self._protocol.connection_lost, problem)

    def write(self, data: Any) -> None:
        """Sends `data`, and pauses the protocol if the connection to the relay is full."""
        for start in range(0, len(data), PIECE_BYTES_MAX):
            if self.is_closing():
                return  # `connection_lost` follows
            piece = bytes(data[start : start + PIECE_BYTES_MAX])
            self._call.write(TunnelRequest(data=piece).SerializeToString())
        if self._relay.outflow.is_full and not self._is_full:
            self._is_full = True
            self._protocol.pause_writing()

    def close(self) -> None:
        """Closes the tunnel."""
        self._end(None, abort=False)

    def abort(self) -> None:
        """Closes the tunnel, and discards unsent data."""
        self._end(None, abort=True)

    def is_closing(self) -> bool:
        """Returns whether the tunnel is closing or closed."""
        return self._is_closing or self._relay.transport.is_closing()

    def pause_reading(self) -> None:
        """Stops reading from the relay."""
        self._relay.pause(is_paused=True)

    def resume_reading(self) -> None:
        """Resumes reading from the relay."""
        self._relay.pause(is_paused=False)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Does nothing: the limits of the connection to the relay apply."""

    def get_write_buffer_size(self) -> int:
        """Returns the number of bytes that the socket has not taken yet."""
        return sum(map(len, self._call.unsent)) + self._relay.transport.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Returns only the socket. A tunnel has no peer address that another socket could use."""
        return self._relay.transport.get_extra_info(name) if name == "socket" else default
