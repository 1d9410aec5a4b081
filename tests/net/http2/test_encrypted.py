"""TLS between two links in memory, however the bytes are fragmented."""

import asyncio
from collections.abc import Callable
from random import Random
from typing import Any

import pytest

from kvstore.net.http2.calls import ClientConnection
from kvstore.net.http2.encrypted import EncryptedTransport
from kvstore.net.http2.serving import ServerConnection
from kvstore.net.status import CallFailed, Code
from kvstore.security.tls_contexts import node_certificate_error
from tests.net.http2.support import FakeTransport, Service, path
from tests.support.certs import Certs


@pytest.fixture(scope="module")
def certs(tmp_path_factory: pytest.TempPathFactory) -> Certs:
    return Certs(tmp_path_factory.mktemp("certs"))


class Wire:
    """Connects a client and a server over TLS in memory, in fragments whose sizes `size`
    returns."""

    def __init__(self, certs: Certs, size: Callable[[], int]) -> None:
        self.service = Service()
        self.client = ClientConnection("host:1")
        self.server = ServerConnection(self.service.handler(), {})
        caller, answerer = certs.of("ada"), certs.of("n1")
        self.ends = (
            EncryptedTransport(self.client, caller.client_context(), node_certificate_error),
            EncryptedTransport(
                self.server, answerer.server_context(), self.server.identify, is_server=True
            ),
        )
        self.pipes = FakeTransport(), FakeTransport()
        self._size = size
        for end, pipe in zip(reversed(self.ends), reversed(self.pipes), strict=True):
            end.connection_made(pipe)

    def relay(self) -> int:
        """Delivers bytes both ways until both ends are idle. Returns how many it delivered."""
        count = 0
        while any(pipe.written for pipe in self.pipes):
            for pipe, other in ((self.pipes[0], self.ends[1]), (self.pipes[1], self.ends[0])):
                data, pipe.written = bytes(pipe.written), bytearray()
                while data:
                    size = self._size()
                    piece, data = data[:size], data[size:]
                    other.data_received(piece)
                    count += len(piece)
        return count

    async def result(self, call: asyncio.Future[Any]) -> Any:
        while not call.done():
            self.relay()
            await asyncio.sleep(0)
        return call.result()


@pytest.mark.parametrize("seed", range(8))
async def test_messages_arrive_intact_however_the_bytes_are_fragmented(
    certs: Certs, seed: int
) -> None:
    random = Random(seed)
    most = 1 if seed == 0 else random.choice([3, 100, 5000, 40_000])
    wire = Wire(certs, lambda: random.randint(1, most))
    wire.relay()
    assert wire.client.opened.done()
    assert wire.server.caller.user == "ada"
    for size in (0, 1, 3000, 16_384, 50_000 if seed else 100):
        message = random.randbytes(size)
        call = wire.client.unary(path("Echo"), message, 30, bytes)
        assert await wire.result(call) == message


async def test_neither_the_preface_nor_a_request_is_sent_in_plaintext(certs: Certs) -> None:
    wire = Wire(certs, lambda: 1)
    hello = bytes(wire.pipes[0].written)
    assert hello[0] == 22
    assert b"PRI * HTTP/2" not in hello
    wire.relay()
    call = wire.client.unary(path("Echo"), b"a secret of many bytes", 30, bytes)
    assert b"a secret" not in wire.pipes[0].written
    await wire.result(call)


async def test_a_changed_byte_ends_the_connection(certs: Certs) -> None:
    wire = Wire(certs, lambda: 1 << 20)
    wire.relay()
    call = wire.client.unary(path("Echo"), b"pay 10", 30, bytes)
    wire.pipes[0].written[-1] ^= 1
    wire.relay()
    assert wire.server.is_closed
    assert wire.service.running == 0
    with pytest.raises(CallFailed) as caught:
        await call
    assert caught.value.code is Code.UNAVAILABLE


async def test_no_slice_is_written_to_a_socket_that_has_failed(certs: Certs) -> None:
    wire = Wire(certs, lambda: 1 << 20)
    wire.relay()
    socket = wire.pipes[0]

    def write_and_fail(data: bytes) -> None:
        FakeTransport.write(socket, data)
        socket.is_shut = len(data) > 16 << 10  # asyncio calls connection_lost only later

    socket.write = write_and_fail
    call = wire.client.unary(path("Echo"), bytes(1 << 20), 30, bytes)
    assert len(socket.written) < 64 << 10
    wire.ends[0].connection_lost(ConnectionResetError())
    with pytest.raises(CallFailed, match="lost"):
        await call


async def test_each_end_notices_that_the_other_has_closed(certs: Certs) -> None:
    for closing in (0, 1):
        wire = Wire(certs, lambda: 1 << 20)
        wire.relay()
        links = wire.client, wire.server
        links[closing].disconnect("enough")
        wire.relay()
        assert links[1 - closing].is_closed
        assert all(pipe.is_shut for pipe in wire.pipes)


async def test_a_connection_lost_during_the_handshake_fails_to_open(certs: Certs) -> None:
    wire = Wire(certs, lambda: 1 << 20)
    wire.ends[0].connection_lost(ConnectionResetError("cut"))
    with pytest.raises(ConnectionError, match="cut"):
        await wire.client.opened


@pytest.mark.timeout(20)
async def test_bytes_after_the_closing_alert_are_ignored(certs: Certs) -> None:
    wire = Wire(certs, lambda: 1 << 20)
    wire.relay()
    wire.ends[0].close()
    wire.ends[1].data_received(bytes(wire.pipes[0].written) + b"more")
    assert wire.server.is_closed
