"""The client's keep-alive detects a dead connection before the deadlines of its calls.

The tests run in virtual time, on a fake transport.
"""

import asyncio
from collections.abc import Callable, Coroutine
from functools import wraps
from typing import Any

from kvstore.net.http2 import calls, frames
from kvstore.net.http2.frames import FrameType
from kvstore.net.http2.keep_alive import CHECK_INTERVAL_S, PONG_WAIT_S, ClientKeepAlive
from tests.net.http2.support import client_link, path, response_frames
from tests.support import virtual_time

PONG = frames.frame(FrameType.PING, frames.ACK, 0, bytes(8))
IDLE_S = 20.0
PING_TIMEOUT_S = 5.0


class MonitoredLink:
    """A client link that `ClientKeepAlive` monitors."""

    def __init__(self) -> None:
        self.link, self.pipe = client_link()
        self.silences = 0
        self.watch = ClientKeepAlive(
            self.link, IDLE_S, PING_TIMEOUT_S, self._on_silence, self.link.may_ping
        )

    def _on_silence(self) -> None:
        self.silences += 1

    def call(self) -> asyncio.Future[bytes]:
        """Starts a call and wakes the keep-alive, as a channel does."""
        future = self.link.unary(path("Wait"), b"", None, bytes)
        if self.watch.is_idle:
            self.watch.wake()
        return future


def in_virtual_time(test: Callable[[], Coroutine[Any, Any, None]]) -> Callable[[], None]:
    @wraps(test)
    def run() -> None:
        virtual_time.run(test())

    return run


@in_virtual_time
async def test_the_first_call_after_an_idle_period_sends_a_ping() -> None:
    watched = MonitoredLink()
    watched.call()
    assert FrameType.PING not in watched.pipe.kinds()
    watched.link.data_received(response_frames(1, b""))
    await asyncio.sleep(3 * CHECK_INTERVAL_S)
    watched.call()
    assert FrameType.PING in watched.pipe.kinds()
    watched.call()
    assert FrameType.PING not in watched.pipe.kinds()


@in_virtual_time
async def test_silence_is_reported_soon_even_if_the_call_was_cancelled() -> None:
    watched = MonitoredLink()
    await asyncio.sleep(3 * CHECK_INTERVAL_S)
    watched.call().cancel()
    await asyncio.sleep(PONG_WAIT_S + 0.01)
    assert watched.silences == 1
    await asyncio.sleep(PING_TIMEOUT_S)
    assert watched.link.is_closed
    assert watched.pipe.is_aborted


@in_virtual_time
async def test_a_call_may_take_long_if_the_peer_acknowledges_pings() -> None:
    watched = MonitoredLink()
    call = watched.call()
    pings = 0
    for _ in range(1000):
        if FrameType.PING in watched.pipe.kinds():
            pings += 1
            watched.link.data_received(PONG)
        await asyncio.sleep(0.1)
    assert 100 <= pings <= 140, "docs/internals/format-wire.md says about once a second"
    assert not watched.silences
    assert not call.done()


def test_a_peer_that_complains_of_too_many_pings_gets_two_for_each_response() -> None:
    async def pings_within(watched: MonitoredLink, seconds: int) -> int:
        pings = 0
        for _ in range(10 * seconds):
            if FrameType.PING in watched.pipe.kinds():
                pings += 1
                watched.link.data_received(PONG)
            await asyncio.sleep(0.1)
        return pings

    async def main() -> None:
        complaint = frames.goaway(0, frames.ErrorCode.ENHANCE_YOUR_CALM, "too_many_pings")
        MonitoredLink().link.data_received(complaint)
        watched = MonitoredLink()
        for number in range(3):
            watched.call()
            assert await pings_within(watched, 15) == 2
            watched.link.data_received(response_frames(2 * number + 1, b"response"))
        watched.call()
        await pings_within(watched, 5)
        assert not watched.silences
        await asyncio.sleep(30)
        assert watched.link.is_closed, "a dead connection is still noticed"

    try:
        virtual_time.run(main())
    finally:
        calls._strict_peers.clear()


@in_virtual_time
async def test_an_idle_connection_is_not_pinged() -> None:
    watched = MonitoredLink()
    await asyncio.sleep(10 * IDLE_S)
    assert not watched.pipe.kinds()
    assert not watched.link.is_closed


SLOW_TIMEOUT_S = 32.0


def slow_call(watched: MonitoredLink) -> asyncio.Future[bytes]:
    future = watched.link.unary(path("Wait"), b"", None, bytes)
    watched.watch.add_slow_call(future, SLOW_TIMEOUT_S)
    return future


@in_virtual_time
async def test_slow_calls_get_a_few_pings_each() -> None:
    watched = MonitoredLink()
    pings = 0
    for number in range(10):
        call = slow_call(watched)
        for _ in range(30):
            await asyncio.sleep(1.0)  # a busy peer takes its time
            if FrameType.PING in watched.pipe.kinds():
                pings += 1
                watched.link.data_received(PONG)
        watched.link.data_received(response_frames(2 * number + 1, b""))
        await call
    assert 10 <= pings <= 30
    assert not watched.silences


@in_virtual_time
async def test_a_peer_that_vanishes_during_a_slow_call_is_noticed_before_the_timeout() -> None:
    watched = MonitoredLink()
    call = slow_call(watched)
    await asyncio.sleep(SLOW_TIMEOUT_S * 3 / 4)
    assert watched.link.is_closed
    assert call.exception() is not None


@in_virtual_time
async def test_a_slow_call_does_not_delay_the_check_for_a_normal_call() -> None:
    watched = MonitoredLink()
    slow = slow_call(watched)
    await asyncio.sleep(1.0)
    watched.call().cancel()
    await asyncio.sleep(PONG_WAIT_S + 0.01)
    assert watched.silences == 1
    slow.cancel()
