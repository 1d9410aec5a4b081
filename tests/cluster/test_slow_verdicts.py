"""How periods add up to a verdict, and which periods speak against a node's CPU."""

import pytest

from kvstore.cluster.fitness.slow_cpu import SlowCpuWatch
from kvstore.cluster.fitness.verdict import RELAPSE_PERIODS, SlowVerdict
from kvstore.cluster.links import CpuFigures

BUSY, IDLE, LATE = CpuFigures(0.002, 0.5), CpuFigures(0.001, 0.02), CpuFigures(0.03, 0.5)


def periods_until_fit(verdict):
    while not verdict.is_slow:
        verdict.record(is_bad=True)
    periods = 0
    while verdict.is_slow:
        verdict.record(is_bad=False)
        periods += 1
    return periods


def test_each_relapse_doubles_the_wait_up_to_a_limit_and_a_good_stretch_resets_it():
    verdict = SlowVerdict(6, 8)
    assert [periods_until_fit(verdict) for _ in range(5)] == [50, 100, 200, 400, 400]
    for _ in range(RELAPSE_PERIODS):
        verdict.record(is_bad=False)
    assert periods_until_fit(verdict) == 50


def test_occasional_bad_periods_convict_nobody():
    verdict = SlowVerdict(6, 8)
    for is_bad in ([True] * 5 + [False] * 3) * 9:
        verdict.record(is_bad=is_bad)
        assert not verdict.is_slow


def run(watch, peers, *, seconds=10, lag_s, share, read_share=0.0, since_s=0.0):
    now_s = since_s
    while now_s < since_s + seconds:
        now_s += max(0.05, lag_s)
        if watch.tick(now_s, lag_s, share * now_s, read_share * now_s):
            watch.review(peers)
    return watch.is_slow


@pytest.mark.parametrize(
    ("peers", "own", "is_slow"),
    [
        pytest.param([BUSY, BUSY], {"lag_s": 0.05, "share": 0.1}, True, id="throttled"),
        pytest.param([BUSY, BUSY], {"lag_s": 0.5, "share": 0.1}, True, id="skips most ticks"),
        pytest.param([BUSY], {"lag_s": 0.05, "share": 0.1}, True, id="one peer is unknown"),
        pytest.param([], {"lag_s": 0.05, "share": 0.1}, False, id="all peers are unknown"),
        pytest.param([LATE, LATE], {"lag_s": 0.05, "share": 0.1}, False, id="busy host"),
        pytest.param([BUSY, LATE], {"lag_s": 0.05, "share": 0.1}, False, id="two of three"),
        pytest.param([IDLE, BUSY], {"lag_s": 0.05, "share": 0.1}, False, id="busier than a peer"),
        pytest.param([BUSY, BUSY], {"lag_s": 0.015, "share": 0.4}, False, id="own long work"),
        pytest.param(
            [BUSY, BUSY], {"lag_s": 0.03, "share": 0.1, "read_share": 0.7}, False, id="cold reads"
        ),
        pytest.param([BUSY, BUSY], {"lag_s": 4.0, "share": 0.0}, False, id="a few long pauses"),
    ],
)
def test_who_is_short_of_cpu(peers, own, is_slow):
    assert run(SlowCpuWatch(0.6), peers, **own) == is_slow


def test_only_punctual_ticks_clear_a_node():
    watch = SlowCpuWatch(0.6)
    assert run(watch, [BUSY, BUSY], lag_s=0.05, share=0.1)
    assert run(watch, [IDLE, IDLE], lag_s=0.05, share=0.1, since_s=10, seconds=60)
    assert run(watch, [], lag_s=0.05, share=0.1, since_s=70, seconds=60)
    assert not run(watch, [IDLE, IDLE], lag_s=0.001, share=0.1, since_s=130, seconds=35)
