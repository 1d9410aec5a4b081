"""What the calls on a server's connection share: the caller's identity, and backpressure."""

import asyncio
from collections.abc import Callable
from typing import Any, Final

from kvstore.net.http2.connection import WRITE_BUFFER_BYTES_MAX, Connection
from kvstore.net.http2.headers import HeaderBlockReader
from kvstore.net.http2.stream import Stream
from kvstore.security.caller import Caller

_INBOX_BYTES_MAX: Final = 256 << 10
"""If a handler has more unread bytes than this, the node stops reading from the peer. The pings
in a tunnel wait behind these bytes."""


class ServerConnectionBase(Connection):
    """The part of a server's HTTP/2 connection that its calls use: the caller's identity, and
    backpressure. The subclass ServerConnection creates the calls."""

    def __init__(
        self,
        streams_max: int,
        admit: Callable[[str, int], bool],
        release: Callable[[str, int], None],
    ) -> None:
        super().__init__(streams_max=streams_max)
        self.admit = admit
        self.release = release
        self.tasks: dict[asyncio.Future[Any], None] = {}
        """The tasks of running handlers, and the futures that calls without a task wait for."""
        self.header_reader: Final = HeaderBlockReader()
        self.is_stopping = False
        """Whether the grace period is over, and the remaining calls are being ended."""
        self._paused: dict[int, None] = {}
        self._writers: list[asyncio.Future[None]] = []
        self.outflow.on_writable = self.wake_writers
        self.peer = ""
        """The peer's address; empty if it is unavailable."""
        self.caller = Caller("")
        """The identity that the connection itself has proven, by its certificate."""
        self.caller_cache: dict[Any, Any] = {}
        """What handlers have learned about callers, cached for the duration of the connection."""

    def forget_task(self, task: Any) -> None:
        """Removes the task of a handler that has ended from `tasks`."""
        self.tasks.pop(task, None)

    def on_data_while_full(self) -> None:
        """Stops reading from a client that does not read its responses."""
        if self.transport.get_write_buffer_size() > WRITE_BUFFER_BYTES_MAX:
            self._pause(0)

    def resume_writing(self) -> None:
        """Resumes reading once the client has read its responses."""
        super().resume_writing()
        self._resume(0)

    async def wait_until_writable(self, call: Stream) -> None:
        """Waits until the socket has taken all data of `call`, or the connection closes."""
        while call.unsent and not self.is_closed:
            await self._next_wakeup()
        # One drain is enough. Large responses of other calls may fill the socket again at once.
        drains, outflow = self.outflow.drains, self.outflow
        while outflow.is_transport_full and outflow.drains == drains and not self.is_closed:
            await self._next_wakeup()

    def _next_wakeup(self) -> asyncio.Future[None]:
        turn = self.loop.create_future()
        self._writers.append(turn)
        return turn

    def wake_writers(self) -> None:
        """Wakes the handlers that wait in `wait_until_writable`."""
        writers, self._writers = self._writers, []
        for turn in writers:
            if not turn.done():
                turn.set_result(None)

    def apply_backpressure(self, call: Stream, unread_bytes: int) -> None:
        """Applies backpressure: pauses reading from the connection while the handler of `call` has
        too many `unread_bytes`, and resumes afterwards."""
        if unread_bytes > _INBOX_BYTES_MAX:
            self._pause(call.number)
        elif self._paused:
            self._resume(call.number)

    def _pause(self, number: int) -> None:
        if not self._paused:
            self.transport.pause_reading()
        self._paused[number] = None

    def _resume(self, number: int) -> None:
        if self._paused.pop(number, self) is None and not self._paused and not self.is_closed:
            self.transport.resume_reading()

    def is_reading_paused(self) -> bool:
        """Returns whether the server has stopped reading because a handler is slow.

        During such a pause, the server would not see the reply to a ping. Reading also stops
        when the client does not read its responses. That kind of pause is recorded under stream
        0, and does not count.
        """
        return any(self._paused)
