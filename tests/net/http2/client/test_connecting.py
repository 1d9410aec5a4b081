"""Connecting to host names that resolve slowly or to several addresses."""

from __future__ import annotations

import asyncio
import socket
import struct
import threading
from collections.abc import Iterator
from contextlib import AsyncExitStack

import pytest
import uvloop

from kvstore.net.http2 import connecting
from kvstore.net.http2.calls import ClientLink
from kvstore.net.http2.connecting import connect
from tests.net.http2.support import Service, direct_server, path, unused_port
from tests.support.holes import black_hole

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
        with pytest.raises(TimeoutError, match=r"the DNS lookup of slow\.test did not finish"):
            await connect("slow.test:7001", 0.02)
    assert silent == ["slow.test"], "one thread waits for it, not three"
    assert await asyncio.to_thread(lambda: "free") == "free"


async def test_every_address_of_a_name_is_tried(names: Names) -> None:
    port = unused_port()
    names["store.test"] = ["127.0.0.2", "127.0.0.3", "127.0.0.1"]
    async with direct_server(Service(), port=port):
        with black_hole("127.0.0.3", port):
            link = await connect(f"store.test:{port}", 20)
            assert await link.unary(path("Echo"), b"here", 20, bytes) == b"here"
            link.disconnect("done")


async def test_the_error_names_each_address_if_none_accepts(names: Names) -> None:
    names["store.test"] = ["127.0.0.2", "127.0.0.3"]
    with pytest.raises(ConnectionError, match=r"127\.0\.0\.2.*; .*127\.0\.0\.3"):
        await connect(f"store.test:{unused_port()}", 20)


async def test_connections_to_one_name_are_spread_over_its_addresses(names: Names) -> None:
    port = unused_port()
    names["store.test"] = hosts = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]

    async def reached() -> tuple[str, ClientLink]:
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
