"""Connecting to host names that resolve slowly or to several addresses."""

import asyncio
import socket
import struct
import threading
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import uvloop

from kvstore.client.transport.connection import ConnectionPool
from kvstore.net.closing import close_server
from kvstore.net.http2 import connecting
from kvstore.net.http2.calls import ClientConnection
from kvstore.net.http2.connecting import connect
from kvstore.net.http2.known_addresses import KnownAddresses, identity_checksum
from kvstore.net.http2.serving import ServerConnection
from tests.net.http2.support import Service, direct_server, path, unused_port
from tests.support.holes import black_hole
from tests.support.linux import needs_loopback_range

Names = dict[str, list[str]]


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> Names:
    """The addresses that the fake DNS server returns, by name."""
    names: Names = {}

    def look_up(name: str, *_: object, **__: object) -> list[tuple[object, ...]]:
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (at, 0)) for at in names[name]]

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    return names


@pytest.fixture
def silent(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[str]]:
    """Makes DNS lookups hang. Yields the names that were looked up."""
    asked: list[str] = []
    end = threading.Event()

    def look_up(name: str, *_: object, **__: object) -> list[tuple[object, ...]]:
        asked.append(name)
        end.wait(30)
        return []

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    yield asked
    end.set()


async def test_a_silent_name_server_costs_no_more_than_the_timeout(silent: list[str]) -> None:
    for _ in range(3):
        with pytest.raises(
            connecting.LookupFailed, match=r"the DNS lookup of slow\.test did not finish"
        ):
            await connect("slow.test:7001", 0.02)
    assert silent == ["slow.test"], "one thread waits for it, not three"
    assert await asyncio.to_thread(lambda: "free") == "free"


@needs_loopback_range
async def test_every_address_of_a_name_is_tried(names: Names) -> None:
    port = unused_port()
    names["store.test"] = ["127.0.0.2", "127.0.0.3", "127.0.0.1"]
    async with direct_server(Service(), port=port):
        with black_hole("127.0.0.3", port):
            link = await connect(f"store.test:{port}", 20)
            assert await link.unary(path("Echo"), b"here", 20, bytes) == b"here"
            link.disconnect("done")


@needs_loopback_range
async def test_the_error_names_each_address_if_none_accepts(names: Names) -> None:
    names["store.test"] = ["127.0.0.2", "127.0.0.3"]
    with pytest.raises(ConnectionError, match=r"127\.0\.0\.2.*; .*127\.0\.0\.3"):
        await connect(f"store.test:{unused_port()}", 20)


@needs_loopback_range
async def test_connections_to_one_name_are_spread_over_its_addresses(names: Names) -> None:
    port = unused_port()
    names["store.test"] = hosts = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]

    async def reached() -> tuple[str, ClientConnection]:
        link = await connect(f"store.test:{port}", 20)
        return link.transport.get_extra_info("peername")[0], link

    async with AsyncExitStack() as stack:
        for host in hosts:
            await stack.enter_async_context(direct_server(Service(), port=port, host=host))
        links = dict([await reached() for _ in hosts])
        assert list(links) == hosts
        links["127.0.0.2"].disconnect("its node ends")
        again, link = await reached()
        assert again == "127.0.0.2"
        for each in (link, *links.values()):
            each.disconnect("done")


class NameServer:
    """Answers every lookup with `answer` after `delay_s`. A number is raised as an error code."""

    def __init__(self) -> None:
        self.answer: str | int = "127.0.0.1"
        self.delay_s = 0.0

    def look_up(self, *_: object, **__: object) -> list[tuple[object, ...]]:
        answer = self.answer
        time.sleep(self.delay_s)
        if isinstance(answer, int):
            raise socket.gaierror(answer, "as told")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (answer, 0))]


@pytest.fixture
def dns(monkeypatch: pytest.MonkeyPatch) -> NameServer:
    server = NameServer()
    monkeypatch.setattr(socket, "getaddrinfo", server.look_up)
    monkeypatch.setattr(connecting, "_known", KnownAddresses())
    monkeypatch.setattr(connecting, "_late_answers", {})
    return server


@asynccontextmanager
async def node(identity: str, port: int, host: str = "127.0.0.1") -> AsyncIterator[None]:
    links: dict[ServerConnection, None] = {}
    loop = asyncio.get_running_loop()
    server = await loop.create_server(
        lambda: ServerConnection({}, links, identity=identity), host, port
    )
    try:
        yield
    finally:
        await close_server(server)
        for link in list(links):
            await link.stop(None)


async def ip_reached(port: int, identities: list[int] | None = None) -> str:
    link = await connect(f"n1.test:{port}", 20, identities=identities)
    ip: str = link.transport.get_extra_info("peername")[0]
    link.disconnect("done")
    return ip


async def test_the_last_address_is_used_while_dns_fails_but_not_once_the_name_is_gone(
    dns: NameServer,
) -> None:
    async with node("c/n1", port := unused_port()):
        await ip_reached(port)
        dns.answer = socket.EAI_AGAIN
        assert await ip_reached(port) == "127.0.0.1"
        for dns.answer in (socket.EAI_NONAME, socket.EAI_AGAIN):
            with pytest.raises(ConnectionError, match=r"the DNS lookup of n1\.test failed"):
                await ip_reached(port)


@pytest.mark.parametrize("successor", ["c/n2", "other/n1", ""])
async def test_the_last_address_is_refused_if_another_node_has_it(
    dns: NameServer, successor: str
) -> None:
    async with node("c/n1", port := unused_port()):
        await ip_reached(port)
    dns.answer = socket.EAI_AGAIN
    async with node(successor, port):
        with pytest.raises(ConnectionError, match=r"DNS lookup.*another node or cluster"):
            await ip_reached(port)


@pytest.mark.parametrize("delay_s", [0, 2 * connecting.STAGGER_S])
@needs_loopback_range
async def test_a_name_that_moves_is_followed_even_if_dns_is_slow(
    dns: NameServer, delay_s: float
) -> None:
    port = unused_port()
    async with node("c/n1", port), node("c/n1", port, "127.0.0.2"), asyncio.timeout(30):
        await ip_reached(port)
        dns.answer, dns.delay_s = "127.0.0.2", delay_s
        while await ip_reached(port) != "127.0.0.2":
            await asyncio.sleep(delay_s)  # the answer arrives while nobody waits for it


@pytest.mark.parametrize("knows", [[], ["new/n1"]], ids=["no cluster", "another cluster"])
@needs_loopback_range
async def test_the_last_address_stands_in_only_for_callers_of_its_cluster(
    dns: NameServer, knows: list[str]
) -> None:
    port, identities = unused_port(), [identity_checksum(each) for each in knows]
    async with node("old/n1", port), node("new/n1", port, "127.0.0.2"):
        await ip_reached(port)
        dns.answer = socket.EAI_AGAIN
        assert await ip_reached(port, [identity_checksum("old/n1")]) == "127.0.0.1"
        with pytest.raises(connecting.LookupFailed):
            await ip_reached(port, identities)
        dns.answer, dns.delay_s = "127.0.0.2", 1.5 * connecting.STAGGER_S
        assert await ip_reached(port, identities) == "127.0.0.2"


@needs_loopback_range
async def test_a_new_client_waits_for_a_slow_lookup_of_its_own(dns: NameServer) -> None:
    port, dns.delay_s = unused_port(), 1.5 * connecting.STAGGER_S
    async with node("old/n1", port), node("new/n1", port, "127.0.0.2"):
        for dns.answer in ("127.0.0.1", "127.0.0.2"):
            pool = ConnectionPool()
            assert await pool.to(f"n1.test:{port}").connected(20)
            assert pool.peer_address_of(f"n1.test:{port}") == (dns.answer, port)
            await pool.close()


async def test_a_program_that_is_short_of_cpu_still_connects() -> None:
    async def hog() -> None:
        while True:
            time.sleep(0.03)  # noqa: ASYNC251
            await asyncio.sleep(0)

    async with node("c/n1", port := unused_port()):
        hogging = asyncio.create_task(hog())
        link = await connect(f"127.0.0.1:{port}", 0.02)
        hogging.cancel()
        link.disconnect("done")


def test_the_self_connection_check_survives_an_immediate_reset_on_uvloop() -> None:
    async def main() -> None:
        with socket.create_server(("127.0.0.1", 0)) as server:
            ours = socket.create_connection(server.getsockname())
            theirs, _ = server.accept()
            theirs.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            theirs.close()
            loop = asyncio.get_running_loop()
            transport, _ = await loop.create_connection(asyncio.Protocol, sock=ours)
            await asyncio.sleep(0)
            assert not connecting._is_self_connected(transport)

    uvloop.run(main())
