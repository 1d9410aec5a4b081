"""Connects to "host:port", at whichever of the host's addresses a peer answers."""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import os
import socket
import threading
from collections.abc import Callable, Coroutine, Iterable, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any, Final
from weakref import WeakKeyDictionary

from kvstore.net.http2.calls import ClientLink
from kvstore.net.http2.encrypted import EncryptedTransport
from kvstore.net.http2.names import authority, server_name
from kvstore.security.tls import Credentials
from kvstore.security.tls_contexts import objection_to_node

STAGGER_S: Final = 0.25
"""The next address of a host is tried when one has not answered for so long."""
_READ_BYTES: Final = 64 << 10
"""asyncio allocates so much before each read. With its default of 256 KiB, that takes four times as
long as the read."""
FAILURES: Final = (OSError, ValueError, OverflowError)
"""`connect` raises one of these. TimeoutError is an OSError."""

Place = tuple[str, int]
"""A host's address, and a port."""


Hosts = tuple[str, ...]
"""Addresses of one name, the best first."""

_under_way: Final[dict[tuple[int, str], Future[Hosts]]] = {}
"""Look-ups under way, one per process and name. A forked child has no threads of its parent."""


Attempt = Callable[[], Coroutine[Any, Any, bool]]
"""Says whether it has succeeded."""


class _Here(threading.local):
    """The open connections of one thread's event loops."""

    def __init__(self) -> None:
        self.places: WeakKeyDictionary[ClientLink, Place] = WeakKeyDictionary()


_here: Final = _Here()


async def connect(
    address: str, timeout_s: float, *, is_direct: bool = True, tls: Credentials | None = None
) -> ClientLink:
    """A connection on which the peer has said what it takes; raises one of FAILURES.

    For `is_direct` see Link: a node answers with streams of messages only to others. Without `tls`
    the connection is not encrypted.
    """
    host, _, port = address.rpartition(":")
    host = host.strip("[]")
    problems: dict[str, None] = {}
    opened: list[ClientLink] = []

    async def attempt(place: Place) -> bool:
        try:
            opened.append(await _open(host, place, tls, is_direct=is_direct))
        except FAILURES as problem:
            problems[str(problem)] = None
            return False
        return True

    waits_for = f"what {host} stands for is still being looked up"
    try:
        async with asyncio.timeout(timeout_s):
            found = await addresses_of(host)
            waits_for = "no answer"
            places = _least_used_first([(each, int(port)) for each in found])
            stagger_s = min(STAGGER_S, timeout_s / (len(places) + 1))
            await any_succeeds([partial(attempt, place) for place in places], stagger_s)
            if opened:
                return opened.pop(0)
    except TimeoutError:
        raise TimeoutError(f"{waits_for} within {timeout_s:g} s") from None
    finally:
        for link in opened:
            link.lose("another one is used")
    raise ConnectionError("; ".join(problems))


def _least_used_first(places: Sequence[Place]) -> Sequence[Place]:
    """Different nodes may be behind one name: so each can be reached, one after another."""
    if len(places) == 1:
        return places
    used = [place for link, place in _here.places.items() if not link.is_closed]
    return sorted(places, key=used.count)


async def _open(host: str, place: Place, tls: Credentials | None, *, is_direct: bool) -> ClientLink:
    make = partial(ClientLink, authority(host, place[1]), is_direct=is_direct)
    if tls is not None:
        link = make(scheme="https")
        encrypted = EncryptedTransport(
            link, tls.calling(), objection_to_node, server_name=server_name(host)
        )
        try:
            return await _begin(link, encrypted, place)
        except FAILURES:
            if not (tls.files.is_optional and encrypted.has_met_plain):
                raise
    link = make()
    return await _begin(link, link, place)


async def _begin(link: ClientLink, protocol: asyncio.Protocol, place: Place) -> ClientLink:
    loop = asyncio.get_running_loop()
    transport, _ = await loop.create_connection(lambda: protocol, *place)
    if hasattr(transport, "max_size"):
        transport.max_size = _READ_BYTES
    try:
        if _is_own_end(transport):
            transport.abort()
            raise ConnectionRefusedError("nobody listens there")
        await link.opened
        if link.farewell:
            raise ConnectionError(link.farewell)
    except BaseException:
        link.lose("it was not wanted any more")
        raise
    _here.places[link] = place
    return link


def _is_own_end(transport: asyncio.Transport) -> bool:
    """Whether a connection has its own end at the other end: so TCP connects, now and then, to a
    port that nobody listens at and that it chooses for itself."""
    try:
        name = transport.get_extra_info("sockname")
        return name is not None and name == transport.get_extra_info("peername")
    except AttributeError:  # so uvloop answers where the peer has hung up in the meantime
        return False


async def addresses_of(name: str) -> Hosts:
    """All addresses of `name`, or `name` where it is one; raises OSError and ValueError.

    A name server that does not answer holds a thread for tens of seconds. The event loop's own
    threads are few, and a program cannot end before they have. So names have threads of their own,
    which nobody waits for.
    """
    with contextlib.suppress(ValueError):
        ipaddress.ip_address(name)
        return (name,)
    answer: Future[Hosts] = Future()
    key = (os.getpid(), name)
    asked = _under_way.setdefault(key, answer)
    if asked is answer:
        answer.set_running_or_notify_cancel()  # whoever gives up waiting, others may not
        work = threading.Thread(
            target=_look_up, args=(key, answer), name="kvstore-names", daemon=True
        )
        work.start()
    return await asyncio.wrap_future(asked)


def _look_up(key: tuple[int, str], answer: Future[Hosts]) -> None:
    try:
        found = socket.getaddrinfo(key[1], None, type=socket.SOCK_STREAM)
    except Exception as problem:  # whatever it is, it is for those who asked
        del _under_way[key]
        answer.set_exception(problem)
    else:
        del _under_way[key]
        answer.set_result(tuple(dict.fromkeys(str(where[0]) for *_, where in found)))


async def any_succeeds(attempts: Iterable[Attempt], stagger_s: float = 0.0) -> bool:
    """Whether one of `attempts` succeeds; the others are cancelled then.

    Each begins when one before it has failed, or when the last one is under way for `stagger_s`.
    """
    # In order, where asyncio has sets: whoever runs it in virtual time gets the same run again.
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
        running.clear()  # the event loop has ended, and they with it: nothing can be waited for
        raise
    finally:
        for task in running:
            task.cancel()
        if running:
            await asyncio.wait(running)
