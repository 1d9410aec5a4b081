"""The lag of a mirror is an upper bound."""

from kvstore.mirror.lag import SAMPLES_MAX, LagTracker


def test_the_lag_is_the_age_of_the_latest_sample_that_all_partitions_have_reached() -> None:
    lag = LagTracker()
    lag.record_source(1.0, {0: 5, 1: 5})
    lag.record_source(2.0, {0: 9, 1: 6})
    assert lag.seconds(2.5) is None
    lag.record_target({0: 100, 1: 5})
    assert lag.seconds(2.5) == 1.5
    lag.record_target({0: 100, 1: 6})
    assert lag.seconds(2.5) == 0.5


def test_an_idle_source_has_no_lag_and_an_unreachable_one_a_growing_lag() -> None:
    lag = LagTracker()
    lag.record_target({0: 5})
    lag.record_source(7.0, {0: 5})
    assert (lag.seconds(7.0), lag.seconds(67.0)) == (0.0, 60.0)


def test_a_long_outage_keeps_a_bounded_number_of_samples_that_span_it() -> None:
    lag = LagTracker()
    for second in range(10_000):
        lag.record_source(second, {0: second})
    assert len(lag._pending_samples) <= SAMPLES_MAX
    lag.record_target({0: 0})
    assert lag.seconds(10_000) == 10_000
    lag.record_target({0: 9_999})
    assert lag.seconds(10_000) == 1
