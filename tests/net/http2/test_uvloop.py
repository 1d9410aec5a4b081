"""Scenarios on uvloop, which nodes run on and which is stricter than asyncio's event loop."""

import asyncio
import gc
import socket
import warnings
from collections.abc import Coroutine
from typing import Any

import pytest
import uvloop

from kvstore.net.http2 import frames
from kvstore.net.http2.calls import ClientConnection
from kvstore.net.http2.frames import ErrorCode
from kvstore.net.status import CallFailed, Code
from tests.net.http2.support import SETTINGS, path
from tests.service.local_server import LocalServer, link_of, open_raw_connection
from tests.support.waiting import until


class ServerWithClient(LocalServer):
    """A node's server, with one client."""

    async def __aenter__(self) -> ServerWithClient:
        await super().__aenter__()
        self.caller = self.dialer()
        return self

    async def __aexit__(self, *_exception: object) -> None:
        await self.caller.close()
        await super().__aexit__()
        await until(lambda: not self.server.links and not self.server._setup_tasks)

    async def link(self) -> ClientConnection:
        return await link_of(self.caller)


async def calls_go_both_ways() -> None:
    async with ServerWithClient() as harness:
        link = await harness.link()
        for size in (0, 1, 1 << 20, 20 << 20):
            assert len(await link.unary(path("Echo"), bytes(size), 60, bytes)) == size
        sizes = [b"%d" % (number * 10_000) for number in range(50)]
        answers = await asyncio.gather(*[link.unary(path("Size"), n, 60, bytes) for n in sizes])
        assert [len(each) for each in answers] == list(map(int, sizes))


async def the_server_stops_while_clients_connect() -> None:
    for turns in range(8):
        async with LocalServer() as door:
            visitors = [socket.create_connection(("127.0.0.1", door.port)) for _ in range(3)]
            for _ in range(turns):
                await asyncio.sleep(0)
        assert not door.server.links
        for visitor in visitors:
            visitor.close()


async def callers_leave_at_any_moment() -> None:
    futures = []
    async with ServerWithClient() as harness:
        for number in range(30):
            _reader, writer = await open_raw_connection(harness)
            writer.write(frames.PREFACE[: number * 2] if number % 2 else frames.PREFACE + SETTINGS)
            if number % 3:
                await writer.drain()
            writer.transport.abort()
            link = await harness.link()
            futures.append(link.unary(path("Wait"), bytes(100_000), None, bytes))
            if number % 4 < 2:
                await asyncio.sleep(0)
            link.transport.abort()
            await until(lambda link=link: link.is_closed)  # type: ignore[misc]
        await until(lambda: harness.service.running == 0)
        await until(lambda: not harness.server.links and not harness.server._setup_tasks)
    ends = await asyncio.gather(*futures, return_exceptions=True)
    assert {type(end) for end in ends} == {CallFailed}


async def a_protocol_violation_with_responses_in_flight() -> None:
    async with ServerWithClient() as harness:
        link = await harness.link()
        methods = ("Size", "Size", "Wait", "Wait")
        futures = [link.unary(path(each), b"9000000", 60, bytes) for each in methods]
        await until(lambda: harness.service.running == 2)
        link.transport.write(frames.reset_stream(0, ErrorCode.CANCEL))
        ends = await asyncio.gather(*futures, return_exceptions=True)
        outcomes = [end.code if isinstance(end, CallFailed) else len(end) for end in ends]
        assert set(outcomes[:2]) <= {9_000_000, Code.UNAVAILABLE}
        assert outcomes[2:] == [Code.UNAVAILABLE] * 2


async def the_server_stops_during_calls_and_handshakes() -> None:
    harness = ServerWithClient()
    async with harness:
        link = await harness.link()
        future = link.unary(path("Wait"), b"", None, bytes)
        await until(lambda: harness.service.running == 1)
        writers = []
        for number in range(9):
            _reader, writer = await open_raw_connection(harness)
            writer.write((frames.PREFACE + SETTINGS + bytes(10_000))[: number * 10])
            writers.append(writer)
    assert "the client closed the connection" in str(future.exception())
    for writer in writers:
        writer.close()


SCENARIOS = (
    calls_go_both_ways,
    the_server_stops_while_clients_connect,
    callers_leave_at_any_moment,
    a_protocol_violation_with_responses_in_flight,
    the_server_stops_during_calls_and_handshakes,
)


@pytest.mark.parametrize("scene", SCENARIOS, ids=lambda scene: str(scene.__name__))
def test_a_scenario_raises_no_unhandled_exception_on_uvloop(scene: Any) -> None:
    reported: list[dict[str, Any]] = []

    async def watched(work: Coroutine[Any, Any, None]) -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _loop, context: reported.append(context))
        await work

    with warnings.catch_warnings(), asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        warnings.simplefilter("ignore", ResourceWarning)  # of connections that were aborted
        runner.run(watched(scene()))
        runner.close()
        gc.collect()
    # The tests' own streams report that they were reset; ignore those errors.
    assert [each for each in reported if not isinstance(each.get("exception"), OSError)] == []
