"""Rare writes are judged correctly, although the reports of distant peers arrive late."""

import pytest

from kvstore.cluster.fitness.slow_disk import SlowDiskWatch
from kvstore.cluster.fitness.verdict import RECOVERY_PERIODS

TICK_S = 0.05
PERIOD_TICKS = 12
INTERVAL_TICKS = 8 * PERIOD_TICKS


def is_found_slow(own_ticks, peer_ticks, lag_ticks, phase):
    """Both disks write once per interval. What the peer reports is `lag_ticks` old."""
    own, peer = SlowDiskWatch(TICK_S), SlowDiskWatch(TICK_S)
    for now in range(10 * INTERVAL_TICKS):
        for watch, start, ticks in [(own, 0, own_ticks), (peer, lag_ticks, peer_ticks)]:
            writes, age = divmod(now - start, INTERVAL_TICKS)
            watch.tick(writes + (age >= ticks), 0, is_writing=age < ticks)
        if now % PERIOD_TICKS == phase:
            own.review({2: peer.sync_s})
            peer.review({})
    return own.is_slow


@pytest.mark.parametrize("lag_ticks", [0, 4, 8])
@pytest.mark.parametrize("sync_ticks", [4, 8, 18])
def test_a_disk_is_not_slow_beside_an_equal_one_whose_write_has_just_begun(sync_ticks, lag_ticks):
    for phase in range(PERIOD_TICKS):
        assert not is_found_slow(sync_ticks, sync_ticks, lag_ticks, phase)


def test_rare_writes_reveal_a_disk_that_is_slower_than_its_peer():
    assert all(is_found_slow(4, 0, 4, phase) for phase in range(PERIOD_TICKS))


def write_once_per_period(watch, periods, sync_ticks, peers_sync_s):
    for _ in range(periods):
        writes = watch._writes
        for _ in range(sync_ticks):
            watch.tick(writes, 0, is_writing=True)
        watch.tick(writes + 1, 0, is_writing=False)
        watch.review(dict(enumerate(peers_sync_s, 2)))


@pytest.mark.parametrize(("peers_sync_s", "stays_slow"), [(0.15, False), (0.01, True)])
def test_a_slow_disk_is_compared_with_the_last_times_of_idle_peers(peers_sync_s, stays_slow):
    watch = SlowDiskWatch(TICK_S)
    write_once_per_period(watch, 8, 24, [peers_sync_s] * 2)
    assert watch.is_slow
    write_once_per_period(watch, RECOVERY_PERIODS, 3, [None, None])
    assert watch.is_slow == stays_slow
