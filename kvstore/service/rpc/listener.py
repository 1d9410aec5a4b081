"""The socket that a node listens on, and how connections are accepted.

The event loop's own servers end for good when the system has no descriptor left for a connection.
This one pauses, and those who wait are accepted later.

A node takes as many connections as leave it the files that it needs itself: connections, the commit
log and the engine share the descriptors that a process may have. A new descriptor has the lowest
number that is free (POSIX), so the number of a new connection says how many are in use, whoever
uses them. Nothing has to be counted.
"""

from __future__ import annotations

import asyncio
import contextlib
import resource
import socket
import time
from collections.abc import Callable
from typing import Final

import structlog

from kvstore.errors import ConfigurationError

_BACKLOG: Final = 1024
_PORT_MAX: Final = 65_535
_ACCEPTS_AT_ONCE: Final = 64
"""After so many accepted connections, others have their turn on the event loop."""
_PAUSE_S: Final = 0.5
_TIMEOUT_S: Final = 5.0

_FILES_WANTED: Final = 65_536
"""More connections than that would need more memory than a node should take."""
_RESERVED_SHARE: Final = 4
_RESERVED_MAX: Final = 2048
_QUIET_S: Final = 60.0
_HOSTS_TOLD_MAX: Final = 100

_log = structlog.get_logger(__name__)


def bind(listen: str, flag: str = "--listen") -> socket.socket:
    """A socket that listens on "host:port", which `flag` has set; raises ConfigurationError when it
    cannot be had."""
    host, _, said = listen.rpartition(":")
    host = host.strip("[]")
    try:
        port = int(said)
        if not 0 <= port <= _PORT_MAX:
            raise ValueError(f"there is no port {port}")
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        dual = family is socket.AF_INET6 and host == "::" and socket.has_dualstack_ipv6()
        listening = socket.create_server(
            (host, port), family=family, backlog=_BACKLOG, dualstack_ipv6=dual
        )
    except (OSError, ValueError) as problem:
        raise ConfigurationError(
            f"cannot listen on {listen}: the port is in use or the address is not this"
            f" machine's; end what uses it or choose another with {flag}"
        ) from problem
    # What is accepted inherits it; the loop itself sets it for some sockets only.
    listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return listening


class Listener:
    """See the module."""

    def __init__(self, listening: socket.socket) -> None:
        self._socket = listening
        self._on_visitor: Callable[[socket.socket], None]
        self._pause: asyncio.TimerHandle | None = None
        self._is_short = False

    def start(self, on_visitor: Callable[[socket.socket], None]) -> None:
        """Hands each connection to `on_visitor` from now on."""
        self._socket.setblocking(False)
        self._on_visitor = on_visitor
        self._listen()

    def close(self) -> None:
        """Accepts no more, and lets go of the port."""
        if self._pause is not None:
            self._pause.cancel()
        if self._socket.fileno() >= 0:
            asyncio.get_running_loop().remove_reader(self._socket)
            self._socket.close()

    def _listen(self) -> None:
        self._pause = None
        asyncio.get_running_loop().add_reader(self._socket, self._accept)

    def _accept(self) -> None:
        for _ in range(_ACCEPTS_AT_ONCE):
            try:
                visitor, _address = self._socket.accept()
            except BlockingIOError:
                return
            except ConnectionError:
                continue  # it gave up while it waited
            except OSError as problem:
                self._rest(problem)
                return
            self._is_short = False
            self._on_visitor(visitor)

    def _rest(self, problem: OSError) -> None:
        """No descriptor or no memory is left: trying again at once would only take time."""
        if not self._is_short:
            _log.warning("no connection can be accepted now", reason=str(problem))
        self._is_short = True
        loop = asyncio.get_running_loop()
        loop.remove_reader(self._socket)
        self._pause = loop.call_later(_PAUSE_S, self._listen)


def raise_limit() -> None:
    """Lets this process have as many files open as the system allows without further rights."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = _FILES_WANTED if hard == resource.RLIM_INFINITY else min(hard, _FILES_WANTED)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        # Some systems have a lower limit of their own, whatever they say here.
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def files_max() -> int:
    """The number of files that a node may open: the current limit of its process."""
    soft, _hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    return _FILES_WANTED if soft == resource.RLIM_INFINITY else min(soft, _FILES_WANTED)


def _reserved() -> int:
    return min(files_max() // _RESERVED_SHARE, _RESERVED_MAX)


def has_room_for_client(descriptor: int) -> bool:
    """Whether a connection with this descriptor, which is new, may be a client's."""
    return descriptor < files_max() - _reserved()


def has_room_for_peer(descriptor: int) -> bool:
    """The same for other nodes of the cluster; the last descriptors are for files alone."""
    return descriptor < files_max() - _reserved() // 2


class Silent:
    """Callers that have not said a word yet. The first one shows whether they speak TLS."""

    def __init__(self) -> None:
        self._waiting: dict[asyncio.Future[None], None] = {}

    async def first_byte(self, visitor: socket.socket) -> bytes:
        """What the caller says first, which stays to be read; empty where it says nothing soon."""
        loop = asyncio.get_running_loop()
        heard: asyncio.Future[None] = loop.create_future()
        self._waiting[heard] = None
        visitor.setblocking(False)
        loop.add_reader(visitor, _complete, heard)
        try:
            await asyncio.wait((heard,), timeout=_TIMEOUT_S)
            return visitor.recv(1, socket.MSG_PEEK)
        except OSError:
            return b""
        finally:
            loop.remove_reader(visitor)
            del self._waiting[heard]

    def close(self) -> None:
        """Nobody is listened to any more."""
        for heard in self._waiting:
            _complete(heard)


def _complete(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


class Strangers:
    """Logs callers that were turned away for how they speak or whom they claim to be: each host
    once a minute, so that it shows and fills no disk."""

    def __init__(self) -> None:
        self._told: dict[str, None] = {}
        self._since_s = 0.0

    def note(self, peer: str, reason: str) -> None:
        """`peer` was told `reason`, or could not be told."""
        now_s = time.monotonic()
        if now_s - self._since_s > _QUIET_S:
            self._told.clear()
            self._since_s = now_s
        host = peer.rpartition(":")[0]
        if host not in self._told and len(self._told) < _HOSTS_TOLD_MAX:
            self._told[host] = None
            _log.warning("a caller is turned away", peer=peer, reason=reason)


class Refusals:
    """Logs that clients are refused: once when it begins, and once when it is over."""

    def __init__(self) -> None:
        self._count = 0
        self._end: asyncio.TimerHandle | None = None

    def note(self) -> None:
        """A client has been refused."""
        if self._end is None:
            _log.warning(
                "clients are refused: too many files are open; raise the limit of open files"
                " (ulimit -n, or LimitNOFILE= of the service)",
                files_max=files_max(),
            )
        else:
            self._end.cancel()
        self._count += 1
        self._end = asyncio.get_running_loop().call_later(_QUIET_S, self._over)

    def close(self) -> None:
        """Nobody comes any more."""
        if self._end is not None:
            self._end.cancel()

    def _over(self) -> None:
        _log.info("clients are taken again", refused=self._count)
        self._count = 0
        self._end = None
