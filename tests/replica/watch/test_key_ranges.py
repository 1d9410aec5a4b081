"""The prefix index finds every watcher of a key: a range's prefix is common to all its keys."""

from hypothesis import given
from hypothesis import strategies as st

from kvstore.codec.key_ranges import KeyRange
from kvstore.server.replica.watch.key_ranges import PrefixIndex, WatchedRanges, range_prefix

keys = st.text("ab\x7f\xff", max_size=4).map(lambda text: text.encode("latin-1"))


@st.composite
def ranges(draw: st.DrawFn) -> list[KeyRange]:
    ends = sorted(draw(st.sets(keys, max_size=6)))
    pairs = list(zip(ends[::2], ends[1::2], strict=False))
    last = [(ends[-1], None)] if len(ends) % 2 else []
    return [*pairs, *last]


@given(ranges(), keys)
def test_a_key_is_in_the_ranges_that_begin_before_it_and_end_after_it(
    pairs: list[KeyRange], key: bytes
) -> None:
    among = any(start <= key and (end is None or key < end) for start, end in pairs)
    assert WatchedRanges(pairs).has(key) is (among or not pairs)


@given(st.lists(ranges().map(WatchedRanges), max_size=6), keys)
def test_the_prefix_index_finds_all_watchers_of_a_key(
    callers: list[WatchedRanges], key: bytes
) -> None:
    index: PrefixIndex[int] = PrefixIndex()
    for subscriber, wanted in enumerate(callers):
        index.add(subscriber, wanted.prefixes)
    found = set(index.candidates(key))
    assert found >= {subscriber for subscriber, wanted in enumerate(callers) if wanted.has(key)}
    for subscriber, wanted in enumerate(callers):
        index.remove(subscriber, wanted.prefixes)
    assert index.candidates(key) == []


def test_prefixes_keep_the_order_of_their_ranges_so_that_a_seed_replays() -> None:
    starts = [b"%02d" % number for number in range(20)]
    assert list(WatchedRanges([(each, each + b"\0") for each in starts]).prefixes) == starts


def test_range_prefix_is_the_common_prefix_of_a_range_up_to_64_bytes() -> None:
    assert range_prefix(b"user/12/", b"user/120") == b"user/12/"
    assert range_prefix(b"user/12", b"user/12\0") == b"user/12"
    assert range_prefix(b"a\xff", b"b") == b"a"
    assert range_prefix(b"abc", b"abx") == b"ab"
    assert range_prefix(b"", None) == range_prefix(b"a", b"c") == b""
    assert range_prefix(b"k" * 100, b"k" * 100 + b"\0") == b"k" * 64
