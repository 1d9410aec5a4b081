"""Connects to "host:port", at whichever of the host's addresses responds first."""

import asyncio
import contextlib
import ipaddress
import socket
import threading
import time
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Coroutine,
    Iterable,
    Sequence,
)
from functools import partial
from typing import Any, Final
from weakref import WeakKeyDictionary

from kvstore.net.http2.calls import ClientConnection
from kvstore.net.http2.encrypted import EncryptedTransport
from kvstore.net.http2.known_addresses import KnownAddresses, Sighting
from kvstore.net.http2.names import authority, server_name
from kvstore.net.http2.tunnel import TunnelTransport
from kvstore.net.native import NativeThread, unpatched
from kvstore.security.login import NO_LOGIN, Login
from kvstore.security.tls import TlsCredentials
from kvstore.security.tls_contexts import node_certificate_error

STAGGER_S: Final = 0.25
"""The next address of a host is tried after this long without a response."""
_HANDSHAKE_ROUND_TRIPS: Final = 6
"""The handshakes of TLS and HTTP/2 need two round trips. The others are for lost packets."""
_TIMEOUT_STEPS: Final = 10
_NO_SUCH_NAME: Final = (socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME))
_LATE_ANSWER_S: Final = 5.0
"""The answer of a slow lookup is kept this long, because its callers may have stopped waiting."""
_READ_BYTES: Final = 64 << 10
"""asyncio allocates this much before each read. With its default of 256 KiB, allocating takes four
times as long as the read."""
CONNECT_ERRORS: Final = (OSError, ValueError, OverflowError)
"""`connect` raises one of these. TimeoutError is an OSError."""


class LookupFailed(ConnectionError):
    """The DNS lookup has failed or timed out, and no earlier address could stand in."""


class NoHandshake(TimeoutError):
    """The host has accepted the TCP connection, but its process has not responded in time."""


SocketAddress = tuple[str, int]
"""An IP address and a port."""


IpAddresses = tuple[str, ...]
"""The IP addresses of one name, best first."""

_pending_lookups: Final[
    dict[tuple[asyncio.AbstractEventLoop, str], asyncio.Future[IpAddresses | Exception]]
] = {}
"""DNS lookups in progress, by event loop and name."""
_late_answers: Final[dict[str, tuple[float, IpAddresses]]] = {}
"""The last answer of a slow lookup and its time, by name."""
_known: Final = KnownAddresses()


Attempt = Callable[[], Coroutine[Any, Any, bool]]
"""An attempt that returns whether it succeeded."""
Attach = Callable[[asyncio.Protocol], Awaitable[None]]
"""Connects a protocol to a new socket or tunnel."""


class _ThreadConnections(threading.local):
    """The open connections of one thread's event loops."""

    def __init__(self) -> None:
        self.addresses: WeakKeyDictionary[ClientConnection, SocketAddress] = WeakKeyDictionary()


_connections: Final = _ThreadConnections()


async def connect(
    address: str,
    timeout_s: float,
    *,
    tls: TlsCredentials | None = None,
    is_peer: bool = False,
    login: Login = NO_LOGIN,
    on_accepted: Callable[[], None] = lambda: None,
    identities: Collection[int] | None = None,
) -> ClientConnection:
    """Opens an HTTP/2 connection to `address` ("host:port"), and waits for the server's SETTINGS.
    Raises one of CONNECT_ERRORS. `timeout_s` limits each step: lookup, TCP, and the handshakes.

    If the lookup fails temporarily or hangs, the IP addresses that last worked are tried, and
    accepted if the same node of the same cluster answers there. `identities` restricts that to the
    nodes of the caller's cluster (`Setting.IDENTITY`). If it is empty, the caller knows no cluster
    yet, and waits for a new lookup, however long that takes.

    Without `tls` the connection is not encrypted. `is_peer` marks a connection between nodes, whose
    TLS handshake a busy node serves before those of clients.

    The address "host:port/id" means the node with that id, through a tunnel at "host:port". That
    relay gets `login`. `on_accepted` is called once TCP has connected.
    """
    address, _, node_id = address.partition("/")
    host, _, port = address.rpartition(":")
    host = host.strip("[]")
    open_connection = partial(_open, host, int(port), tls, on_accepted, is_peer=is_peer)
    if node_id:
        relay = partial(connect, address, timeout_s, tls=tls, identities=identities)
        return await open_connection(partial(_attach_tunnel, relay, node_id, login), timeout_s)
    known = [each for each in _known.of(address) if identities is None or each[1] in identities]
    wait_s: float | None = min(timeout_s, STAGGER_S) if known else timeout_s
    if identities is not None and not identities:
        wait_s = None
        _late_answers.pop(host, None)
    try:
        ips = await _find_ips(address, host, wait_s)
    except LookupFailed as lookup_problem:
        if not (known := [each for each in known if each in _known.of(address)]):
            raise
        try:
            ips = tuple(dict.fromkeys(ip for ip, _identity in known))
            return (await _open_any(open_connection, ips, int(port), timeout_s, known))[1]
        except CONNECT_ERRORS as problem:
            raise LookupFailed(f"{lookup_problem}; at its last address: {problem}") from None
    ip, connection = await _open_any(open_connection, ips, int(port), timeout_s)
    if connection.peer_identity and ip != host:
        _known.record(address, (ip, connection.peer_identity))
    return connection


async def _find_ips(address: str, host: str, wait_s: float | None) -> IpAddresses:
    """Looks `host` up, and forgets the known addresses that the answer lacks. Raises
    LookupFailed."""
    try:
        async with asyncio.timeout(wait_s):
            ips = await resolve_host(host)
    except TimeoutError:
        raise LookupFailed(f"the DNS lookup of {host} did not finish within {wait_s:g} s") from None
    except OSError as problem:
        if problem.errno in _NO_SUCH_NAME:
            _known.keep_only(address, ())
        raise LookupFailed(f"the DNS lookup of {host} failed: {problem}") from None
    _known.keep_only(address, ips)
    return ips


async def _open_any(
    open_connection: Callable[[Attach, float], Awaitable[ClientConnection]],
    ips: IpAddresses,
    port: int,
    timeout_s: float,
    expected: Sequence[Sighting] = (),
) -> tuple[str, ClientConnection]:
    """Returns the first of `ips` at which a connection opens, and that connection. With `expected`,
    only these nodes count: an IP address may have been reassigned since."""
    problems: dict[str, type[Exception]] = {}
    opened: list[tuple[str, ClientConnection]] = []

    async def attempt(target: SocketAddress) -> bool:
        try:
            connection = await open_connection(
                partial(_attach_socket, target, timeout_s), timeout_s
            )
            if expected and (target[0], connection.peer_identity) not in expected:
                connection.disconnect("another node was expected")
                raise ConnectionError(f"another node or cluster is at {target[0]} now")
        except CONNECT_ERRORS as problem:
            problems[str(problem)] = type(problem)
            return False
        _connections.addresses[connection] = target
        opened.append((target[0], connection))
        return True

    targets = _least_used_first([(each, port) for each in ips])
    stagger_s = min(STAGGER_S, timeout_s / (len(targets) + 1))
    try:
        await any_succeeds([partial(attempt, target) for target in targets], stagger_s)
        if opened:
            return opened.pop(0)
    finally:
        for _ip, connection in opened:
            connection.disconnect("another one is used")
    reason, causes = "; ".join(problems), set(problems.values())
    if ConnectionRefusedError in causes:
        raise ConnectionRefusedError(reason)
    if NoHandshake in causes:
        raise NoHandshake(reason)
    raise TimeoutError(reason) if causes == {TimeoutError} else ConnectionError(reason)


def _no_answer(timeout_s: float) -> str:
    return f"no answer within {timeout_s:g} s"


def _least_used_first(targets: Sequence[SocketAddress]) -> Sequence[SocketAddress]:
    """Sorts addresses by their number of open connections, so that every node behind a name is
    reached."""
    if len(targets) == 1:
        return targets
    used = [
        target for connection, target in _connections.addresses.items() if not connection.is_closed
    ]
    return sorted(targets, key=used.count)


async def _open(
    host: str,
    port: int,
    tls: TlsCredentials | None,
    on_accepted: Callable[[], None],
    attach: Attach,
    timeout_s: float,
    *,
    is_peer: bool,
) -> ClientConnection:
    """Opens a connection over the transport that `attach` provides. If TLS is optional and the
    server does not speak it, connects again without."""
    make = partial(ClientConnection, authority(host, port))
    if tls is not None:
        connection = make(scheme="https")
        encrypted = EncryptedTransport(
            connection,
            tls.client_context(is_peer=is_peer),
            node_certificate_error,
            server_name=server_name(host),
        )
        try:
            return await _establish(connection, encrypted, attach, timeout_s, on_accepted)
        except CONNECT_ERRORS:
            if not (tls.files.is_optional and encrypted.is_peer_plaintext):
                raise
    connection = make()
    return await _establish(connection, connection, attach, timeout_s, on_accepted)


async def _attach_socket(
    target: SocketAddress, timeout_s: float, protocol: asyncio.Protocol
) -> None:
    loop = asyncio.get_running_loop()
    try:
        async with timeout_unless_busy(timeout_s):
            transport, _ = await loop.create_connection(lambda: protocol, *target)
    except TimeoutError:
        raise TimeoutError(_no_answer(timeout_s)) from None
    if hasattr(transport, "max_size"):
        transport.max_size = _READ_BYTES
    if _is_self_connected(transport):
        transport.abort()
        raise ConnectionRefusedError("connection refused")


async def _attach_tunnel(
    connect_relay: Callable[[], Awaitable[ClientConnection]],
    node_id: str,
    login: Login,
    protocol: asyncio.Protocol,
) -> None:
    TunnelTransport(await connect_relay(), node_id, login.headers, protocol)


async def _establish(
    connection: ClientConnection,
    protocol: asyncio.Protocol,
    attach: Attach,
    timeout_s: float,
    on_accepted: Callable[[], None],
) -> ClientConnection:
    """Attaches `protocol`, and waits for the handshakes of `connection`. Distant nodes get more
    time."""
    began_s = connection.loop.time()
    await attach(protocol)
    try:
        distance_s = _HANDSHAKE_ROUND_TRIPS * (connection.loop.time() - began_s)
        on_accepted()
        await wait_unless_busy(connection.opened, timeout_s + distance_s)
        if not connection.opened.done():
            raise NoHandshake(_no_answer(timeout_s))
        connection.opened.result()
        if connection.goaway_reason:
            raise ConnectionError(connection.goaway_reason)
    except BaseException:
        connection.disconnect("the connection attempt was abandoned")
        raise
    return connection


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
    if (late := _late_answers.get(name)) and time.monotonic() - late[0] < _LATE_ANSWER_S:
        return late[1]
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


def unfinished_lookup(address: str) -> str:
    """Returns an error message if the name in `address` is still being looked up, or else ""."""
    host = address.rpartition(":")[0]
    is_pending = (asyncio.get_running_loop(), host) in _pending_lookups
    return f"the DNS lookup of {host} did not finish" if is_pending else ""


def _look_up(name: str, lookup: asyncio.Future[IpAddresses | Exception]) -> None:
    found: IpAddresses | Exception
    began_s = time.monotonic()
    try:
        answers = unpatched("socket", "getaddrinfo")(name, None, type=socket.SOCK_STREAM)
        found = tuple(dict.fromkeys(str(where[0]) for *_, where in answers))
        if found and time.monotonic() - began_s > STAGGER_S:
            _late_answers[name] = time.monotonic(), found
    except Exception as problem:  # any error is passed on to the waiters
        found = problem
    try:
        lookup.get_loop().call_soon_threadsafe(lookup.set_result, found)
    except RuntimeError:  # the event loop is closed
        _pending_lookups.pop((lookup.get_loop(), name), None)


@contextlib.asynccontextmanager
async def timeout_unless_busy(timeout_s: float) -> AsyncIterator[None]:
    """Like `asyncio.timeout`, but counts in steps, so that the timeout stretches while the event
    loop is late. A program that is short of CPU would otherwise blame the peer, and start over."""
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle
    async with asyncio.timeout(None) as timeout:

        def step(left: int) -> None:
            nonlocal timer
            if left:
                timer = loop.call_later(timeout_s / _TIMEOUT_STEPS, step, left - 1)
            else:
                timeout.reschedule(loop.time())

        timer = loop.call_later(timeout_s / _TIMEOUT_STEPS, step, _TIMEOUT_STEPS - 1)
        try:
            yield
        finally:
            timer.cancel()


async def wait_unless_busy(future: asyncio.Future[Any], timeout_s: float) -> None:
    """Waits until `future` is done, at most as long as `timeout_unless_busy`. Never cancels it."""
    for _ in range(_TIMEOUT_STEPS):
        if future.done():
            return
        await asyncio.wait((future,), timeout=timeout_s / _TIMEOUT_STEPS)


async def any_succeeds(attempts: Iterable[Attempt], stagger_s: float = 0.0) -> bool:
    """Runs `attempts` concurrently until one succeeds, cancels the others, and returns whether any
    succeeded.

    Each attempt starts when an earlier one has failed, or `stagger_s` after the previous one.
    """
    # A dict rather than a set, so that runs in virtual time are deterministic.
    running: dict[asyncio.Task[bool], None] = {}
    loop = asyncio.get_running_loop()
    waiting = list(attempts)
    if len(waiting) == 1:
        return await waiting[0]()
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
