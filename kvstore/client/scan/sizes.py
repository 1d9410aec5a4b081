"""Adds up the sizes of the keys under a prefix, by child prefix. No value crosses the network.

The next page always comes from the partition that is furthest behind. So a child is complete once
every partition has passed it, and only the largest complete children need to stay in memory.
"""

from bisect import bisect_left
from collections.abc import Mapping
from contextlib import aclosing
from dataclasses import dataclass
from heapq import nlargest, nsmallest
from operator import add
from typing import Final

from kvstore.client.dispatch.core import ClientCore
from kvstore.client.rights import fetch_rights
from kvstore.client.scan.ordered_pages import OrderedPages
from kvstore.client.scan.range_ops import COUNTED_AT_ONCE, COUNTED_KEYS_MAX, CountProgress
from kvstore.client.scan.ranges import ScanRange
from kvstore.client.scan.redis_pages import REDIS_PAGE, REDIS_PAGES
from kvstore.client.scan.redis_sizes import RedisCollections
from kvstore.codec.scan import Page, prefix_end, unpack_sizes

_CHILDREN_MIN: Final = 10_000
"""With fewer children in memory, none is dropped."""
_NOTHING: Final = (0, 0, 0)
_KEYS_AHEAD: Final = 50_000
"""With more children, the pages of all partitions together have about this many keys."""


@dataclass(frozen=True, slots=True)
class PrefixSize:
    """How much the keys with one prefix hold."""

    prefix: bytes
    keys: int
    size: int
    """The bytes of the keys and their values in one replica, before compression."""
    keys_without_ttl: int


@dataclass(frozen=True, slots=True)
class Sizes:
    """What takes the space under a prefix."""

    total: PrefixSize
    children: tuple[PrefixSize, ...]
    """The largest children, largest first. A child's prefix ends with the next separator. The keys
    without a further separator form one child, which has the prefix of `total`. So do the contents
    of a Redis database's large collections, with a prefix that ends with the bytes FF FF.
    Under a prefix within a database, these contents count as part of their keys instead."""
    largest_keys: tuple[tuple[bytes, int], ...]
    """The largest keys with their sizes, largest first. A Redis collection counts as a whole."""
    is_partial: bool = False
    """Whether the figures cover only a part of the prefix, because the user may read no more."""


class _Sums:
    """The figures of the pages so far. A sum has the fields of PrefixSize after the prefix."""

    def __init__(self, key_range: ScanRange, limit: int, pages: Mapping[bytes, int]) -> None:
        """`pages` has the bytes that a key's Redis collection holds outside of `key_range`."""
        self.total = [0, 0, 0]
        self._pages = pages
        self._range, self._limit = key_range, limit
        self._children: dict[bytes, tuple[int, int, int]] = {}
        self._children_max = _CHILDREN_MIN
        self._largest: list[tuple[int, bytes]] = []

    def add(self, page: Page) -> None:
        keys, children, first = page.keys, self._children, 0
        values, has_ttls = unpack_sizes(page.records)
        sizes = list(map(add, map(len, keys), values))
        if self._pages:
            sizes = [size + self._pages.get(key, 0) for key, size in zip(keys, sizes, strict=True)]
        self.total = list(map(add, self.total, (len(keys), sum(sizes), has_ttls.count(0))))
        while first < len(keys):
            child, end = self._child_of(keys[first]), first + 1
            has_run = end < len(keys) and keys[end].startswith(child)
            if has_run and child != self._range.start and not child.endswith(REDIS_PAGES):
                after = prefix_end(child)
                end = len(keys) if after is None else bisect_left(keys, after, end)
                size, untimed = sum(sizes[first:end]), has_ttls.count(0, first, end)
            else:
                size, untimed = sizes[first], 1 - has_ttls[first]
            before = children.get(child, _NOTHING)
            children[child] = before[0] + end - first, before[1] + size, before[2] + untimed
            first = end
        least = self._largest[-1][0] if len(self._largest) == self._limit else 0
        if max(sizes, default=0) > least:
            found = (e for e in zip(sizes, keys, strict=True) if not REDIS_PAGE.search(e[1]))
            self._largest = nlargest(self._limit, [*self._largest, *found])

    def rank(self, sizes: Mapping[bytes, int]) -> None:
        """Corrects the sizes of some keys, for the list of the largest."""
        merged = {key: size for size, key in self._largest} | dict(sizes)
        self._largest = nlargest(self._limit, [(size, key) for key, size in merged.items()])

    def _child_of(self, key: bytes) -> bytes:
        separator, level_at = self._range.separator, self._range.level_at
        at, page = key.find(separator, level_at), REDIS_PAGE.search(key, max(0, level_at - 1))
        if page and not 0 <= at < page.start() + len(REDIS_PAGES) - len(separator):
            return key[: page.start() + len(REDIS_PAGES)]
        return self._range.start if at < 0 else key[: at + len(separator)]

    def drop_small_children(self, passed: bytes) -> None:
        """Frees memory, if all partitions have been read up to the key `passed`."""
        children = self._children
        if len(children) > self._children_max:
            # No child that is complete and smaller than these can be among the largest.
            least = nsmallest(self._limit, [(-sums[1], each) for each, sums in children.items()])[
                -1
            ]
            self._children = children = {
                each: sums
                for each, sums in children.items()
                if each >= passed or passed.startswith(each) or (-sums[1], each) <= least
            }
            self._children_max = len(children) * 5 // 4 + _CHILDREN_MIN

    def page_keys(self, partitions: int) -> int:
        """Returns the length of the next page. Each key that is read ahead may add a child."""
        if len(self._children) < _CHILDREN_MIN:
            return COUNTED_KEYS_MAX
        return min(COUNTED_KEYS_MAX, _KEYS_AHEAD // (partitions + COUNTED_AT_ONCE))

    def _order(self, child: bytes) -> tuple[int, bytes]:
        return -self._children[child][1], child

    def result(self, hidden: int, *, is_partial: bool) -> Sizes:
        largest = sorted(self._children, key=self._order)[: self._limit]
        return Sizes(
            PrefixSize(self._range.start[hidden:], *self.total),
            tuple(PrefixSize(each[hidden:], *self._children[each]) for each in largest),
            tuple((key[hidden:], size) for size, key in self._largest),
            is_partial,
        )


async def measure(
    core: ClientCore,
    key_range: ScanRange,
    hidden: int,
    limit: int,
    progress: CountProgress,
    timeout_s: float | None,
) -> Sizes:
    """Implements `sizes`. The results omit the first `hidden` bytes of each key."""
    dispatcher, _ = await core.begin(timeout_s)
    whole, reads = (key_range.start, key_range.end), (await fetch_rights(core, timeout_s)).reads
    # If no part is readable, the nodes refuse the whole range.
    readable = reads.within(whole) or [whole]
    reader = OrderedPages(dispatcher, core.checked_timeout_s(timeout_s))
    collections = RedisCollections(reader, reads)
    sums = _Sums(key_range, limit, await collections.pages_outside(key_range.start))
    async with aclosing(reader.read(readable, sums.page_keys)) as pages:
        async for page, passed in pages:
            sums.drop_small_children(passed)
            collections.add(page)
            sums.add(page)
            progress(sums.total[0])
    sums.rank(await collections.largest(limit))
    return sums.result(hidden, is_partial=readable != [whole] or collections.is_partial)
