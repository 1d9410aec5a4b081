"""The blocking connection, against a peer that behaves as proxies do."""

import socket
import struct
from collections.abc import Iterator
from contextlib import closing

import pytest

from kvstore.net.http2 import frames
from kvstore.net.http2.blocking import BlockingConnection
from kvstore.net.http2.frames import ErrorCode, Setting
from kvstore.net.http2.headers import decode, request_block
from kvstore.net.http2.names import authority, server_name
from tests.net.http2.support import response_frames

Ends = tuple[BlockingConnection, socket.socket]


@pytest.fixture
def ends() -> Iterator[Ends]:
    with socket.create_server(("127.0.0.1", 0)) as listening:
        address = ("kv.example", listening.getsockname()[1])
        connection = BlockingConnection(address, 30, ip="127.0.0.1")
        with closing(connection), listening.accept()[0] as peer:
            yield connection, peer


def test_the_last_call_before_a_goaway_gets_its_response(ends: Ends) -> None:
    connection, peer = ends
    peer.sendall(frames.goaway(1, ErrorCode.NO_ERROR) + response_frames(1, b"done"))
    assert connection.call(b"", b"", 30) == b"done"
    assert not connection.is_usable


def test_a_call_after_a_goaway_fails(ends: Ends) -> None:
    connection, peer = ends
    peer.sendall(frames.goaway(0, ErrorCode.NO_ERROR))
    with pytest.raises(ConnectionError, match="ends the connection"):
        connection.call(b"", b"", 30)


def test_a_request_stays_within_the_window_of_its_stream(ends: Ends) -> None:
    connection, peer = ends
    peer.sendall(frames.settings([(Setting.INITIAL_WINDOW_SIZE, 100)]) + response_frames(1, b""))
    connection.call(b"", b"", 30)
    with pytest.raises(ConnectionError, match="no capacity"):
        connection.call(b"", bytes(96), 30)


def test_a_response_may_come_in_large_frames(ends: Ends) -> None:
    connection, peer = ends
    peer.sendall(response_frames(1, bytes(40_000)))
    assert connection.call(b"", b"", 30) == bytes(40_000)
    sent = peer.recv(1 << 16)
    assert struct.pack(">HI", Setting.MAX_FRAME_SIZE, frames.FRAME_BYTES_MAX) in sent


def test_a_frame_that_trickles_in_ends_at_the_deadline(ends: Ends) -> None:
    connection, peer = ends
    peer.sendall(bytes(1))
    connection.deadline_s = 0.0
    with pytest.raises(TimeoutError, match="deadline"):
        connection.read_response()


@pytest.mark.parametrize(
    ("host", "in_handshake", "in_header"),
    [
        ("kv.example", b"kv.example", "kv.example:7"),
        ("kv.example.", b"kv.example", "kv.example.:7"),
        ("bücher.example", b"xn--bcher-kva.example", "xn--bcher-kva.example:7"),
        ("10.0.0.1", None, "10.0.0.1:7"),
        ("::1", None, "[::1]:7"),
    ],
)
def test_a_host_has_the_right_sni_name_and_authority_header(
    host: str, in_handshake: bytes | None, in_header: str
) -> None:
    assert (server_name(host), authority(host, 7)) == (in_handshake, in_header)


@pytest.mark.parametrize("length", [126, 127, 128, 259])
def test_a_request_supports_an_authority_of_any_length(length: int) -> None:
    headers = decode(request_block("/a.B/C", "h" * length, None, scheme="https"))
    assert (headers[":scheme"], headers[":authority"]) == ("https", "h" * length)
