"""Rare writes are judged correctly, although the reports of distant peers arrive late."""

import pytest

from kvstore.cluster.fitness.slow_disk import SlowDiskWatch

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
            own.review([] if peer.sync_s is None else [peer.sync_s])
            peer.review([])
    return own.is_slow


@pytest.mark.parametrize("lag_ticks", [0, 4, 8])
@pytest.mark.parametrize("sync_ticks", [4, 8, 18])
def test_a_disk_is_not_slow_beside_an_equal_one_whose_write_has_just_begun(sync_ticks, lag_ticks):
    for phase in range(PERIOD_TICKS):
        assert not is_found_slow(sync_ticks, sync_ticks, lag_ticks, phase)


def test_rare_writes_reveal_a_disk_that_is_slower_than_its_peer():
    assert all(is_found_slow(4, 0, 4, phase) for phase in range(PERIOD_TICKS))
