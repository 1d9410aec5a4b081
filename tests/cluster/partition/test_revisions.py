"""Where revisions continue after a restore or a recovery."""

from kvstore.cluster.revisions import revision_floor

NOW_US = 1_800_000_000_000_000


def test_a_later_revision_floor_exceeds_the_writes_after_an_unknown_earlier_one() -> None:
    first = revision_floor(100, NOW_US)
    writes_in_a_second = 500_000
    assert revision_floor(100, NOW_US + 1_000_000) > first + writes_in_a_second


def test_the_revision_floor_leaves_a_gap_for_lost_writes_even_if_the_clock_is_behind() -> None:
    assert revision_floor(NOW_US, 5) > NOW_US + 1_000_000_000
