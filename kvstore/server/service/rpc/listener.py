"""How a node accepts connections on its listening socket.

The event loop's own servers stop permanently when the process runs out of file descriptors. This
listener pauses instead, and accepts the waiting connections later.

Connections share the process's descriptors with the commit log and the engine, so the node reserves
some for files. POSIX gives a new descriptor the lowest free number, so a new connection's number
shows how many are in use, and nothing has to be counted.
"""

import asyncio
import contextlib
import resource
import socket
import time
from collections.abc import Callable
from typing import Final

import structlog

ACCEPTS_PER_TURN: Final = 16
"""The listener yields to the event loop after accepting this many connections."""
_PAUSE_S: Final = 0.5
_TIMEOUT_S: Final = 5.0

_FILES_WANTED: Final = 65_536
"""The open file limit that a node asks for. More connections would need too much memory."""
_RESERVED_SHARE: Final = 4
_RESERVED_MAX: Final = 2048
_QUIET_S: Final = 60.0
_PEEKED_BYTES: Final = 2048
"""Enough for the first message of a TLS handshake."""
_HOSTS_LOGGED_MAX: Final = 100

_log = structlog.get_logger("kvstore.node")


class Listener:
    """Accepts connections on a socket, and pauses while descriptors or memory are exhausted."""

    def __init__(self, listening: socket.socket) -> None:
        self._socket = listening
        self._on_accepted: Callable[[socket.socket], None]
        self._pause: asyncio.TimerHandle | None = None
        self._is_exhausted = False

    def start(self, on_accepted: Callable[[socket.socket], None]) -> None:
        """Hands each connection to `on_accepted` from now on."""
        self._socket.setblocking(False)
        self._on_accepted = on_accepted
        self._listen()

    def close(self) -> None:
        """Stops accepting, and releases the port."""
        if self._pause is not None:
            self._pause.cancel()
        if self._socket.fileno() >= 0:
            asyncio.get_running_loop().remove_reader(self._socket)
            self._socket.close()

    def _listen(self) -> None:
        self._pause = None
        asyncio.get_running_loop().add_reader(self._socket, self._accept)

    def _accept(self) -> None:
        for _ in range(ACCEPTS_PER_TURN):
            try:
                accepted, _address = self._socket.accept()
            except BlockingIOError:
                return
            except ConnectionError:
                continue  # the client gave up while it was queued
            except OSError as problem:
                self._pause_accepting(problem)
                return
            self._is_exhausted = False
            self._on_accepted(accepted)

    def _pause_accepting(self, problem: OSError) -> None:
        """Pauses accepting: no descriptor or memory is left, so an immediate retry would fail."""
        if not self._is_exhausted:
            _log.warning("no connection can be accepted now", reason=str(problem))
        self._is_exhausted = True
        loop = asyncio.get_running_loop()
        loop.remove_reader(self._socket)
        self._pause = loop.call_later(_PAUSE_S, self._listen)


def raise_open_files_limit() -> None:
    """Raises the soft limit on open files as far as is useful and allowed without privileges."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = _FILES_WANTED if hard == resource.RLIM_INFINITY else min(hard, _FILES_WANTED)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        # Some systems enforce a lower limit than they report.
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def files_max() -> int:
    """Returns how many files the node may open under the current limit of its process."""
    soft, _hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    return _FILES_WANTED if soft == resource.RLIM_INFINITY else min(soft, _FILES_WANTED)


def _reserved_descriptors() -> int:
    return min(files_max() // _RESERVED_SHARE, _RESERVED_MAX)


def can_accept_client(descriptor: int) -> bool:
    """Returns whether enough file descriptors remain to keep a client's new connection.

    `descriptor` is the connection's file descriptor. The system assigns the lowest free
    number, so that number shows how many descriptors are in use.
    """
    return descriptor < files_max() - _reserved_descriptors()


def can_accept_peer(descriptor: int) -> bool:
    """Returns whether enough file descriptors remain to accept a connection from another node.

    Some descriptors are reserved, and clients may not use them. Peers may use half of this
    reserve, and the other half is kept for files.
    """
    return descriptor < files_max() - _reserved_descriptors() // 2


class SilentConnections:
    """Waits for the first bytes of new connections, which show whether they use TLS."""

    def __init__(self) -> None:
        self._waiting: dict[asyncio.Future[None], None] = {}

    async def first_bytes(self, accepted: socket.socket) -> bytes:
        """Peeks at a connection's first bytes. Returns empty bytes on timeout or error."""
        loop = asyncio.get_running_loop()
        readable: asyncio.Future[None] = loop.create_future()
        self._waiting[readable] = None
        accepted.setblocking(False)
        loop.add_reader(accepted, _complete, readable)
        try:
            await asyncio.wait((readable,), timeout=_TIMEOUT_S)
            return accepted.recv(_PEEKED_BYTES, socket.MSG_PEEK)
        except OSError:
            return b""
        finally:
            loop.remove_reader(accepted)
            del self._waiting[readable]

    def close(self) -> None:
        """Stops waiting on all connections."""
        for readable in self._waiting:
            _complete(readable)


def _complete(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


class RejectedCallerLog:
    """Logs callers rejected for their protocol or certificate, once a minute per host, so that the
    log cannot fill the disk.
    """

    def __init__(self) -> None:
        self._logged_hosts: dict[str, None] = {}
        self._since_s = 0.0

    def record(self, peer: str, reason: str) -> None:
        """Logs that `peer` was rejected for `reason`, unless its host was logged recently."""
        now_s = time.monotonic()
        if now_s - self._since_s > _QUIET_S:
            self._logged_hosts.clear()
            self._since_s = now_s
        host = peer.rpartition(":")[0]
        if host not in self._logged_hosts and len(self._logged_hosts) < _HOSTS_LOGGED_MAX:
            self._logged_hosts[host] = None
            _log.warning("a caller is rejected", peer=peer, reason=reason)


class ConnectionLimitLog:
    """Logs once when the node starts refusing clients for lack of file descriptors, and once when
    it stops."""

    def __init__(self) -> None:
        self._count = 0
        self._recovery_timer: asyncio.TimerHandle | None = None

    def record_refusal(self) -> None:
        """Records that a client was refused."""
        if self._recovery_timer is None:
            _log.warning(
                "clients are refused: too many files are open; raise the limit of open files"
                " (ulimit -n, or LimitNOFILE= of the service)",
                files_max=files_max(),
            )
        else:
            self._recovery_timer.cancel()
        self._count += 1
        self._recovery_timer = asyncio.get_running_loop().call_later(_QUIET_S, self._log_recovery)

    def close(self) -> None:
        """Cancels the pending log message."""
        if self._recovery_timer is not None:
            self._recovery_timer.cancel()

    def _log_recovery(self) -> None:
        _log.info("clients are accepted again", refused=self._count)
        self._count = 0
        self._recovery_timer = None
