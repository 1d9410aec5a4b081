"""When a node counts as overloaded, and how many tickets it issues."""

import pytest

from kvstore.cluster.overload import (
    CALM_S,
    OVERLOAD_S,
    TARGET_S,
    DelayEstimate,
    LoadSample,
    Served,
    TicketRate,
)

TICK_S = 0.05


def delay_after(lags_s, *, open_calls, calls_per_s, has_work=False):
    estimate, now_s, delays_s = DelayEstimate(), 0.0, [0.0]
    for lag_s in lags_s:
        now_s += max(TICK_S, lag_s)
        if estimate.needs_sample(lag_s, has_work):
            estimate.record(
                LoadSample(now_s, lag_s, has_work, open_calls, int(calls_per_s * now_s))
            )
            delays_s.append(estimate.delay_s)
    return delays_s


def test_slow_calls_on_an_idle_event_loop_are_no_delay():
    assert max(delay_after([0.001] * 50, open_calls=200, calls_per_s=100)) == 0


def test_slow_calls_on_a_busy_event_loop_are_a_delay():
    assert delay_after([0.1] * 20, open_calls=200, calls_per_s=200)[-1] == pytest.approx(1.1, 0.05)


def test_a_backlog_is_a_delay_although_turns_are_short():
    assert delay_after([0.005] * 20, open_calls=400, calls_per_s=200, has_work=True)[-1] > 1.5


def test_a_single_pause_is_no_delay():
    lags_s = [0.001] * 10 + [3.0] + [0.001] * 10
    assert max(delay_after(lags_s, open_calls=50, calls_per_s=100)) == 0


def test_late_ticks_without_calls_are_no_delay():
    assert max(delay_after([0.3] * 20, open_calls=0, calls_per_s=0)) == 0


def test_two_late_ticks_show_a_burst():
    assert delay_after([0.001, 0.2, 0.3], open_calls=50, calls_per_s=500)[-1] > OVERLOAD_S


def tickets_per_s(own_s, peers_s=0.0, work_s=3.0, keys=0, reads=0):
    """Returns the rate of tickets after ten seconds of these delays, and of endless demand."""
    rate, granted = TicketRate(), 0
    for tick in range(1, 221):
        delay_s = 2 * OVERLOAD_S if tick == 20 else own_s if tick > 20 else 0.1
        served = Served((keys + reads) * tick, 500 * tick, reads * tick)
        rate.tick(tick * TICK_S, delay_s, peers_s, served, has_waiters=tick > 20)
        while rate.is_overloaded and (count := rate.take(5, work_s)):
            granted += count * (tick > 200)
    return granted


def test_the_rate_rises_below_the_target_and_falls_above_it():
    assert (
        tickets_per_s(TARGET_S / 2) > 5 * tickets_per_s(TARGET_S) > 25 * tickets_per_s(2 * TARGET_S)
    )


def test_the_delay_of_an_overloaded_peer_slows_the_tickets_down():
    assert tickets_per_s(TARGET_S / 2, peers_s=2 * TARGET_S) < tickets_per_s(TARGET_S) / 5


def test_work_with_little_time_lowers_the_target():
    assert tickets_per_s(TARGET_S, work_s=0.6) < tickets_per_s(TARGET_S) / 5


def test_some_tickets_are_issued_at_any_delay():
    assert tickets_per_s(1.0, work_s=0.0) >= 1


def test_bulk_writes_leave_room_for_work_that_needs_tickets():
    assert tickets_per_s(1.0, keys=100) > 2 * tickets_per_s(1.0)


def test_transactions_that_read_many_keys_do_not_open_their_own_window():
    assert tickets_per_s(2.0, reads=500) < 10 < tickets_per_s(2.0, keys=500)


def test_an_overload_ends_after_a_calm_second():
    rate = TicketRate()
    rate.tick(1.0, 2 * OVERLOAD_S, 0.0, Served(0, 0), has_waiters=False)
    rate.tick(1.0 + 0.9 * CALM_S, 0.0, 0.0, Served(0, 0), has_waiters=False)
    assert rate.is_overloaded
    rate.tick(1.0 + CALM_S, 0.0, 0.0, Served(0, 0), has_waiters=False)
    assert not rate.is_overloaded
    assert rate.take(1000, 3.0) == 1000


@pytest.mark.parametrize(("delay_s", "goes_on"), [(0.0, False), (TARGET_S, True)])
def test_waiters_keep_an_overload_alive_only_while_the_node_has_a_delay(delay_s, goes_on):
    rate = TicketRate()
    rate.tick(1.0, 2 * OVERLOAD_S, 0.0, Served(0, 0), has_waiters=True)
    rate.tick(1.0 + CALM_S, delay_s, 0.0, Served(0, 0), has_waiters=True)
    assert rate.is_overloaded == goes_on


def test_a_batch_gets_the_unused_tickets_of_the_last_few_delays():
    rate = TicketRate()
    for tick in range(1, 1000):
        rate.tick(tick * TICK_S, 2 * OVERLOAD_S, 0.0, Served(0, 0), has_waiters=False)
    assert 5 < rate.take(1000, 3.0) < 10
    assert rate.take(1000, 3.0) == 0
