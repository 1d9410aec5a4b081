"""A fence survives as text, so that a holder can hand it to another process."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore import Fence, InvalidArgument
from kvstore.codec.change import INTEGER_MAX, LockFence

NAMES, TOKENS = st.binary(min_size=1), st.integers(1, INTEGER_MAX)


@given(st.builds(Fence, NAMES, TOKENS) | st.builds(LockFence, NAMES, TOKENS, st.booleans()))
def test_a_fence_reads_back_from_its_text_also_as_a_line_of_a_file(fence):
    text = fence.to_text()
    assert text.replace("-", "").isalnum()
    assert Fence.from_text(text) == Fence.from_text(f"{text}\r\n") == fence


def test_the_text_of_each_kind_of_fence_is_stable():
    fences = [Fence(b"job", 7), LockFence(b"job", 7), LockFence(b"job", 7, is_recorded=True)]
    texts = ["plain-7-6a6f62", "exact-7-6a6f62", "recorded-7-6a6f62"]
    assert [each.to_text() for each in fences] == texts


@pytest.mark.parametrize("text", [None, "", "7", "job", "exact-7-", "exact-7-6a6", "later-7-6a"])
def test_other_text_is_refused_with_advice(text):
    with pytest.raises(InvalidArgument, match="KVSTORE_LOCK_FENCE"):
        Fence.from_text(text)
