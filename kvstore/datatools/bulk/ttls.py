"""Tells how much is left of the TTLs in a cluster, and of those in a backup."""

from __future__ import annotations

import time
from dataclasses import dataclass
from typing import TYPE_CHECKING

from kvstore.codec.record import Record
from kvstore.codec.routing import partition_for

if TYPE_CHECKING:  # `restore --list` needs no client
    from kvstore import AsyncClient
    from kvstore.client.snapshot.snapshot import AsyncSnapshot
from kvstore.datatools.bulk.rows import Row, Update


@dataclass(slots=True)
class BackupAge:
    """The age of a backup by this machine's clock. A backup from the future has none."""

    time_ms: int | None = None
    """The Unix time from which the backup's TTLs count, or None if they start anew."""
    ended: int = 0
    """The number of keys that a restore has left out because their TTL has ended."""

    @property
    def ms(self) -> int:
        """The age at this moment."""
        return 0 if self.time_ms is None else max(0, time.time_ns() // 1_000_000 - self.time_ms)

    def has_ended(self, ttl_ms: int) -> bool:
        """Returns whether a key that had `ttl_ms` left has expired. 0 stands for no TTL."""
        return ttl_ms > 0 and ttl_ms <= self.ms

    def left_ms(self, ttl_ms: int) -> int:
        """Returns what remains of `ttl_ms`: at least 1, or 0 for a key without a TTL."""
        return ttl_ms and max(1, ttl_ms - self.ms)

    def aged(self, update: Update) -> Update:
        """Returns `update` with what remains of its TTL, or a delete if nothing does."""
        if self.has_ended(update.ttl_ms):
            return Row(update.key, None)
        return Row(update.key, update.value, self.left_ms(update.ttl_ms))


class TtlReader:
    """Converts the expiry times of records to remaining TTLs.

    An expiry time refers to the clock of the key's partition, whose current time the client does
    not know. So the reader asks for the TTL of one expiring key per partition, and derives the
    clock's offset from that.
    """

    def __init__(
        self,
        client: AsyncClient | AsyncSnapshot[bytes],
        partitions: int,
        moment_s: float | None = None,
    ) -> None:
        """`moment_s` is the monotonic time of a snapshot, from which its TTLs count."""
        self._client = client
        self._moment_s = moment_s
        self._partitions = partitions
        self._clock_origin_s: dict[int, float] = {}
        """When each partition's clock was 0."""

    async def value_and_ttl(self, key: bytes, record: Record) -> tuple[bytes, int] | None:
        """Returns the value of `key` and its remaining TTL in ms: at least 1, or 0 for no TTL.

        If the key turns out to have changed since `record` was read, returns its new value and TTL,
        or None if it is gone.
        """
        if not record.expiry_ms:
            return record.value, 0
        partition = partition_for(key, self._partitions)
        while record.expiry_ms and partition not in self._clock_origin_s:
            left_s = await self._client.ttl(key)
            current = await self._client.get_record(key)
            if current is None:
                return None
            if left_s and current.mod_revision == record.mod_revision:
                self._clock_origin_s[partition] = (
                    (self._moment_s or time.monotonic()) + left_s - record.expiry_ms / 1000
                )
            record = current
        if not record.expiry_ms:
            return record.value, 0
        origin_s = self._clock_origin_s[partition]
        return record.value, max(1, record.expiry_ms - int((time.monotonic() - origin_s) * 1000))
