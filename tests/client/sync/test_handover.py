"""The event loop of `Client` serves threads, and waits for those that soon call again."""

import asyncio
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue
from unittest.mock import Mock

import pytest

from kvstore.client.sync import handover
from kvstore.client.sync.background import SKIPPED_POLLS_MAX, BackgroundLoop
from kvstore.client.sync.handover import CallHandover

THREAD_WAIT_S = 0.1
"""Longer than usual, so that a busy machine does not make a prompt thread look slow."""


class Loop:
    """An event loop in its own thread, whose calls complete when a test says so."""

    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        self.handover = CallHandover(self.loop)
        self.pending: SimpleQueue[asyncio.Future[int]] = SimpleQueue()
        self._thread = threading.Thread(target=self.loop.run_forever)
        self._thread.start()

    def call(self) -> int:
        """Makes a call as a client's thread does, and returns its result."""
        result: int = self.handover.run(self._begin)
        return result

    def complete(self, futures: list[asyncio.Future[int]]) -> None:
        """Completes all `futures` in one iteration of the event loop."""

        def answer() -> None:
            for number, future in enumerate(futures):
                future.set_result(number)

        self.loop.call_soon_threadsafe(answer)

    def close(self) -> None:
        self.loop.call_soon_threadsafe(self.loop.stop)
        self._thread.join()
        self.loop.close()

    def _begin(self) -> asyncio.Future[int]:
        future: asyncio.Future[int] = self.loop.create_future()
        self.pending.put(future)
        return future


@pytest.fixture
def loop(monkeypatch: pytest.MonkeyPatch) -> Iterator[Loop]:
    monkeypatch.setattr(handover, "THREAD_WAIT_S", THREAD_WAIT_S)
    opened = Loop()
    yield opened
    opened.close()


def test_each_thread_gets_its_own_result(loop: Loop) -> None:
    with ThreadPoolExecutor(20) as threads:
        for _ in range(50):
            answers = [threads.submit(loop.call) for _ in range(20)]
            loop.complete([loop.pending.get(timeout=9) for _ in range(20)])
            assert sorted(each.result(9) for each in answers) == list(range(20))


def test_an_after_callers_callback_runs_after_the_next_call_of_a_prompt_thread(loop: Loop) -> None:
    """This lets the client batch these calls with those that are already queued."""
    behind: SimpleQueue[int] = SimpleQueue()

    def answer(future: asyncio.Future[int]) -> None:
        future.set_result(0)
        loop.loop.call_soon(loop.handover.after_callers, lambda: behind.put(loop.pending.qsize()))

    with ThreadPoolExecutor(1) as thread:
        calling = thread.submit(lambda: [loop.call() for _ in range(200)])
        found = []
        for number in range(200):
            loop.loop.call_soon_threadsafe(answer, loop.pending.get(timeout=9))
            if number < 199:
                found.append(behind.get(timeout=9))
        assert len(calling.result(9)) == 200
    # The first time, the handover does not know yet how soon the thread calls again.
    assert found.count(1) > 190


def test_an_after_callers_callback_does_not_wait_for_a_slow_thread(loop: Loop) -> None:
    events: SimpleQueue[str] = SimpleQueue()

    def come_behind() -> None:
        loop.handover.after_callers(lambda: events.put("called"))
        loop.loop.call_soon(events.put, "turn of the loop")

    with ThreadPoolExecutor(1) as thread:
        for _ in range(3):  # it calls again at once
            asked = thread.submit(loop.call)
            loop.complete([loop.pending.get(timeout=9)])
            asked.result(9)
        firsts = []
        for _ in range(5):
            asked = thread.submit(loop.call)
            loop.complete([loop.pending.get(timeout=9)])
            asked.result(9)
            loop.loop.call_soon_threadsafe(come_behind)
            first, _second = events.get(timeout=9), events.get(timeout=9)
            firsts.append(first)
            time.sleep(2 * THREAD_WAIT_S)
    # Only the first call may be postponed: from then on the thread is known to be slow.
    assert firsts[1:] == ["called"] * 4


@pytest.mark.parametrize(
    ("threads", "together"),
    [(8, True), (3 * handover.THREAD_WAITS_MAX, False)],
    ids=["few", "too many"],
)
def test_calls_are_batched_while_a_limited_number_of_threads_wake_each_other(
    monkeypatch: pytest.MonkeyPatch, threads: int, together: bool
) -> None:
    """Each thread is prompt, but all of them together take longer than THREAD_WAIT_S."""
    now_s = 0.0
    monkeypatch.setattr(handover, "monotonic", lambda: now_s)
    loop, future, next_call = Mock(), Mock(), Mock()
    future.cancelled.return_value, future.exception.return_value = False, None
    between = CallHandover(loop)
    calls = [handover.ThreadCall(lambda: future) for _ in range(threads)]
    for call in calls:
        between._enqueue(call)
    between.start_submitted()
    for answered in future.add_done_callback.call_args_list:
        answered.args[0](future)
    for call in calls[:-2]:
        between.result(call)
        between._enqueue(handover.ThreadCall(next_call))
        now_s += handover.THREAD_WAIT_S / 2
        _delay_s, look = loop.call_later.call_args.args
        look()
    assert next_call.called is not together


def test_the_background_loop_polls_its_sockets_although_it_is_never_idle() -> None:
    """A busy loop polls less often, but it still polls."""
    background = BackgroundLoop()

    async def receive() -> bytes:
        loop = asyncio.get_running_loop()
        here, there = socket.socketpair()

        def work() -> None:
            nonlocal turns
            turns += 1
            working.append(loop.call_soon(work))

        turns = 0
        working = [loop.call_soon(work)]
        with here, there:
            here.setblocking(False)
            asked = loop.create_task(loop.sock_recv(here, 9))
            while turns < 100:
                await asyncio.sleep(0)
            there.send(b"news")
            turns = 0
            received = await asked
            working[-1].cancel()
            assert turns <= 2 * SKIPPED_POLLS_MAX
            return received

    assert background.run(receive()) == b"news"
    background.close(asyncio.sleep(0))
