"""Where revisions continue after a restore or a recovery."""

from kvstore.cluster.revisions import revision_floor

NOW_US = 1_800_000_000_000_000


def test_a_later_jump_passes_an_earlier_one_that_it_does_not_know() -> None:
    first = revision_floor(100, NOW_US)
    writes_in_a_second = 500_000
    assert revision_floor(100, NOW_US + 1_000_000) > first + writes_in_a_second


def test_a_clock_that_is_behind_the_revisions_still_leaves_room_for_lost_writes() -> None:
    assert revision_floor(NOW_US, 5) > NOW_US + 1_000_000_000
