"""Connects to "host:port", at whichever of the host's addresses responds first."""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import socket
import threading
from collections.abc import Callable, Coroutine, Iterable, Sequence
from functools import partial
from typing import Any, Final
from weakref import WeakKeyDictionary

from kvstore.net.http2.calls import ClientLink
from kvstore.net.http2.encrypted import EncryptedTransport
from kvstore.net.http2.names import authority, server_name
from kvstore.net.native import NativeThread, unpatched
from kvstore.security.tls import TlsCredentials
from kvstore.security.tls_contexts import node_certificate_error

STAGGER_S: Final = 0.25
"""The next address of a host is tried after this long without a response."""
_READ_BYTES: Final = 64 << 10
"""asyncio allocates this much before each read. With its default of 256 KiB, allocating takes four
times as long as the read."""
CONNECT_ERRORS: Final = (OSError, ValueError, OverflowError)
"""`connect` raises one of these. TimeoutError is an OSError."""

SocketAddress = tuple[str, int]
"""An IP address and a port."""


IpAddresses = tuple[str, ...]
"""The IP addresses of one name, best first."""

_pending_lookups: Final[
    dict[tuple[asyncio.AbstractEventLoop, str], asyncio.Future[IpAddresses | Exception]]
] = {}
"""DNS lookups in progress, by event loop and name."""


Attempt = Callable[[], Coroutine[Any, Any, bool]]
"""An attempt that returns whether it succeeded."""


class _ThreadConnections(threading.local):
    """The open connections of one thread's event loops."""

    def __init__(self) -> None:
        self.addresses: WeakKeyDictionary[ClientLink, SocketAddress] = WeakKeyDictionary()


_connections: Final = _ThreadConnections()


async def connect(
    address: str,
    timeout_s: float,
    *,
    is_direct: bool = True,
    tls: TlsCredentials | None = None,
    is_peer: bool = False,
) -> ClientLink:
    """Opens an HTTP/2 connection to `address` ("host:port"), and waits for the server's SETTINGS.
    Raises one of CONNECT_ERRORS.

    With `is_direct` the link identifies itself as kvstore's own client. Leave that off for
    server-streaming calls, which a node of release 0.1.0 cannot serve on such a link. Without `tls`
    the connection is not encrypted. `is_peer` marks a connection between nodes, whose TLS handshake
    a busy node serves before those of clients.
    """
    host, _, port = address.rpartition(":")
    host = host.strip("[]")
    problems: dict[str, None] = {}
    opened: list[ClientLink] = []

    async def attempt(target: SocketAddress) -> bool:
        try:
            opened.append(await _open(host, target, tls, is_direct=is_direct, is_peer=is_peer))
        except CONNECT_ERRORS as problem:
            problems[str(problem)] = None
            return False
        return True

    timeout_reason = f"the DNS lookup of {host} did not finish"
    try:
        async with asyncio.timeout(timeout_s):
            found = await resolve_host(host)
            timeout_reason = "no answer"
            targets = _least_used_first([(each, int(port)) for each in found])
            stagger_s = min(STAGGER_S, timeout_s / (len(targets) + 1))
            await any_succeeds([partial(attempt, target) for target in targets], stagger_s)
            if opened:
                return opened.pop(0)
    except TimeoutError:
        raise TimeoutError(f"{timeout_reason} within {timeout_s:g} s") from None
    finally:
        for link in opened:
            link.disconnect("another one is used")
    raise ConnectionError("; ".join(problems))


def _least_used_first(targets: Sequence[SocketAddress]) -> Sequence[SocketAddress]:
    """Sorts addresses by their number of open connections, so that every node behind a name is
    reached."""
    if len(targets) == 1:
        return targets
    used = [target for link, target in _connections.addresses.items() if not link.is_closed]
    return sorted(targets, key=used.count)


async def _open(
    host: str, target: SocketAddress, tls: TlsCredentials | None, *, is_direct: bool, is_peer: bool
) -> ClientLink:
    """Connects to one IP address of `host`. If TLS is optional and the server does not speak it,
    connects again without."""
    make = partial(ClientLink, authority(host, target[1]), is_direct=is_direct)
    if tls is not None:
        link = make(scheme="https")
        encrypted = EncryptedTransport(
            link,
            tls.client_context(is_peer=is_peer),
            node_certificate_error,
            server_name=server_name(host),
        )
        try:
            return await _establish(link, encrypted, target)
        except CONNECT_ERRORS:
            if not (tls.files.is_optional and encrypted.is_peer_plaintext):
                raise
    link = make()
    return await _establish(link, link, target)


async def _establish(
    link: ClientLink, protocol: asyncio.Protocol, target: SocketAddress
) -> ClientLink:
    loop = asyncio.get_running_loop()
    transport, _ = await loop.create_connection(lambda: protocol, *target)
    if hasattr(transport, "max_size"):
        transport.max_size = _READ_BYTES
    try:
        if _is_self_connected(transport):
            transport.abort()
            raise ConnectionRefusedError("connection refused")
        await link.opened
        if link.goaway_reason:
            raise ConnectionError(link.goaway_reason)
    except BaseException:
        link.disconnect("the connection attempt was abandoned")
        raise
    _connections.addresses[link] = target
    return link


def _is_self_connected(transport: asyncio.Transport) -> bool:
    """Returns whether the socket is connected to itself. TCP does that if nothing listens on the
    target port and the same port is picked as the source port."""
    try:
        name = transport.get_extra_info("sockname")
        return name is not None and name == transport.get_extra_info("peername")
    except AttributeError:  # uvloop raises this if the peer has already hung up
        return False


async def resolve_host(name: str) -> IpAddresses:
    """Resolves `name`, which may itself be an IP address. Raises OSError or ValueError.

    An unresponsive name server blocks a thread for tens of seconds. The event loop has few threads,
    and a program cannot exit until those threads finish. So each lookup runs on a daemon thread of
    its own.
    """
    with contextlib.suppress(ValueError):
        ipaddress.ip_address(name)
        return (name,)
    loop = asyncio.get_running_loop()
    lookup = _pending_lookups.get((loop, name))
    if lookup is None:
        lookup = loop.create_future()
        NativeThread(partial(_look_up, name, lookup))
        _pending_lookups[loop, name] = lookup
        lookup.add_done_callback(lambda _: _pending_lookups.pop((loop, name), None))
    found = await asyncio.shield(lookup)  # one waiter must not cancel it for the others
    if isinstance(found, Exception):
        raise found
    return found


def _look_up(name: str, lookup: asyncio.Future[IpAddresses | Exception]) -> None:
    found: IpAddresses | Exception
    try:
        answers = unpatched("socket", "getaddrinfo")(name, None, type=socket.SOCK_STREAM)
        found = tuple(dict.fromkeys(str(where[0]) for *_, where in answers))
    except Exception as problem:  # any error is passed on to the waiters
        found = problem
    try:
        lookup.get_loop().call_soon_threadsafe(lookup.set_result, found)
    except RuntimeError:  # the event loop is closed
        _pending_lookups.pop((lookup.get_loop(), name), None)


async def any_succeeds(attempts: Iterable[Attempt], stagger_s: float = 0.0) -> bool:
    """Runs `attempts` concurrently until one succeeds, cancels the others, and returns whether any
    succeeded.

    Each attempt starts when an earlier one has failed, or `stagger_s` after the previous one.
    """
    # A dict rather than a set, so that runs in virtual time are deterministic.
    running: dict[asyncio.Task[bool], None] = {}
    loop = asyncio.get_running_loop()
    waiting = list(attempts)
    try:
        while waiting or running:
            if waiting:
                running[loop.create_task(waiting.pop(0)())] = None
            done, _ = await asyncio.wait(
                running,
                timeout=stagger_s if waiting else None,
                return_when=asyncio.FIRST_COMPLETED,
            )
            ended = [task for task in running if task in done]
            for task in ended:
                del running[task]
            if any(task.result() for task in ended):
                return True
        return False
    except GeneratorExit:
        running.clear()  # the tasks ended with the event loop, and cannot be awaited
        raise
    finally:
        for task in running:
            task.cancel()
        if running:
            await asyncio.wait(running)
