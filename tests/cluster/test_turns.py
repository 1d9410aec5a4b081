"""Which calls a node starts in one turn of its event loop."""

import pytest

from kvstore.cluster.turns import TURN_S, CallQueue, WaitingCall


def call(arrived_s=0.0, *, weight=2, left_s=5.0, is_listing=False):
    return WaitingCall(weight, arrived_s, left_s, is_listing, lambda _is_in_time: None)


def queue_of(calls):
    queue = CallQueue()
    for each in calls:
        queue.add(each)
    return queue


def turn(queue, took_s=TURN_S, *, are_reads_behind=False):
    queue.end_turn(took_s)
    return list(iter(lambda: queue.take_next(are_reads_behind), None))


def test_calls_start_at_once_until_their_weight_reaches_the_limit():
    queue = CallQueue()
    assert [queue.try_start(0.6 * queue.limit, False) for _ in range(3)] == [True, True, False]


def test_waiting_calls_start_in_order_of_arrival_and_before_a_new_call():
    calls = [call(number, is_listing=number % 3 == 0) for number in range(30)]
    queue = queue_of(calls)
    assert not queue.try_start(1, False)
    first, second = turn(queue), turn(queue)
    assert 0 < len(first) < len(calls)
    assert first + second == calls


def test_a_call_that_is_heavier_than_the_limit_gets_a_turn_of_its_own():
    heavy, light = call(weight=10_000), call()
    queue = queue_of([heavy, light])
    assert [turn(queue), turn(queue)] == [[heavy], [light]]


@pytest.mark.parametrize("weight_per_s", [500, 20_000])
def test_turns_come_to_last_about_a_tenth_of_a_second(weight_per_s):
    queue = CallQueue()
    for _ in range(40):
        while queue.try_start(1, False):
            pass
        took_s = queue.started / weight_per_s
        assert took_s < 2 * TURN_S
        queue.end_turn(took_s)
    assert took_s == pytest.approx(TURN_S, rel=0.1)


def test_turns_that_are_not_full_raise_no_limit():
    queue = CallQueue()
    limit = queue.limit
    assert queue.try_start(limit / 2, False)
    queue.end_turn(0.0)
    assert queue.limit == limit


def test_calls_do_not_starve_while_other_work_makes_every_turn_long():
    queue = queue_of([call() for _ in range(10_000)])
    for _ in range(20):
        turn(queue, 100 * TURN_S)
    assert len(queue) < 3000


def test_while_reads_are_behind_one_listing_starts_in_a_turn_and_other_calls_overtake_the_rest():
    first, second, put = call(1, is_listing=True), call(2, is_listing=True), call(3)
    queue = queue_of([first, second, put])
    assert turn(queue, are_reads_behind=True) == [first, put]
    assert turn(queue, are_reads_behind=True) == [second]


def test_a_call_leaves_the_queue_when_it_is_withdrawn_or_can_no_longer_finish_in_time():
    short, usual, withdrawn = call(left_s=0.4), call(is_listing=True), call()
    queue = queue_of([short, usual, withdrawn])
    withdrawn.withdraw()
    late = [queue.take_late(now_s) for now_s in (0.3, 0.35, 4.4, 4.5)]
    assert late == [[withdrawn], [short], [], [usual]]
    assert len(queue) == 0
