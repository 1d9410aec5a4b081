"""KeyRangeSet: which keys and ranges a set of prefixes covers."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.codec.key_ranges import KeyRangeSet

# Few bytes, so that prefixes touch, overlap and end in 0xff.
BYTES = st.text("ab\xfe\xff", max_size=3).map(lambda text: text.encode("latin-1"))
KEYS = BYTES.filter(bool)


@given(st.lists(BYTES, max_size=4), KEYS)
def test_a_key_is_allowed_if_it_begins_with_one_of_the_prefixes(
    prefixes: list[bytes], key: bytes
) -> None:
    assert KeyRangeSet.of_prefixes(prefixes).has(key) == any(
        key.startswith(each) for each in prefixes
    )


@given(st.lists(BYTES, max_size=4), st.lists(KEYS, max_size=4))
def test_missing_returns_the_indexes_of_the_keys_that_are_not_allowed(
    prefixes: list[bytes], keys: list[bytes]
) -> None:
    spans = KeyRangeSet.of_prefixes(prefixes)
    missing = [place for place, key in enumerate(keys) if not spans.has(key)]
    assert spans.missing(keys) == missing


@given(st.lists(BYTES, max_size=4), BYTES, st.none() | BYTES, KEYS)
def test_every_key_of_an_allowed_range_is_allowed(
    prefixes: list[bytes], start: bytes, end: bytes | None, key: bytes
) -> None:
    spans = KeyRangeSet.of_prefixes(prefixes)
    if spans.has_range(start, end) and start <= key and (end is None or key < end):
        assert spans.has(key)


@given(st.lists(BYTES, max_size=4), KEYS)
def test_the_range_of_an_allowed_key_is_allowed(prefixes: list[bytes], key: bytes) -> None:
    spans = KeyRangeSet.of_prefixes(prefixes)
    assert spans.has_range(key, key + b"\0") == spans.has(key)


@pytest.mark.parametrize(
    ("below", "first", "end"),
    [(b"app.\xff", b"app/", b"app0"), (b"l\xff", b"m", b"n"), (b"x\xfe\xff", b"x\xff", b"y")],
)
def test_each_range_includes_its_start_and_excludes_its_end(
    below: bytes, first: bytes, end: bytes
) -> None:
    spans, last = KeyRangeSet.of_prefixes([b"app/", b"m", b"x\xff"]), first + b"\xff" * 9
    assert [spans.has(key) for key in (below, first, last, end)] == [False, True, True, False]
    assert spans.missing([first, last]) == []
    assert spans.missing([below, last]) == spans.missing([end, first]) == [0]
    assert spans.has_range(first, end)
    assert not spans.has_range(below, end)
    assert not spans.has_range(first, end + b"\0")


def test_adjacent_prefixes_allow_a_range_that_spans_both() -> None:
    spans = KeyRangeSet.of_prefixes([b"b", b"a"])
    assert spans.has_range(b"a", b"c")
    assert not spans.has_range(b"a", b"c\0")
    assert not spans.has_range(b"a", None)


def test_the_empty_prefix_allows_all_keys_and_the_empty_set_allows_none() -> None:
    assert KeyRangeSet.of_prefixes([b"x", b""]).has_all_keys
    assert KeyRangeSet.of_prefixes([b""]).has_range(b"", None)
    assert not KeyRangeSet([]).has_all_keys
    assert not KeyRangeSet([]).has(b"x")
    assert not KeyRangeSet([]).has_range(b"x", b"y")


def test_an_empty_range_is_always_allowed() -> None:
    assert KeyRangeSet([]).has_range(b"", b"\0")
    assert KeyRangeSet([]).has_range(b"x", b"x")
    assert not KeyRangeSet([]).has_range(b"", b"\0\0")
