"""The responses of one turn of the event loop leave in one write, and none is lost or delayed."""

import asyncio

from kvstore.net.http2 import frames
from kvstore.net.http2.frames import FrameType
from tests.net.http2.support import (
    SETTINGS,
    FakeTransport,
    Service,
    call_frames,
    server_link,
    with_prefix,
)
from tests.support.waiting import until


async def waiting_calls(count):
    service = Service()
    server, pipe = server_link(service)
    calls = [call_frames(number, "Wait", bytes(1)) for number in range(1, 2 * count, 2)]
    server.data_received(SETTINGS + b"".join(calls))
    await until(lambda: service.running == count)
    pipe.take_frames()
    pipe.writes = 0
    return service, server, pipe


def responses(pipe: FakeTransport) -> int:
    return pipe.kinds().count(FrameType.DATA)


async def test_responses_of_one_turn_share_a_write() -> None:
    service, server, pipe = await waiting_calls(50)
    service.go.set()
    await until(lambda: not server.streams)
    assert (pipe.writes, responses(pipe)) == (1, 50)


async def test_the_response_to_a_single_call_is_written_at_once() -> None:
    service, _server, pipe = await waiting_calls(1)
    service.go.set()
    await asyncio.sleep(0)
    assert with_prefix(bytes(1)) in pipe.written


async def test_corked_responses_are_sent_before_the_connection_closes() -> None:
    service, server, pipe = await waiting_calls(3)
    service.go.set()
    await asyncio.sleep(0)
    assert not pipe.written
    server.disconnect("the node has stopped")
    assert responses(pipe) == 3
    await asyncio.sleep(0)


PING = frames.frame(FrameType.PING, 0, 0, bytes(8))


async def test_the_reply_to_a_ping_shares_a_write_with_the_next_responses() -> None:
    service, server, pipe = await waiting_calls(2)
    server.data_received(PING)
    assert not pipe.written
    service.go.set()
    await until(lambda: not server.streams)
    assert pipe.kinds()[0] == FrameType.PING


async def test_every_ping_gets_its_reply_although_no_response_follows() -> None:
    _service, server, pipe = await waiting_calls(2)
    pings = [frames.frame(FrameType.PING, 0, 0, bytes([number]) * 8) for number in range(3)]
    server.data_received(b"".join(pings))
    await until(lambda: len(pipe.written) == 3 * len(PING))
    assert [payload[0] for *_head, payload in pipe.take_frames()] == [0, 1, 2]
    await server.stop(None)
