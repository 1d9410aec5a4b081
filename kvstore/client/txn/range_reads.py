"""The ranges that a transaction reads, and the checks by which its commit validates them.

A check is the count of a page's keys and their highest revision: a write raises the revision, and a
delete lowers the count. One summary for several pages would be wrong, because a later page can hide
a change to an earlier one. With checks, nodes need no state for open transactions.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import starmap
from typing import Final

from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.read_sections import ProvisionalScans
from kvstore.client.outcomes import gather_outcomes
from kvstore.client.scan.ranges import ScanRange
from kvstore.client.txn.commit.parts import TxnPart, anchor_of, check_limit
from kvstore.client.txn.pacing import TxnDeadline
from kvstore.client.values import record_of
from kvstore.cluster.ids import PartitionId
from kvstore.codec.record import HEADER_BYTES, Record
from kvstore.codec.scan import Page, Scan, encode_scan
from kvstore.codec.steps import LARGE_BYTES_MAX, LARGE_KEYS_MAX
from kvstore.codec.transaction import (
    KEYS_END,
    RANGE_BYTES_MAX,
    RANGE_KEYS_MAX,
    RangeCheck,
)

PAGE_KEYS_MAX: Final = 4096
PAGE_BYTES_MAX: Final = 4 << 20
PAGES_MAX: Final = 4096
"""The limit on a transaction's pages in one partition."""

IsListed = Callable[[bytes, Record], bool]
"""Whether a scan is sure to return a stored key, which a buffered write may have deleted."""


@dataclass(frozen=True, slots=True)
class RangePage:
    """All records that one partition had in start ≤ key < end at one moment."""

    partition: PartitionId
    start: bytes
    end: bytes
    records: Mapping[bytes, Record]

    def within(self, start: bytes, end: bytes) -> RangePage:
        """Returns the part of the page in start ≤ key < end."""
        records = {key: each for key, each in self.records.items() if start <= key < end}
        return RangePage(self.partition, max(start, self.start), min(end, self.end), records)

    @property
    def check(self) -> RangeCheck:
        """The condition that the page's range is unchanged."""
        revision = max((each.mod_revision for each in self.records.values()), default=0)
        return RangeCheck(self.start, self.end, len(self.records), revision)

    @property
    def size(self) -> int:
        """The bytes of the keys and stored records."""
        return sum(len(key) + HEADER_BYTES + len(each.value) for key, each in self.records.items())


class _RangeTotals:
    """Counts the pages that a transaction reads, and enforces the limits on them."""

    def __init__(self) -> None:
        self.keys = 0
        self.size = 0
        self._by_partition: dict[PartitionId, tuple[int, int, int]] = {}

    def add(self, partition: PartitionId, keys: int, size: int) -> None:
        """Counts a page with `keys` keys and `size` bytes. Raises InvalidArgument."""
        pages, its_keys, its_size = self._by_partition.get(partition, (0, 0, 0))
        pages, its_keys, its_size = pages + 1, its_keys + keys, its_size + size
        self._by_partition[partition] = pages, its_keys, its_size
        self.keys, self.size = self.keys + keys, self.size + size
        check_limit(pages, PAGES_MAX, "pages of ranges in one partition")
        if its_keys > RANGE_KEYS_MAX or its_size > RANGE_BYTES_MAX:  # too much for one log entry
            check_limit(self.keys, LARGE_KEYS_MAX, "keys in the ranges that it reads")
            check_limit(self.size, LARGE_BYTES_MAX, "bytes in the ranges that it reads")

    def copy(self) -> _RangeTotals:
        """Returns totals that later pages do not affect."""
        other = _RangeTotals()
        other.keys, other.size = self.keys, self.size
        other._by_partition = self._by_partition.copy()
        return other


class RangeReads:
    """The range checks of one transaction, by partition."""

    def __init__(self) -> None:
        self._checks: dict[PartitionId, dict[RangeCheck, int]] = {}
        """The range checks, each with the size of the records that it covers."""
        self.totals = _RangeTotals()
        self.keys: dict[bytes, None] = {}
        """The keys that were found in the ranges."""

    def __bool__(self) -> bool:
        return bool(self._checks)

    def covers(self, key: bytes) -> bool:
        """Returns whether `key` lies in a range that was read."""
        return any(each.start <= key < each.end for of in self._checks.values() for each in of)

    def add(self, pages: Sequence[RangePage]) -> None:
        """Adds the range checks of `pages`, or raises InvalidArgument if they exceed a limit."""
        added = {(each.partition, each.check): each.size for each in pages if each.start < each.end}
        totals = self.totals.copy()
        for (partition, check), size in added.items():
            if check not in self._checks.get(partition, ()):
                totals.add(partition, check.count, size)
        self.totals = totals
        self.keys.update(dict.fromkeys([key for each in pages for key in each.records]))
        for (partition, check), size in added.items():
            self._checks.setdefault(partition, {})[check] = size

    def add_to(self, parts: dict[PartitionId, TxnPart], partitions: int) -> None:
        """Adds the range checks to `parts` as conditions. `partitions` is the partition count."""
        for partition, checks in self._checks.items():
            part = parts.setdefault(partition, TxnPart(anchor=anchor_of(partition, partitions)))
            part.ranges, part.range_sizes = list(checks), list(checks.values())


def bounds_of(key_range: ScanRange) -> tuple[bytes, bytes]:
    """Returns the start and end of `key_range`. An unbounded end becomes KEYS_END."""
    return key_range.start, KEYS_END if key_range.end is None else min(key_range.end, KEYS_END)


def records_in(pages: Sequence[RangePage]) -> Iterator[tuple[bytes, Record]]:
    """Yields the keys and records of all `pages`."""
    for page in pages:
        yield from page.records.items()


async def read_pages(
    dispatcher: Dispatcher, key_range: ScanRange, is_listed: IsListed, deadline: TxnDeadline
) -> list[RangePage]:
    """Reads `key_range` in all its partitions. The commit must validate the returned pages.

    If the range has a limit, each partition is read until it has supplied that many keys for
    which `is_listed` holds.
    """
    totals = _RangeTotals()
    reads = [
        _read_partition(dispatcher, PartitionId(number), key_range, is_listed, deadline, totals)
        for number in key_range.partitions(dispatcher.partitions)
    ]
    pages: list[RangePage] = []
    for found in await gather_outcomes(reads):
        if isinstance(found, BaseException):
            raise found
        pages += found
    return pages


async def _read_partition(
    dispatcher: Dispatcher,
    partition: PartitionId,
    rest: ScanRange,
    is_listed: IsListed,
    deadline: TxnDeadline,
    totals: _RangeTotals,
) -> list[RangePage]:
    pages: list[RangePage] = []
    listed = 0
    while True:
        limit = PAGE_KEYS_MAX if pages or rest.limit is None else min(rest.limit, PAGE_KEYS_MAX)
        scan = Scan(rest.start, rest.end, limit, PAGE_BYTES_MAX, reverse=rest.reverse)
        dispatcher.check_open()
        page: Page = await dispatcher.query(
            ProvisionalScans,
            partition,
            encode_scan(scan),
            deadline.of_request(dispatcher.loop),
            None,
        )
        rows = zip(page.keys, page.records, strict=True)
        covered = range_up_to(rest, page.keys[-1]) if page.more else rest
        pages.append(
            RangePage(partition, *bounds_of(covered), {k: record_of(k, each) for k, each in rows})
        )
        listed += sum(starmap(is_listed, pages[-1].records.items()))
        totals.add(partition, len(page.keys), pages[-1].size)
        deadline.allow_for(totals.keys, totals.size)
        if not page.more or (rest.limit is not None and listed >= rest.limit):
            return pages
        rest = rest.rest_after(page.keys[-1])


def range_up_to(key_range: ScanRange, last: bytes) -> ScanRange:
    """Returns the part of `key_range` that a scan has covered once it reaches the key `last`."""
    return (
        replace(key_range, start=last)
        if key_range.reverse
        else replace(key_range, end=last + b"\0")
    )
