"""Which `Batch` calls a turn starts, on a host that has only a clock and a read budget."""

import asyncio
from types import SimpleNamespace

import pytest

from kvstore.cluster.turns import TURN_S, CallQueue
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.server.service.batch_limiter import BatchLimiter
from kvstore.server.service.rpc.handlers import pushback
from tests.support.turns import settled

READ, LISTINGS = pb.SECTION_KIND_READ, (pb.SECTION_KIND_SCAN, pb.SECTION_KIND_SCAN_MERGED)
FIRST_LIMIT = int(CallQueue().limit)


class Node:
    def __init__(self) -> None:
        self.now_s = 1000.0
        self.budget = SimpleNamespace(left=1)
        self.started: list[int] = []
        """The kinds of the calls that have started."""
        self.charged: list[int] = []
        host = SimpleNamespace(
            parts=SimpleNamespace(read_budget=self.budget),
            monotonic_s=lambda: self.now_s,
            send_overdue_heartbeats=lambda: None,
        )
        self.limiter = BatchLimiter(host, lambda request: self.charged.append(request.kinds[0]))

    def call(self, kind=READ, *, sections=1, size=0, left_s=30.0, start=None) -> asyncio.Future:
        request, outcome = pb.BatchRequest(kinds=sections * [kind]), asyncio.Future()
        start = start or (lambda: self.started.append(kind))
        if self.limiter.try_start(request, size):
            start()
        else:
            self.limiter.wait(request, left_s, outcome, start)
        return outcome

    def fill_turn(self) -> int:
        """Makes small calls until the turn is full, and returns their number."""
        self.started.clear()
        while not self.limiter.is_full:
            self.call()
        return len(self.started)


@pytest.mark.parametrize(
    ("sections", "size", "weight"), [(1, 0, 2), (3, 0, 4), (1, 1024, 4), (7, 4096, 16)]
)
async def test_a_call_weighs_more_with_each_section_and_with_its_bytes(sections, size, weight):
    node = Node()
    for _ in range(FIRST_LIMIT):
        node.call(sections=sections, size=size)
    assert len(node.started) == FIRST_LIMIT / weight
    await settled()
    assert node.started == node.charged == FIRST_LIMIT * [READ]


@pytest.mark.parametrize("listing", LISTINGS)
async def test_a_listing_waits_for_the_next_turn_only_while_the_read_budget_is_spent(listing):
    node = Node()
    node.call(listing)
    node.budget.left = 0
    node.call(READ)
    node.call(listing)
    node.now_s += 0.001
    node.call(READ)  # does not overtake the listing, although the turn has room
    assert node.started == [listing, READ]
    await asyncio.sleep(0)
    assert node.started == [listing, READ, listing, READ]


@pytest.mark.parametrize("listing", LISTINGS)
@pytest.mark.parametrize("budget", [0, 1])
async def test_other_calls_overtake_waiting_listings_while_the_budget_is_spent(listing, budget):
    node, kinds = Node(), [listing, listing, READ]
    node.fill_turn()
    node.started.clear()
    for kind in kinds:
        node.now_s += 0.001
        node.call(kind)
    node.budget.left = budget
    await asyncio.sleep(0)
    assert node.started == (kinds if budget else [listing, READ])
    await asyncio.sleep(0)
    assert len(node.started) == len(kinds)


@pytest.mark.parametrize(("took_s", "rises"), [(TURN_S / 10, True), (TURN_S * 10, False)])
async def test_the_limit_rises_only_after_a_short_turn(took_s, rises):
    node = Node()
    node.now_s += 60
    node.limiter.tick(0.0)  # the idle minute does not count towards the turn
    first = node.fill_turn()
    node.now_s += took_s
    await settled()
    assert (node.fill_turn() > first) == rises
    await settled()


@pytest.mark.parametrize("lag_s", [0.0, 10 * TURN_S])
async def test_a_late_tick_lowers_the_limit_even_if_its_turn_was_not_full(lag_s):
    node = Node()
    for _ in range(5):
        before = node.fill_turn()
        await settled()
    node.call()
    node.limiter.tick(lag_s)
    assert (node.fill_turn() < before) == bool(lag_s)
    await settled()


async def test_cancelled_calls_take_no_room_in_the_next_turn():
    node = Node()
    cancelled = [node.call(sections=2 * FIRST_LIMIT) for _ in range(4)]
    for each in cancelled:
        each.cancel()
    await asyncio.sleep(0)  # in this turn, one of them is not withdrawn yet
    node.started.clear()
    node.call()
    await asyncio.sleep(0)
    assert node.started == [READ]


@pytest.mark.parametrize("is_found_by_tick", [False, True])
@pytest.mark.parametrize(("left_s", "pause_s"), [(0.3, 0.3), (30.0, 1.0)])
async def test_a_late_call_is_refused_and_told_to_pause(left_s, pause_s, is_found_by_tick):
    node = Node()
    fitted = node.fill_turn()
    late = node.call(left_s=left_s)
    node.now_s += left_s
    if is_found_by_tick:
        node.limiter.tick(0.0)
        assert late.done()
    await settled()
    assert late.exception().metadata == pushback(pause_s)
    assert len(node.started) == fitted


async def test_a_call_that_fails_to_start_gets_the_error_and_holds_up_no_other():
    node = Node()
    fitted = node.fill_turn()
    failing = node.call(start=lambda: 1 / 0)
    node.call()
    await settled()
    assert isinstance(failing.exception(), ZeroDivisionError)
    assert len(node.started) == fitted + 1
