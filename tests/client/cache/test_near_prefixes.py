"""The set of prefixes that covers the keys which a near cache watches."""

from hypothesis import given
from hypothesis import strategies as st

from kvstore.client.cache.near_prefixes import PREFIXES_MAX, PrefixSet

KEYS = st.binary(min_size=1, max_size=4)


@given(st.lists(KEYS, max_size=200), KEYS)
def test_a_bounded_number_of_prefixes_covers_all_added_keys(
    keys: list[bytes], other: bytes
) -> None:
    prefixes = PrefixSet()
    for key in keys:
        prefixes.add(key)
    assert all(map(prefixes.covers, keys))
    ranges = prefixes.ranges
    assert len(ranges) <= PREFIXES_MAX
    assert ranges == sorted(ranges)
    within = any(start <= other and (end is None or other < end) for start, end in ranges)
    assert prefixes.covers(other) == within


def test_similar_keys_merge_into_one_prefix_and_unrelated_keys_keep_their_own() -> None:
    prefixes = PrefixSet()
    for number in range(1000):
        prefixes.add(b"user/%d/name" % number)
    prefixes.add(b"config")
    starts = [start for start, _ in prefixes.ranges]
    assert b"config" in starts
    assert prefixes.covers(b"user/5000/name")
    assert not prefixes.covers(b"queue/1")


async def test_prefixes_merge_only_within_what_the_user_may_read() -> None:
    async def may_read(prefix: bytes) -> bool:
        asked.append(prefix)
        return prefix.startswith(readable)

    asked: list[bytes] = []
    readable = (b"a", *(b"tenant/%02d/" % number for number in range(40)))
    keys = [prefix + name for prefix in readable for name in (b"x", b"y")]
    empty = PrefixSet()
    prefixes = await empty.with_readable(keys, may_read)
    assert [start for start, _ in prefixes.ranges] == list(readable)
    assert not empty.covers(keys[0])
    asked.clear()
    assert (await prefixes.with_readable([b"tenant/40/x"], may_read)).covers(b"tenant/40/x")
    assert asked == []
