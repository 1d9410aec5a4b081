"""Glob patterns match as Redis's do, and a page of a scan bounds the work that they cause."""

from itertools import product

import pytest

from kvstore.codec.byteslist import CodecError
from kvstore.codec.scan import (
    MATCHING_STEPS_MAX,
    Page,
    Scan,
    decode_scan,
    encode_scan,
    matching_page,
)
from kvstore.parsing.glob import PATTERN_BYTES_MAX, Glob, KeyPattern
from tests.support.globs import TOKENS, matches

NAMES = [b"".join(each) for n in range(4) for each in product((b"a", b"b", b"*", b"\n"), repeat=n)]
SOME_TOKENS = [b"a", b"b", b"*", b"?", b"\\*", b"[^a]", b"[]"]


def test_each_short_pattern_matches_the_same_names_as_the_oracle():
    patterns = [*product(TOKENS, repeat=2), *product(SOME_TOKENS, repeat=3)]
    for tokens in [*patterns, *product((b"a", b"*", b"?"), repeat=5)]:
        glob = Glob(b"".join(tokens))
        expected = [name for name in NAMES if matches(tokens, name)]
        assert [name for name in NAMES if glob.matches(b"ba" + name, 2)] == expected, tokens
        assert all(name.startswith(glob.literal) for name in expected)
        assert all(glob.allows_prefix(name[:size]) for name in expected for size in range(4))
        if glob.is_prefix:
            assert expected == [name for name in NAMES if name.startswith(glob.literal)]
        if glob.is_name:
            assert expected == [name for name in NAMES if name == glob.literal]


@pytest.mark.parametrize("size", [1, 8, 64, PATTERN_BYTES_MAX - 2])
def test_a_page_ends_before_its_pattern_can_take_long(size):
    keys = [b"a" * 4090 + b"%06d" % number for number in range(128)]
    pattern = KeyPattern(b"*" + b"a" * (size - 1) + b"b*", 0)
    page = matching_page(Page(keys, [b"record"] * 128, more=False), pattern, counts=False)
    examined = keys.index(page.keys[0]) + 1
    assert (page.more, page.records) == (True, [b""])
    assert examined == 1 or examined * 4096 * size <= MATCHING_STEPS_MAX


def test_a_node_refuses_an_empty_or_overlong_pattern():
    def sent(glob):
        return decode_scan(encode_scan(Scan(b"", None, 0, 1, pattern=KeyPattern(glob, 3))))

    assert sent(b"*" * PATTERN_BYTES_MAX).pattern == KeyPattern(b"*" * PATTERN_BYTES_MAX, 3)
    for glob in (b"", b"*" * (PATTERN_BYTES_MAX + 1)):
        with pytest.raises(CodecError):
            sent(glob)
