"""An outdated long poll is restarted, but not so often that no poll ever gets a response."""

from kvstore.client.watch.poll import GRACE_S_MAX, LongPoll


def test_an_outdated_poll_restarts_at_once_and_then_with_a_growing_grace_period() -> None:
    poll = LongPoll()
    graces: list[float] = []
    for number in range(30):
        poll.partitions, poll.ranges = [0], ((b"%03d" % number, None),)
        poll.record_send([0], now_s=0.0)
        assert not poll.is_outdated()
        poll.ranges = ((b"", None),)
        assert poll.is_outdated()
        graces.append(poll.grace_s(now_s=0.0))
        poll.drop()
    assert graces[0] == 0
    assert graces == sorted(graces)
    assert graces[-1] == GRACE_S_MAX


def test_the_grace_period_ends_with_time_and_is_reset_by_a_response() -> None:
    poll = LongPoll()
    for _ in range(3):
        poll.record_send([0], now_s=5.0)
        poll.drop()
    poll.record_send([0], now_s=5.0)
    assert poll.grace_s(now_s=5.0) > 0
    assert poll.grace_s(now_s=6.0) == 0
    poll.record_finish()
    poll.record_send([0], now_s=7.0)
    assert poll.grace_s(now_s=7.0) == 0


def test_an_added_partition_makes_a_poll_outdated() -> None:
    poll = LongPoll()
    poll.partitions, poll.ranges = [1], ((b"a", b"b"),)
    poll.record_send([1], now_s=0.0)
    poll.partitions = [1, 2]
    assert poll.is_outdated()
