"""Notices a peer that has vanished without closing its connection."""

import asyncio
from collections.abc import Callable, Sized
from typing import Any, Final, NamedTuple, Protocol

CHECK_INTERVAL_S: Final = 0.25
"""The interval between checks of a connection in use. It doubles after a ping was answered."""
PONG_WAIT_S: Final = 0.25
"""A peer that sends nothing for this long after a ping is either gone or busy. On a distant or
lossy link, the wait is twice the time of the slowest recent ping."""
CHECKS_PER_SLOW_CALL: Final = 4
"""A connection with only slow calls is checked this often per timeout of such a call."""


class PeerDelay(NamedTuple):
    """How a client's connection learns and uses the delay of a busy server."""

    stretch: Callable[[float], float] = float
    """Lengthens a wait in seconds, if the server has a delay."""
    on_overload: Callable[[int], object] = int
    """Receives the delay in ms, when the server announces that it is overloaded."""


class Pingable(Protocol):
    """The parts of an HTTP/2 connection that a keep-alive uses. `Connection` implements and
    documents them."""

    transport: asyncio.Transport
    is_closed: bool
    round_trip_s: float

    @property
    def loop(self) -> asyncio.AbstractEventLoop: ...  # noqa: D102
    @property
    def streams(self) -> Sized: ...  # noqa: D102
    @property
    def has_received(self) -> bool: ...  # noqa: D102
    def is_drained(self) -> bool: ...  # noqa: D102
    def is_reading_paused(self) -> bool: ...  # noqa: D102
    def ping(self) -> None: ...  # noqa: D102
    def on_keep_alive_check(self) -> None: ...  # noqa: D102
    def disconnect(self, reason: str, *, abort: bool = False) -> None: ...  # noqa: D102


class KeepAlive:
    """Pings a peer that is silent for `idle_s`, and drops the connection unless the peer replies
    within `ping_timeout_s`.

    This costs one timer per connection, and nothing per message.
    """

    __slots__ = (
        "_connection",
        "_idle_s",
        "_ping_timeout_s",
        "_pinged",
        "_timer",
        "_unwritten_bytes",
        "_without_calls",
    )

    def __init__(
        self, connection: Pingable, idle_s: float, ping_timeout_s: float, *, without_calls: bool
    ) -> None:
        self._connection = connection
        self._idle_s = idle_s
        self._ping_timeout_s = ping_timeout_s
        self._without_calls = without_calls
        self._pinged = False
        self._unwritten_bytes = 0
        self._timer = connection.loop.call_later(idle_s, self._check)

    def end(self) -> None:
        """Stops the checks."""
        self._timer.cancel()

    def _check(self) -> None:
        """Runs one periodic check: pings a silent peer, or drops the connection if the last ping
        got no reply."""
        connection = self._connection
        if connection.is_drained():
            connection.disconnect("another connection has taken its place")
            return
        wait_s = self._idle_s
        if self._is_ping_needless() or not (connection.streams or self._without_calls):
            self._pinged = False
        elif self._pinged:
            connection.disconnect(
                f"the peer did not answer within {self._ping_timeout_s:g} s", abort=True
            )
            return
        else:
            self._pinged = True
            connection.ping()
            wait_s = self._ping_timeout_s
        connection.on_keep_alive_check()
        self._timer = connection.loop.call_later(wait_s, self._check)

    def _is_ping_needless(self) -> bool:
        """Returns whether a keep-alive ping would be pointless now.

        There are three such cases:

        - The peer has sent something.
        - The peer is consuming buffered writes, and may be too busy to reply.
        - This end has paused reading, and so would not see the reply.
        """
        connection = self._connection
        before = self._unwritten_bytes
        self._unwritten_bytes = connection.transport.get_write_buffer_size()
        return (
            connection.has_received
            or self._unwritten_bytes < before
            or connection.is_reading_paused()
        )


class ClientKeepAlive(KeepAlive):
    """Pings the server from the client's side, to detect a dead connection quickly.

    Firewalls and NATs forget idle connections, and then silently drop their packets. So the
    client sends a ping with the first call after an idle period, and whenever a call takes
    a long time. If the server stays silent, `on_silence` is called and the connection is
    dropped.

    Calls that are expected to take long, such as long polls, are called *slow*. A
    connection with only slow calls counts as idle and gets just a few pings per call,
    because a node may have too many such clients to answer frequent pings from them all.
    """

    __slots__ = (
        "_idle_interval_s",
        "_is_silent",
        "_may_ping",
        "_on_silence",
        "_slow_calls",
        "_slow_interval_s",
        "_stretch",
        "is_idle",
    )

    def __init__(
        self,
        connection: Pingable,
        idle_s: float,
        ping_timeout_s: float,
        on_silence: Callable[[], None],
        may_ping: Callable[[], bool] = lambda: True,
        stretch: Callable[[float], float] = float,
    ) -> None:
        super().__init__(
            connection, min(idle_s, CHECK_INTERVAL_S), ping_timeout_s, without_calls=False
        )
        self._idle_interval_s = idle_s
        self._on_silence = on_silence
        self._may_ping = may_ping
        self._stretch = stretch
        self._is_silent = False
        self.is_idle = False
        """Whether the connection is idle, so that the next call must invoke `wake`."""
        self._slow_calls = 0
        self._slow_interval_s = 0.0
        """The interval between checks while all calls are slow; 0 once the last one is gone."""

    def add_slow_call(self, response: asyncio.Future[Any], timeout_s: float) -> None:
        """Registers a call, such as a long poll, that may take most of `timeout_s`, until its
        `response` is done. A connection with only such calls is pinged rarely."""
        if self.is_idle and not self._slow_interval_s:
            self.wake()
        self._slow_calls += 1
        self._slow_interval_s = timeout_s / CHECKS_PER_SLOW_CALL
        response.add_done_callback(self._remove_slow_call)

    def _remove_slow_call(self, _response: asyncio.Future[Any]) -> None:
        self._slow_calls -= 1

    def wake(self) -> None:
        """Pings the peer, because a call was sent after an idle period. A peer with a delay gets
        the ping only if the call is late."""
        self._timer.cancel()
        if self._stretch(0.0):
            self.is_idle = self._pinged = False
            self._schedule_check(0.0)
        else:
            self._send_ping()

    def _check(self) -> None:
        """Runs one periodic check: pings a silent peer if calls are waiting, calls `on_silence` if
        the reply is late, and drops the connection if it never comes."""
        connection = self._connection
        if connection.is_closed:
            return
        is_slow = 0 < len(connection.streams) <= self._slow_calls
        if not self._slow_calls:
            self._slow_interval_s = 0.0
        if connection.is_drained():
            connection.disconnect("another connection has taken its place")
        elif self._is_ping_needless():
            wait_s = self._idle_s * (2 if self._pinged else 1)
            self._pinged = self._is_silent = False
            self.is_idle = is_slow
            self._schedule_check(self._slow_interval_s if is_slow else wait_s)
        elif self._is_silent:
            connection.disconnect(
                f"the peer did not answer within {self._ping_timeout_s:g} s", abort=True
            )
        elif self._pinged:
            self._is_silent = True
            # Skip `on_keep_alive_check`: the interval continues, and a late reply still counts.
            self._timer = connection.loop.call_later(self._ping_timeout_s, self._check)
            self._on_silence()
        elif is_slow and self._stretch(0.0):  # a busy peer has better things to do
            self.is_idle = True
            self._schedule_check(self._slow_interval_s)
        elif is_slow:
            self._send_ping(self._slow_interval_s / CHECKS_PER_SLOW_CALL)
            self.is_idle = True
        elif connection.streams:
            self._send_ping()
        else:
            self.is_idle = True
            self._schedule_check(self._idle_interval_s)

    def _send_ping(self, pong_s: float = PONG_WAIT_S) -> None:
        self.is_idle = False
        self._pinged = self._may_ping()
        if self._pinged:
            self._connection.ping()
        self._schedule_check(
            min(self._ping_timeout_s, max(pong_s, 2 * self._connection.round_trip_s))
        )

    def _schedule_check(self, wait_s: float) -> None:
        self._connection.on_keep_alive_check()
        self._timer = self._connection.loop.call_later(self._stretch(wait_s), self._check)
