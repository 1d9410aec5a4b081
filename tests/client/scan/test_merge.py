"""The rows of all partitions come in key order, whatever the sizes of their pages."""

import asyncio
from contextlib import closing
from unittest.mock import patch

from hypothesis import given
from hypothesis import strategies as st

from kvstore.client.scan import merge


class Partition:
    def __init__(self, keys, page_keys):
        self._left, self._page_keys = keys, page_keys
        self.keys, self.records, self.has_more_pages = [], [], True

    async def next_page(self):
        assert not self.keys
        self.keys, self._left = self._left[: self._page_keys], self._left[self._page_keys :]
        self.records = [key * 2 for key in self.keys]
        self.has_more_pages = len(self.keys) == self._page_keys


KEYS = st.sets(st.binary(min_size=1, max_size=2), max_size=20)


@given(st.lists(st.tuples(KEYS, st.integers(1, 25)), max_size=5), st.booleans(), st.integers(1, 40))
def test_rows_are_merged_in_order_and_in_bounded_steps(partitions, reverse, rows_max):
    async def merged():
        parts = [Partition(sorted(keys, reverse=reverse), size) for keys, size in partitions]
        merger, found = merge.RowMerger(parts, reverse), []
        while rows := await merger.next_rows():
            assert len(rows) <= max(rows_max, len(parts))
            found += rows
        return found

    expected = sorted([(key, key * 2) for keys, _ in partitions for key in keys], reverse=reverse)
    with (
        patch.multiple(merge, MERGED_ROWS_MAX=rows_max, DEPTH_MIN=1),
        closing(asyncio.new_event_loop()) as loop,
    ):
        assert loop.run_until_complete(merged()) == expected
