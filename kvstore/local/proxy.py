"""The fault proxy of `kvstore chaos`, and of local clusters with `network_faults`.

It needs no privileges. Each node reaches each peer through a separate port (`--peer-via`), so the
sender of every byte is known, whichever side opened the connection. Each direction between two
nodes can be cut, delayed, throttled or reset separately.

Each connection buffers a bounded amount per direction, and then makes its sender wait.
"""

import asyncio
import contextlib
import socket
import struct
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

from kvstore.net.closing import close_server

_NEVER_S: Final = float("-inf")


HOST: Final = "127.0.0.1"
_CHUNK_BYTES: Final = 16 << 10
_CHUNKS_MAX: Final = 64
"""The most buffered chunks per connection and direction: about 1.2 MiB with stream buffers."""
_CONNECTIONS_MAX: Final = 1024
"""The most connections per link. Further connections are refused."""
_RESET: Final = struct.pack("ii", 1, 0)
"""A linger time of zero, which closes the connection with RST."""


class LinkDirection:
    """The faults on the traffic from one sender to one receiver: cut, delayed or throttled.

    A cut loses no bytes. They arrive once it is cleared, as if TCP had retransmitted them.
    """

    __slots__ = ("_bytes_per_s", "_changed", "_delay_s", "_free_at_s", "_is_cut", "_loop")

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._changed: asyncio.Future[None] = self._loop.create_future()
        self._is_cut = False
        self._delay_s = 0.0
        self._bytes_per_s = 0.0
        self._free_at_s = _NEVER_S

    @property
    def is_clear(self) -> bool:
        """Whether bytes pass without any fault."""
        return not (self._is_cut or self._delay_s or self._bytes_per_s)

    def cut(self) -> None:
        """Holds back all bytes until `clear` is called."""
        self._is_cut = True
        self._wake_waiters()

    def slow(self, *, delay_s: float = 0.0, bytes_per_s: float = 0.0) -> None:
        """Delays bytes by `delay_s`, and limits their rate unless `bytes_per_s` is 0."""
        self._delay_s = delay_s
        self._bytes_per_s = bytes_per_s
        self._wake_waiters()

    def clear(self) -> None:
        """Removes all faults. Bytes that were held back go first."""
        self._is_cut = False
        self._delay_s = self._bytes_per_s = 0.0
        self._free_at_s = _NEVER_S
        self._wake_waiters()

    async def admit(self, size: int, read_at_s: float) -> None:
        """Waits until `size` bytes that were read at loop time `read_at_s` may pass."""
        while (wait_s := self._wait_s(read_at_s)) is None or wait_s > 0:
            await asyncio.wait((self._changed,), timeout=wait_s)
        if self._bytes_per_s:
            self._free_at_s = self._loop.time() + size / self._bytes_per_s

    def _wait_s(self, read_at_s: float) -> float | None:
        """Returns how long to wait, or None to wait until the faults change."""
        if self._is_cut:
            return None
        if self.is_clear:
            return 0.0
        return max(read_at_s + self._delay_s, self._free_at_s) - self._loop.time()

    def _wake_waiters(self) -> None:
        """Wakes the tasks that wait in `admit`, because the faults have changed."""
        changed, self._changed = self._changed, self._loop.create_future()
        changed.set_result(None)


class ConnectionFilter:
    """Sees the bytes of one connection. A subclass may change them, or raise ValueError to reset
    the connection."""

    def forward(self, chunk: bytes) -> bytes:
        """Returns what to deliver for a chunk from the side that opened the connection."""
        return chunk

    def backward(self, chunk: bytes) -> bytes:
        """Returns what to deliver for a chunk from the side that accepted the connection."""
        return chunk


class _ProxiedConnection:
    """One TCP connection that the proxy relays, subject to the faults of its two directions."""

    def __init__(
        self,
        downstream: tuple[asyncio.StreamReader, asyncio.StreamWriter],
        forward: LinkDirection,
        backward: LinkDirection,
    ) -> None:
        self._downstream = downstream
        self._upstream: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self._forward = forward
        self._backward = backward
        self._closed = asyncio.Event()

    async def relay(self, address: str, through: ConnectionFilter) -> None:
        """Connects to `address`, and relays bytes until one side's close has reached the other."""
        loop = asyncio.get_running_loop()
        host, _, port = address.rpartition(":")
        try:
            await self._await_unless_closed(self._forward.admit(0, loop.time()))
            if self._closed.is_set():
                return
            try:
                self._upstream = await asyncio.open_connection(host, int(port), limit=_CHUNK_BYTES)
            except OSError:
                await self._await_unless_closed(self._backward.admit(0, loop.time()))
                return
            (from_caller, to_caller), (from_node, to_node) = self._downstream, self._upstream
            async with asyncio.TaskGroup() as group:
                start = partial(self._start_pumps, group)
                pumps = [
                    *start(from_caller, to_node, self._forward, through.forward),
                    *start(from_node, to_caller, self._backward, through.backward),
                ]
                await self._closed.wait()
                for pump in pumps:
                    pump.cancel()
        finally:
            await self._abort_both_sides()

    def reset(self) -> None:
        """Resets the connection on both sides."""
        self._closed.set()

    async def _await_unless_closed(self, wait: Coroutine[Any, Any, None]) -> None:
        """Awaits `wait`, or cancels it as soon as the connection is closed or reset."""
        task = asyncio.ensure_future(wait)
        closed = asyncio.ensure_future(self._closed.wait())
        try:
            await asyncio.wait((task, closed), return_when=asyncio.FIRST_COMPLETED)
        finally:
            task.cancel()
            closed.cancel()

    def _start_pumps(
        self,
        group: asyncio.TaskGroup,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        direction: LinkDirection,
        convert: Callable[[bytes], bytes],
    ) -> tuple[asyncio.Task[None], asyncio.Task[None]]:
        """Starts the two tasks that copy from `reader` to `writer` through a bounded queue."""
        queue: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(_CHUNKS_MAX)
        return (
            group.create_task(_read_chunks(reader, queue)),
            group.create_task(self._write_chunks(queue, writer, direction, convert)),
        )

    async def _write_chunks(
        self,
        queue: asyncio.Queue[tuple[float, bytes]],
        writer: asyncio.StreamWriter,
        direction: LinkDirection,
        convert: Callable[[bytes], bytes],
    ) -> None:
        """Writes the queued chunks to `writer` as soon as the faults of `direction` allow."""
        while True:
            read_at_s, chunk = await queue.get()
            await direction.admit(len(chunk), read_at_s)
            if not chunk:
                # The sender's close has arrived, so the receiver has nobody left to send to.
                self._closed.set()
                return
            if self._closed.is_set():
                return  # A reset discards the bytes that were held back.
            if writer.transport.is_closing():
                return  # The receiver is gone. Its close travels in the other direction.
            try:
                writer.write(convert(chunk))
                await writer.drain()
            except ValueError:
                self.reset()
            except OSError:
                return

    async def _abort_both_sides(self) -> None:
        for _, writer in filter(None, (self._downstream, self._upstream)):
            _abort_with_reset(writer)
        for _, writer in filter(None, (self._downstream, self._upstream)):
            with contextlib.suppress(OSError):
                await writer.wait_closed()


def _abort_with_reset(writer: asyncio.StreamWriter) -> None:
    """Closes a connection with RST, discarding unsent data, unless it is already closed."""
    if not writer.transport.is_closing():
        with contextlib.suppress(OSError):
            sock = writer.get_extra_info("socket")
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
    writer.transport.abort()


async def _read_chunks(
    reader: asyncio.StreamReader, queue: asyncio.Queue[tuple[float, bytes]]
) -> None:
    """Queues incoming chunks with their times. EOF or an error becomes an empty chunk."""
    loop = asyncio.get_running_loop()
    while True:
        try:
            chunk = await reader.read(_CHUNK_BYTES)
        except OSError:
            chunk = b""
        await queue.put((loop.time(), chunk))
        if not chunk:
            return


class ProxyLink:
    """The proxy port through which a peer or the clients connect to a node, and its connections."""

    def __init__(
        self,
        address: Callable[[], str],
        forward: LinkDirection,
        backward: LinkDirection,
        new_filter: Callable[[], ConnectionFilter] = ConnectionFilter,
    ) -> None:
        """Creates a proxy that calls `address` to get the target of each new connection."""
        self._address = address
        self._new_filter = new_filter
        self._forward = forward
        self._backward = backward
        self._connections: dict[_ProxiedConnection, asyncio.Task[None]] = {}
        self._server: asyncio.Server | None = None
        self.port = 0
        """The listening port, set by `open`."""

    async def open(self, port: int = 0) -> None:
        """Listens on `port`, by default a free one."""
        self._server = await asyncio.start_server(self._accept, HOST, port, limit=_CHUNK_BYTES)
        self.port = int(self._server.sockets[0].getsockname()[1])

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return len(self._connections)

    def reset(self) -> int:
        """Resets all connections, and returns their number."""
        for connection in self._connections:
            connection.reset()
        return len(self._connections)

    async def close(self) -> None:
        """Stops listening and resets all connections."""
        if self._server is not None:
            await close_server(self._server)
            self._server = None
        self.reset()
        await asyncio.gather(*self._connections.values(), return_exceptions=True)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._server is None or len(self._connections) >= _CONNECTIONS_MAX:
            writer.transport.abort()
            return
        connection = _ProxiedConnection((reader, writer), self._forward, self._backward)
        task = asyncio.create_task(connection.relay(self._address(), self._new_filter()))
        self._connections[connection] = task
        task.add_done_callback(lambda _task: self._connections.pop(connection, None))
