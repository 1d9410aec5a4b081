"""A TLS layer between an HTTP/2 connection (`Connection`) and its socket.

The connection uses this layer like any asyncio transport. The TLS layers of asyncio and uvloop are
not used, because they keep queues and states that a connection does not need. With this layer, the
connection counts as connected before the handshake completes. Data that the connection writes
before then are buffered, and sent after the handshake.

Sessions are never resumed, because that would skip the check of certificates that have changed
since. A full handshake takes both ends some milliseconds, and connections are long-lived.
"""

import asyncio
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from kvstore.net.http2.connection import Connection
from kvstore.security.tls_errors import NO_TLS, describe_tls_error

_RECORD_BYTES_MAX: Final = 1 << 14
TLS_FIRST_BYTES: Final = (21, 22)
"""The possible first bytes from a TLS peer: the record types of an alert and a handshake."""


class EncryptedTransport(asyncio.Protocol, asyncio.Transport):
    """A TLS layer between an HTTP/2 connection (`Connection`) and its socket. It acts as the
    connection's transport, and as the socket transport's protocol."""

    def __init__(
        self,
        connection: Connection,
        context: ssl.SSLContext,
        check: Callable[[ssl.SSLObject], str],
        *,
        is_server: bool = False,
        server_name: bytes | None = None,
        report: Callable[[str], None] = lambda _reason: None,
    ) -> None:
        """`check` inspects the connection after the handshake, and may return a reason to refuse
        it. `report` is called with the reason for a TLS error. A client sends `server_name`
        (SNI)."""
        super().__init__()
        self._report = report
        self._connection = connection
        self._check = check
        self._is_server = is_server
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._ssl = context.wrap_bio(self._incoming, self._outgoing, is_server, server_name)
        self._socket_transport: asyncio.Transport
        self._is_open = False
        self._is_closing = False
        self._early_writes: list[bytes] = []
        """Data written before the handshake completed."""
        self._has_received_tls = False
        self.is_peer_plaintext = False
        """Whether the server turned out not to speak TLS."""

    # --- the socket's side

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Stores the socket's transport, and connects the connection without waiting for the TLS
        handshake. A client also starts the handshake."""
        self._socket_transport = transport  # type: ignore[assignment]
        self._connection.connection_made(self)
        if not self._is_server:
            self._continue_handshake()

    def data_received(self, data: bytes) -> None:
        """Continues the handshake, or decrypts `data` and passes it to the connection."""
        if not self._has_received_tls:
            if not self._is_server and data[0] not in TLS_FIRST_BYTES:
                self.is_peer_plaintext = True
                self._connection.disconnect(NO_TLS)
                return
            self._has_received_tls = True
        incoming = self._incoming
        incoming.write(data)
        if not self._is_open and not self._continue_handshake():
            return
        parts: list[bytes] = []
        try:
            while incoming.pending:
                parts.append(self._ssl.read(_RECORD_BYTES_MAX))
                if not parts[-1]:
                    break  # the peer has closed: what follows is ignored (RFC 8446, 6.1)
        except ssl.SSLWantReadError:
            pass  # the last record is incomplete
        except ssl.SSLError as problem:
            self._fail(problem)
            return
        if self._outgoing.pending:
            self._socket_transport.write(self._outgoing.read())
        is_eof = bool(parts) and not parts[-1]
        if text := parts[0] if len(parts) == 1 else b"".join(parts):
            self._connection.data_received(text)
        if is_eof:
            self._connection.connection_lost(None)

    def connection_lost(self, exc: Exception | None) -> None:
        """Tells the connection that its socket is closed."""
        self._is_closing = True
        self.is_peer_plaintext = not self._has_received_tls
        self._connection.connection_lost(exc)
        del self._connection, self._check, self._report  # they form reference cycles

    def pause_writing(self) -> None:
        """Tells the connection that the socket's write buffer is full."""
        self._connection.pause_writing()

    def resume_writing(self) -> None:
        """Tells the connection that the socket's write buffer has drained."""
        self._connection.resume_writing()

    def _continue_handshake(self) -> bool:
        """Continues the handshake, and returns whether the connection is now open."""
        try:
            self._ssl.do_handshake()
        except ssl.SSLWantReadError:
            self._socket_transport.write(self._outgoing.read())
            return False
        except ssl.SSLError as problem:
            self._fail(problem)
            return False
        if refusal := self._check(self._ssl):
            self._connection.disconnect(refusal)
            return False
        self._is_open = True
        early, self._early_writes = self._early_writes, []
        self.write(b"".join(early))
        return True

    def _fail(self, problem: ssl.SSLError) -> None:
        if alert := self._outgoing.read():  # an alert, which tells the peer why
            self._socket_transport.write(alert)
        reason = describe_tls_error(problem, is_server=self._is_server)
        self._report(reason)
        self._connection.disconnect(reason)

    # --- the connection's side

    def write(self, data: Any) -> None:
        """Encrypts and sends `data`, or buffers it until the handshake completes."""
        if not self._is_open:
            self._early_writes.append(bytes(data))
        elif data and not self._is_closing:
            self._ssl.write(data)
            self._socket_transport.write(self._outgoing.read())

    def close(self) -> None:
        """Closes the connection with a close_notify, so the peer knows nothing was truncated."""
        if self._is_closing:
            return
        self._is_closing = True
        if self._is_open:
            with suppress(ssl.SSLError):  # do not wait for the peer's close_notify
                self._ssl.unwrap()
            self._socket_transport.write(self._outgoing.read())
        self._socket_transport.close()

    def abort(self) -> None:
        """Closes the socket at once, discarding unsent data."""
        self._is_closing = True
        self._socket_transport.abort()

    def is_closing(self) -> bool:
        """Returns whether the connection is closing or closed."""
        return self._is_closing or self._socket_transport.is_closing()

    def pause_reading(self) -> None:
        """Pauses reading from the socket."""
        self._socket_transport.pause_reading()

    def resume_reading(self) -> None:
        """Resumes reading from the socket."""
        self._socket_transport.resume_reading()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Sets the limits of the socket's write buffer."""
        self._socket_transport.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        """Returns the number of encrypted bytes that wait in the socket's write buffer."""
        return self._socket_transport.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Returns information about the underlying socket."""
        return self._socket_transport.get_extra_info(name, default)
