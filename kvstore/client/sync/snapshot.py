# Written by tools/generate_sync_client.py; do not edit.
"""The blocking form of a snapshot."""

from __future__ import annotations

from collections.abc import Iterable

from kvstore.client.sync.background import collected
from kvstore.client.sync.contexts import ThreadedSnapshot
from kvstore.client.sync.scan import SyncScan
from kvstore.client.values import ByKey, Codec, V
from kvstore.codec.record import Record


class SyncSnapshot(ThreadedSnapshot[V]):
    """All keys as they were at one moment. `Client.snapshot` returns it.

    ```python
    with kv.snapshot() as then:
        total = sum(int(value) for _, value in then.scan(prefix="account/"))
    ```

    Has the methods and exceptions of AsyncSnapshot. Any number of threads may read from it.
    """

    @property
    def revisions(self) -> dict[int, int]:
        """The revision of each partition at the snapshot's moment."""
        return self._source.revisions

    def prefixed(self, prefix: bytes | str) -> SyncSnapshot[V]:
        """Returns a reader of the same moment that prepends `prefix` to every key."""
        return SyncSnapshot(self._source.prefixed(prefix), self._background, self)

    def with_codec[T](self, codec: Codec[T]) -> SyncSnapshot[T]:
        """Returns a reader of the same moment that decodes values with `codec`."""
        return SyncSnapshot(self._source.with_codec(codec), self._background, self)

    def get(self, key: bytes | str, *, timeout_s: float | None = None) -> V | None:
        """Returns the value that `key` had, or None if the key did not exist."""
        return self._background.run(self._source.get(key, timeout_s=timeout_s), timeout_s)

    def exists(self, key: bytes | str, *, timeout_s: float | None = None) -> bool:
        """Returns whether `key` existed."""
        return self._background.run(self._source.exists(key, timeout_s=timeout_s), timeout_s)

    def get_record(self, key: bytes | str, *, timeout_s: float | None = None) -> Record | None:
        """Returns the value of `key` with its version, revisions and expiry, or None."""
        return self._background.run(self._source.get_record(key, timeout_s=timeout_s), timeout_s)

    def get_many(self, keys: Iterable[bytes | str], *, timeout_s: float | None = None) -> ByKey[V]:
        """Returns a dict from those of `keys` that exist to their values, in the given order."""
        return self._background.run(
            self._source.get_many(collected(keys), timeout_s=timeout_s), timeout_s
        )

    def ttl(self, key: bytes | str, *, timeout_s: float | None = None) -> float | None:
        """Returns the TTL in seconds that `key` had left, or None if the key had no TTL.

        Returns 0.0 if the key did not exist.
        """
        return self._background.run(self._source.ttl(key, timeout_s=timeout_s), timeout_s)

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
    ) -> SyncScan[tuple[bytes, V]]:
        """Iterates in byte order over keys and values. Arguments are as for `Client.scan`."""
        self._usage.range("scan", prefix, start, end)
        return SyncScan(
            self._source.scan(
                prefix=prefix,
                start=start,
                end=end,
                match=match,
                limit=limit,
                reverse=reverse,
                cursor=cursor,
                timeout_s=timeout_s,
            ),
            self._background.iterate,
            self,
        )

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
    ) -> SyncScan[bytes]:
        """Iterates over keys without fetching their values, as `Client.scan_keys` does."""
        self._usage.range("scan_keys", prefix, start, end)
        return SyncScan(
            self._source.scan_keys(
                prefix=prefix,
                start=start,
                end=end,
                match=match,
                limit=limit,
                reverse=reverse,
                cursor=cursor,
                separator=separator,
                timeout_s=timeout_s,
            ),
            self._background.iterate,
            self,
        )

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
    ) -> SyncScan[tuple[bytes, Record]]:
        """Iterates over keys and records (value, version and revisions); otherwise like `scan`."""
        self._usage.range("scan_records", prefix, start, end)
        return SyncScan(
            self._source.scan_records(
                prefix=prefix,
                start=start,
                end=end,
                match=match,
                limit=limit,
                reverse=reverse,
                cursor=cursor,
                timeout_s=timeout_s,
            ),
            self._background.iterate,
            self,
        )

    def count(
        self,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
        match: bytes | str | None = None,
        timeout_s: float | None = None,
    ) -> int:
        """Returns the number of keys in a range. Arguments are as for `Client.count`."""
        self._usage.range("count", prefix, start, end)
        return self._background.run(
            self._source.count(
                prefix=prefix, start=start, end=end, match=match, timeout_s=timeout_s
            )
        )
