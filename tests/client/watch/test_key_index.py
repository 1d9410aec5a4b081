"""Merging key ranges into a few, and looking up the subscribers of a key."""

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.client.watch.key_index import SubscriberIndex, covering_ranges
from kvstore.codec.key_ranges import KeyRange, are_within

keys = st.binary(min_size=1, max_size=3)


def _range(pair: tuple[bytes, bytes | None]) -> KeyRange:
    start, end = pair
    return (start, None) if end is None else (min(start, end), max(start, end) + b"\0")


ranges = st.tuples(keys, keys | st.none()).map(_range)


def _holds(found: KeyRange, key: bytes) -> bool:
    return found[0] <= key and (found[1] is None or key < found[1])


def _any_holds(some: list[KeyRange], key: bytes) -> bool:
    return any(_holds(each, key) for each in some)


@given(st.lists(ranges, max_size=12), st.integers(1, 12), keys)
def test_covering_ranges_are_bounded_in_number_and_cover_all_inputs(
    some: list[KeyRange], at_most: int, key: bytes
) -> None:
    found = covering_ranges(some, at_most)
    assert len(found) <= at_most
    assert are_within(some, found)
    assert all(before[1] is not None and before[1] < after[0] for before, after in pairwise(found))
    if len(covering_ranges(some, 99)) <= at_most:
        assert any(_holds(each, key) for each in found) == any(_holds(each, key) for each in some)


def test_covering_ranges_merges_the_neighbors_with_the_longest_common_prefix() -> None:
    users = [(b"user/%d/" % number, b"user/%d0" % number) for number in range(10, 20)]
    assert covering_ranges([(b"a/", b"a0"), *users, (b"z/", b"z0")], at_most=3) == (
        (b"a/", b"a0"),
        (b"user/10/", b"user/190"),
        (b"z/", b"z0"),
    )


@pytest.mark.parametrize(
    ("wanted", "is_held"),
    [
        ((b"b", b"c"), True),
        ((b"b", b"d"), True),
        ((b"b", b"e"), False),
        ((b"a", b"c"), False),
        ((b"x", None), True),
        ((b"b", None), False),
        ((b"f", b"g"), False),
    ],
)
def test_are_within_tells_whether_ranges_cover_another_range(
    wanted: KeyRange, is_held: bool
) -> None:
    assert are_within([wanted], [(b"b", b"d"), (b"m", None)]) is is_held


@given(st.lists(st.lists(ranges, max_size=3), max_size=8), keys)
def test_the_index_finds_the_subscribers_of_a_key(
    interests: list[list[KeyRange]], key: bytes
) -> None:
    index: SubscriberIndex[int] = SubscriberIndex()
    for who, some in enumerate(interests):
        index.add(who, covering_ranges(some, 99))
    for gone in range(len(interests) + 1):
        wanted = [who for who in range(gone, len(interests)) if _any_holds(interests[who], key)]
        assert list(index.subscribers_of(key)) == wanted
        if gone < len(interests):
            index.remove(gone, covering_ranges(interests[gone], 99))
    assert index._bounds == [b""]
