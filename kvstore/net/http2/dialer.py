"""A connection to one address that is opened on demand, and reopened when it is lost."""

import asyncio
from collections.abc import Callable, Collection
from functools import partial
from typing import Any, Final

from kvstore.net.http2.calls import ClientConnection
from kvstore.net.http2.connecting import CONNECT_ERRORS, connect
from kvstore.net.http2.keep_alive import ClientKeepAlive, PeerDelay
from kvstore.security.login import NO_LOGIN, Login
from kvstore.security.tls import TlsCredentials

GRACE_S: Final = 0.5
_GRACE_CONNECTS: Final = 4
"""A silent connection may only be waiting for TCP to resend a lost packet. Once a new connection
has worked, the old one gets GRACE_S, and this many times as long as connecting took."""


class Dialer:
    """Connects to one address on demand, and reconnects when the connection is lost.

    After a failed attempt it backs off, doubling the delay from `backoff_s_min` to `backoff_s_max`.
    """

    def __init__(
        self,
        address: str,
        *,
        connect_timeout_s: float,
        backoff_s_min: float,
        backoff_s_max: float,
        idle_s: float,
        ping_timeout_s: float,
        tls: TlsCredentials | None = None,
        is_peer: bool = False,
        login: Login = NO_LOGIN,
        on_silence: Callable[[ClientConnection], None] = lambda _connection: None,
    ) -> None:
        """Creates a dialer that connects to `address`.

        It checks an unused connection every `idle_s`, and drops a connection that does not
        answer a ping within `ping_timeout_s`. Without `tls`, connections are not encrypted.
        `is_peer` marks a connection between nodes. A busy node handles the TLS handshakes of
        such connections before those of clients. `login` is for the relay, if `address` is a
        tunnel. `on_silence` is called when a ping has not been answered in the usual time.
        """
        self._address = address
        self._connect_timeout_s = connect_timeout_s
        self._open = partial(connect, address, tls=tls, is_peer=is_peer, login=login)
        self._on_silence = on_silence
        self.identities: Callable[[], Collection[int] | None] = lambda: None
        """Returns the argument of `connect` with that name."""
        self.peer_delay = PeerDelay()
        self._backoff_s_min = backoff_s_min
        self._backoff_s_max = backoff_s_max
        self._idle_s = idle_s
        self._ping_timeout_s = ping_timeout_s
        self._connection: ClientConnection | None = None
        self._keep_alive: ClientKeepAlive | None = None
        self._probe_task: asyncio.Task[None] | None = None
        self._connecting: asyncio.Task[None] | None = None
        self._retiring: dict[ClientConnection, None] = {}
        self._failures = 0
        self._retry_s = 0.0
        self._earliest_retry_s = 0.0
        self._is_closed = False
        self.is_handshaking = False
        """Whether TCP has connected, and the handshakes of TLS and HTTP/2 are under way."""
        self.problem = ""
        """Why the last attempt failed, or why no more will be made."""
        self.cause: type[Exception] | None = None
        """The type of the error with which the last attempt failed."""

    @property
    def connection(self) -> ClientConnection | None:
        """The connection, if it is open."""
        connection = self._connection
        return connection if connection is not None and connection.is_open else None

    @property
    def is_down(self) -> bool:
        """Whether an attempt failed and its backoff has not ended yet."""
        if not self._failures or self._connecting is not None:
            return False
        return asyncio.get_running_loop().time() < self._retry_s

    def shorten_backoff(self) -> None:
        """Cuts the backoff to `backoff_s_min`, or to the duration of the failed attempt if that
        was longer. Call this on a sign that the peer is back."""
        self._retry_s = min(self._retry_s, self._earliest_retry_s)

    def start(self) -> None:
        """Starts a connection attempt, unless one is running or the backoff has not ended."""
        if self._connecting is None and not self._is_closed:
            loop = asyncio.get_running_loop()
            if loop.time() >= self._retry_s:
                self._connecting = loop.create_task(self._dial())

    def on_request_sent(self) -> None:
        """Pings the peer if the connection was idle, to detect a dead connection quickly. Call this
        after sending a request."""
        keep_alive = self._keep_alive
        if keep_alive is not None and keep_alive.is_idle:
            keep_alive.wake()

    def on_slow_request_sent(self, response: asyncio.Future[Any], timeout_s: float) -> None:
        """Records a request, such as a long poll, whose `response` is expected to be slow.

        The response may take most of `timeout_s`. While a connection carries only such calls,
        it sends keep-alive pings rarely.
        """
        if self._keep_alive is not None:
            self._keep_alive.add_slow_call(response, timeout_s)

    async def connected(self, timeout_s: float) -> bool:
        """Connects if necessary, and returns whether the connection is open. Gives up when an
        attempt fails, or after `timeout_s`."""
        if self.connection is not None:
            return True
        self.start()
        if self._connecting is None:
            return False
        await asyncio.wait((self._connecting,), timeout=timeout_s)
        return self.connection is not None

    async def close(self) -> None:
        """Closes the connection and cancels its calls in flight."""
        self._is_closed = True
        self.problem = "the connection is closed"
        for task in (self._connecting, self._probe_task):
            if task is not None:
                task.cancel()
                await asyncio.wait((task,))
        self._connecting = None
        if self._keep_alive is not None:
            self._keep_alive.end()
        for connection in (*self._retiring, self._connection):
            if connection is not None:
                connection.cancel_all()
                connection.disconnect("the connection was closed here")
        self._connection = None
        self._retiring.clear()

    async def _connect(self, on_accepted: Callable[[], None] = lambda: None) -> ClientConnection:
        timeout_s = self.peer_delay.stretch(self._connect_timeout_s)
        return await self._open(timeout_s, identities=self.identities(), on_accepted=on_accepted)

    async def _dial(self) -> None:
        began_s = asyncio.get_running_loop().time()
        try:
            connection = await self._connect(partial(setattr, self, "is_handshaking", True))
        except CONNECT_ERRORS as problem:
            self._record_failure(str(problem), began_s)
            self.cause = type(problem)
        else:
            self._retire()
            self._connection, connection.peer_delay = connection, self.peer_delay
            self.problem, self.cause = "", None
            self._failures = 0
            self._retry_s = 0.0
            self._keep_alive = ClientKeepAlive(
                connection,
                self._idle_s,
                self._ping_timeout_s,
                partial(self._start_probe, connection),
                connection.may_ping,
                self.peer_delay.stretch,
            )
        finally:
            self._connecting = None
            self.is_handshaking = False

    def _start_probe(self, connection: ClientConnection) -> None:
        self._on_silence(connection)
        if self._probe_task is None and not self._is_closed:
            self._probe_task = asyncio.get_running_loop().create_task(
                self._probe_with_new_connection(connection)
            )

    async def _probe_with_new_connection(self, connection: ClientConnection) -> None:
        """Tests whether the silent `connection` is dead by opening a second connection, and drops
        it if so.

        If the peer responds on the new connection only, it is not just busy: a firewall or NAT has
        forgotten the old one.
        """
        began_s, signs_of_life = connection.loop.time(), connection.signs_of_life
        try:
            other = await self._connect()
            other.disconnect("it was only to see whether the peer answers")
            grace_s = GRACE_S + _GRACE_CONNECTS * (connection.loop.time() - began_s)
            await asyncio.sleep(self.peer_delay.stretch(grace_s))
        except CONNECT_ERRORS:
            return
        finally:
            self._probe_task = None
        if connection.signs_of_life == signs_of_life:
            connection.disconnect("the peer answers on new connections only", abort=True)

    def _record_failure(self, problem: str, began_s: float) -> None:
        self.problem = f"cannot connect to {self._address}: {problem}"
        self._failures += 1
        wait_s = self._backoff_s_min * 2.0 ** min(self._failures - 1, 16)
        now_s = asyncio.get_running_loop().time()
        self._retry_s = now_s + min(wait_s, self._backoff_s_max)
        self._earliest_retry_s = now_s + max(self._backoff_s_min, now_s - began_s)

    def _retire(self) -> None:
        """Retires the current connection: it takes no new calls, but the calls in flight finish."""
        if self._connection is not None:
            self._connection.is_retired = True
            self._retiring[self._connection] = None
        for connection in list(self._retiring):
            if connection.is_drained():
                connection.disconnect("another connection has taken its place")
            if connection.is_closed:
                del self._retiring[connection]
