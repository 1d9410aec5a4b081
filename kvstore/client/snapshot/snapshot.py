"""`AsyncSnapshot`: gets, scans and counts of the whole cluster as it was at one moment."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Generic, Self

from kvstore.client.dispatch.core import ClientCore
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.scan.range_ops import all_or_first_error, count_pages
from kvstore.client.scan.ranges import ScanRange, parse_range, parse_scan_arguments
from kvstore.client.scan.scan import AsyncScan, Convert, key_and_value, only_key, only_matching
from kvstore.client.snapshot.coordinator import take_snapshot
from kvstore.client.snapshot.views import SnapshotViews
from kvstore.client.usage import UsageChecks, missing_call
from kvstore.client.values import ByKey, Codec, V, record_of
from kvstore.client.waits import Waits
from kvstore.cluster.ids import PartitionId
from kvstore.codec.record import Record
from kvstore.codec.scan import Page, Scan
from kvstore.codec.tokens import Cursor
from kvstore.errors import InvalidArgument
from kvstore.operations.arguments import as_bytes


@dataclass(frozen=True, slots=True)
class _SnapshotPageSource:
    """Implements `PageSource` by reading from a snapshot."""

    views: SnapshotViews
    timeout_s: float

    def page(
        self, dispatcher: Dispatcher, partition: PartitionId, query: Scan, deadline_s: float
    ) -> asyncio.Future[Page]:
        page = self.views.page(partition, query, deadline_s, self.timeout_s)
        return dispatcher.loop.create_task(page)


class AsyncSnapshot(Generic[V]):
    """All keys as they were at one moment. `AsyncClient.snapshot` returns it.

    Entering `async with` takes the snapshot, and leaving closes it. A read raises SnapshotExpired
    if a node has lost its part of the snapshot, and Unavailable if that node does not answer. Reads
    never fall back to newer data. `timeout_s` applies to each get, and to each page of a range.

    After a snapshot has paused writes, the same user's next one waits seven times as long as that
    pause, plus 70 ms. Concurrent snapshots share one pause. Any user who may read some key may take
    a snapshot, and only that user can read from it. The client keeps the snapshot open in the
    background, unless the program blocks the event loop.

    The `cursor` of a snapshot's scan holds only a position. The client's `scan` continues from it
    in the live data, and another snapshot's `scan` in that snapshot.
    """

    def __init__(
        self,
        core: ClientCore,
        prefix: bytes,
        value_of: Callable[[bytes | str, bytes], V],
        timeout_s: float | None,
        views: SnapshotViews | None = None,
        usage: UsageChecks | None = None,
    ) -> None:
        self._core = core
        self._prefix = prefix
        self._value_of = value_of
        self._timeout_s = core.checked_timeout_s(timeout_s)
        self._usage = usage or UsageChecks(core.keys_in_use, prefix, is_on=False)
        self._taken = views
        self._is_entered = views is not None

    async def __aenter__(self) -> Self:
        if self._is_entered:
            raise InvalidArgument("a snapshot is entered once; call snapshot() for another")
        self._is_entered = True
        self._taken = await take_snapshot(self._core, self._timeout_s)
        return self

    async def __aexit__(self, *_error: object) -> None:
        if self._taken is not None:
            await self._taken.close()

    if not TYPE_CHECKING:

        def __getattr__(self, name):
            raise missing_call(self, name)

    @property
    def _views(self) -> SnapshotViews:
        if self._taken is None:
            raise InvalidArgument("the snapshot is not taken yet: read inside its `with` block")
        return self._taken

    @property
    def revisions(self) -> dict[int, int]:
        """The revision of each partition at the snapshot's moment."""
        return dict(sorted(self._views.revisions.items()))

    def prefixed(self, prefix: bytes | str) -> AsyncSnapshot[V]:
        """Returns a reader of the same moment that prepends `prefix` to every key."""
        longer = self._prefix + as_bytes("prefix", prefix)
        return AsyncSnapshot(self._core, longer, self._value_of, None, self._views, self._usage)

    def with_codec[T](self, codec: Codec[T]) -> AsyncSnapshot[T]:
        """Returns a reader of the same moment that decodes values with `codec`."""
        if not isinstance(codec, Codec):
            raise InvalidArgument(f"codec must be a Codec, not {type(codec).__name__}")
        return AsyncSnapshot(
            self._core, self._prefix, codec.value_of, None, self._views, self._usage
        )

    # --- keys

    async def get(self, key: bytes | str, *, timeout_s: float | None = None) -> V | None:
        """Returns the value that `key` had, or None if the key did not exist."""
        return (await self.get_many([key], timeout_s=timeout_s)).get(as_bytes("key", key))

    async def exists(self, key: bytes | str, *, timeout_s: float | None = None) -> bool:
        """Returns whether `key` existed."""
        return bool(await self._records([key], timeout_s))

    async def get_record(
        self, key: bytes | str, *, timeout_s: float | None = None
    ) -> Record | None:
        """Returns the value of `key` with its version, revisions and expiry, or None."""
        found = await self._records([key], timeout_s)
        return record_of(key, found[as_bytes("key", key)]) if found else None

    async def get_many(
        self, keys: Iterable[bytes | str], *, timeout_s: float | None = None
    ) -> ByKey[V]:
        """Returns a dict from those of `keys` that exist to their values, in the given order."""
        found = await self._records(keys, timeout_s)
        return ByKey({key: self._value_of(key, record) for key, record in found.items()})

    async def ttl(self, key: bytes | str, *, timeout_s: float | None = None) -> float | None:
        """Returns the TTL in seconds that `key` had left, or None if the key had no TTL.

        Returns 0.0 if the key did not exist.
        """
        record = await self.get_record(key, timeout_s=timeout_s)
        if record is None or not record.expiry_ms:
            return 0.0 if record is None else None
        partition = self._views.dispatcher.partition_of(self._prefix + as_bytes("key", key))
        return max(1, record.expiry_ms - self._views.clocks_ms[partition]) / 1000

    async def _records(self, keys: Any, timeout_s: float | None) -> dict[bytes, bytes]:
        """Returns the stored records of the `keys` that existed, by key without the prefix."""
        if isinstance(keys, bytes | str) or not isinstance(keys, Iterable):
            raise InvalidArgument(
                f"keys must be a list or another iterable, not {type(keys).__name__}"
            )
        views, prefix_bytes = self._views, len(self._prefix)
        found = dict.fromkeys([self._prefix + as_bytes("key", key) for key in keys])
        dispatcher, deadline_s = await self._core.begin(timeout_s)
        by_partition: dict[PartitionId, list[bytes]] = {}
        for key in found:
            dispatcher.cluster.limits.check_key(key)
            by_partition.setdefault(dispatcher.partition_of(key), []).append(key)

        async def read(partition: PartitionId, partition_keys: list[bytes]) -> None:
            found.update(
                zip(
                    partition_keys,
                    await views.records(partition, partition_keys, deadline_s),
                    strict=True,
                )
            )

        await all_or_first_error(read(*each) for each in by_partition.items())
        return {key[prefix_bytes:]: record for key, record in found.items() if record is not None}

    # --- ranges

    def scan(
        self,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
        match: bytes | str | None = None,
        limit: int | None = None,
        reverse: bool = False,
        cursor: str | None = None,
        timeout_s: float | None = None,
    ) -> AsyncScan[tuple[bytes, V]]:
        """Iterates in byte order over keys and values. Arguments are as for `AsyncClient.scan`."""
        self._usage.range("scan", prefix, start, end)
        request = parse_scan_arguments(
            self._prefix, prefix, start, end, limit, reverse, cursor, match
        )
        return self._scan(request, key_and_value(self._prefix, self._value_of), timeout_s)

    def scan_keys(
        self,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
        match: bytes | str | None = None,
        limit: int | None = None,
        reverse: bool = False,
        cursor: str | None = None,
        separator: bytes | str | None = None,
        timeout_s: float | None = None,
    ) -> AsyncScan[bytes]:
        """Iterates over keys without fetching their values, as `AsyncClient.scan_keys` does."""
        self._usage.range("scan_keys", prefix, start, end)
        request = parse_scan_arguments(
            self._prefix,
            prefix,
            start,
            end,
            limit,
            reverse,
            cursor,
            match,
            keys_only=True,
            separator=separator,
        )
        return self._scan(request, only_key, timeout_s)

    def scan_records(
        self,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
        match: bytes | str | None = None,
        limit: int | None = None,
        reverse: bool = False,
        cursor: str | None = None,
        timeout_s: float | None = None,
    ) -> AsyncScan[tuple[bytes, Record]]:
        """Iterates over keys and records (value, version and revisions); otherwise like `scan`."""
        self._usage.range("scan_records", prefix, start, end)
        request = parse_scan_arguments(
            self._prefix, prefix, start, end, limit, reverse, cursor, match
        )
        return self._scan(request, lambda key, record: (key, record_of(key, record)), timeout_s)

    def _scan[T](
        self,
        request: tuple[ScanRange, Cursor],
        convert: Convert[T],
        timeout_s: float | None,
    ) -> AsyncScan[T]:
        key_range, since = request
        if since.view:
            raise InvalidArgument("the cursor is pinned to another scan's moment; use its `cursor`")
        pages = _SnapshotPageSource(self._views, self._core.checked_timeout_s(timeout_s))
        convert = only_matching(key_range.pattern, self._prefix, convert)

        async def start(waits: Waits) -> Dispatcher:
            return (await waits.run(lambda: self._core.begin(timeout_s)))[0]

        return AsyncScan(start, key_range, since, pages, convert, views=None, prefix=self._prefix)

    async def count(
        self,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
        match: bytes | str | None = None,
        timeout_s: float | None = None,
    ) -> int:
        """Returns the number of keys in a range. Arguments are as for `AsyncClient.count`."""
        self._usage.range("count", prefix, start, end)
        key_range = parse_range(self._prefix, prefix, start, end, None, match)
        pages = _SnapshotPageSource(self._views, self._core.checked_timeout_s(timeout_s))
        dispatcher, _ = await self._core.begin(timeout_s)
        return await count_pages(dispatcher, key_range, pages, lambda _counted: None)
