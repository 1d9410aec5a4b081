"""Unit tests of the client's backoff, deadline timer and outbox."""

import asyncio
import math
from itertools import pairwise
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.client.dispatch.deadlines import RESOLUTION_S, DeadlineTimer
from kvstore.client.dispatch.outbox import Outbox
from kvstore.client.dispatch.sections import OPERATION_COST_BYTES, WriteSection
from kvstore.client.transport.retry import BACKOFF_S_FIRST, BACKOFF_S_MAX, backoff_s
from kvstore.codec.byteslist import CodecError
from kvstore.codec.command import decode_command
from kvstore.codec.results import encode_results
from tests.support.waiting import until


class TestBackoff:
    def test_backoff_doubles_up_to_a_cap_with_full_jitter(self) -> None:
        random = Random(1)
        for failures, most in [(1, BACKOFF_S_FIRST), (3, 4 * BACKOFF_S_FIRST), (99, BACKOFF_S_MAX)]:
            delays = [backoff_s(failures, random) for _ in range(1000)]
            assert max(delays) <= most
            assert max(delays) > 0.95 * most
            assert min(delays) < 0.05 * most

    def test_the_same_seed_gives_the_same_delays(self) -> None:
        assert backoff_s(5, Random(7)) == backoff_s(5, Random(7))


class TestDeadlines:
    async def test_the_timer_sweeps_at_the_earliest_deadline_and_again_for_later_ones(self) -> None:
        loop = asyncio.get_running_loop()
        start = loop.time()
        waiting = [start + 0.03, start + 0.06, start + 0.0601]
        sweeps: list[float] = []

        def sweep(now_s: float) -> float:
            sweeps.append(now_s)
            waiting[:] = [deadline for deadline in waiting if deadline > now_s]
            return min(waiting, default=math.inf)

        deadlines = DeadlineTimer(loop, sweep)
        for deadline in reversed(waiting):
            deadlines.schedule(deadline)
        await until(lambda: not waiting)
        assert start + 0.03 <= sweeps[0]
        assert all(b >= a + RESOLUTION_S for a, b in pairwise(sweeps))
        assert deadlines.next_s == math.inf

    async def test_a_closed_timer_does_not_sweep(self) -> None:
        loop = asyncio.get_running_loop()
        deadlines = DeadlineTimer(loop, lambda _: pytest.fail("swept"))
        deadlines.schedule(loop.time() + 0.001)
        deadlines.close()
        await asyncio.sleep(0.005)


operations = st.lists(st.tuples(st.binary(max_size=50), st.booleans()), max_size=30)


class TestOutbox:
    @given(operations, st.integers(1, 2000), st.integers(1, 10))
    def test_dequeue_keeps_order_respects_limits_and_skips_cancelled_operations(
        self, wanted: list[tuple[bytes, bool]], cost_max: int, count_max: int
    ) -> None:
        loop = asyncio.new_event_loop()
        box = Outbox(WriteSection, 1)
        (queue,) = box.queues
        for value, is_gone in wanted:
            add(box, value, is_gone, loop)
        taken: list[bytes] = []
        while (section := queue.dequeue(cost_max, count_max)) is not None:
            assert len(section) <= count_max
            assert section.cost_bytes() <= cost_max or len(section) == 1
            assert list(decode_command(section.body()).arguments) == section.arguments
            taken.extend(section.arguments)
        assert taken == [value for value, is_gone in wanted if not is_gone]
        assert box.cost_bytes == 0
        loop.close()

    @given(operations, operations)
    def test_a_requeued_section_comes_before_newer_operations(
        self, first: list[tuple[bytes, bool]], second: list[tuple[bytes, bool]]
    ) -> None:
        loop = asyncio.new_event_loop()
        box = Outbox(WriteSection, 1)
        (queue,) = box.queues
        for value, is_gone in first:
            add(box, value, is_gone, loop)
        section = queue.dequeue(1 << 20, 1000)
        for value, is_gone in second:
            add(box, value, is_gone, loop)
        if section is not None:
            queue.requeue(section)
        last = queue.dequeue(1 << 20, 1000)
        values = [] if last is None else last.arguments
        assert values == [value for value, is_gone in first + second if not is_gone]
        assert box.cost_bytes == 0
        loop.close()


def add(
    box: Outbox[WriteSection], value: bytes, is_gone: bool, loop: asyncio.AbstractEventLoop
) -> None:
    section = box.queues[0].section
    future: asyncio.Future[int] = loop.create_future()
    if is_gone:
        future.cancel()
    section.keys.append(b"key")
    section.codes.append(1)
    section.arguments.append(value)
    section.deadlines.append(5.0)
    section.futures.append(future)
    box.cost_bytes += 3 + len(value) + OPERATION_COST_BYTES


async def test_a_response_with_the_wrong_number_of_results_completes_no_operation() -> None:
    box = Outbox(WriteSection, 1)
    add(box, b"", False, asyncio.get_running_loop())
    section = box.queues[0].section
    with pytest.raises(CodecError, match="2 results answer 1 operations"):
        section.complete(encode_results([1, 2]))
    assert not section.futures[0].done()
