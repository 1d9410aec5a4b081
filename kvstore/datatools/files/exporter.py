"""Reads the rows of an export from the cluster, and warns if they do not fit together."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import aclosing, suppress

from kvstore.client import AsyncClient
from kvstore.client.snapshot.snapshot import AsyncSnapshot
from kvstore.codec.record import Record
from kvstore.codec.routing import partition_for
from kvstore.console.printing import print_message, shortened
from kvstore.datatools.bulk.rows import is_state_key
from kvstore.errors import ResourceExhausted, SnapshotExpired, Unavailable
from kvstore.redis.core.layout import ValueType, unpack_value
from kvstore.redis.tree.errors import UnreadableCollection
from kvstore.redis.tree.layout import is_sweeper_key
from kvstore.redis.tree.root import decode_root


class Exporter:
    """Reads all keys with a prefix from a snapshot, in the order of their bytes."""

    def __init__(self, prefix: bytes | None, write: Callable[[bytes, bytes, int], None]) -> None:
        """`write` is called with each key, its value, and its TTL in ms (0 for none)."""
        self.done = 0
        """How many rows were written."""
        self._prefix = prefix
        self._write = write
        self._next_key: bytes | None = None
        self._large_collection: bytes | None = None
        """The key of a Redis collection that has pages."""
        self._has_registry = self._has_mirror_state = False

    async def run(self, client: AsyncClient, *, requires_snapshot: bool) -> None:
        """Writes all rows. If the snapshot fails and is not required, warns and scans the rest."""
        partitions = (await client.cluster_map()).settings.partitions
        try:
            async with client.snapshot() as snapshot:
                await self._write_rest(snapshot, partitions)
        except (Unavailable, ResourceExhausted, SnapshotExpired) as problem:
            if requires_snapshot:
                raise
            await self._write_rest(client, partitions)
            print_message(
                "the export shows keys at different moments, so transactions and large Redis"
                f" collections may be torn; --snapshot fails instead. The reason: {problem}"
            )
        self._warn_of_gaps()

    async def _write_rest(
        self, source: AsyncClient | AsyncSnapshot[bytes], partitions: int
    ) -> None:
        ttls = TtlReader(source, partitions)
        records = source.scan_records(prefix=self._prefix, start=self._next_key)
        async with aclosing(records):
            async for key, record in records:
                if is_state_key(key):
                    self._has_mirror_state = True
                elif (found := await ttls.value_and_ttl(key, record)) is not None:
                    self.done += 1
                    self._write(key, *found)
                    self._has_registry |= is_sweeper_key(key)
                    if _has_pages(record.value):
                        self._large_collection = key
                self._next_key = key + b"\0"

    def _warn_of_gaps(self) -> None:
        if self._has_mirror_state:
            print_message(
                "this cluster is a standby, so the export may show half of what the mirror was"
                " applying; the mirror's own keys were left out"
            )
        if self._large_collection and not self._has_registry:
            print_message(
                f"the export lacks the contents of large Redis collections such as"
                f" {shortened(self._large_collection)}; give the prefix of a whole Redis database,"
                " such as redis/0/"
            )


def _has_pages(stored: bytes) -> bool:
    """Returns whether `stored` is the root of a Redis collection whose contents have other keys."""
    kind, payload = unpack_value(stored)
    if kind is not ValueType.STRING:
        with suppress(UnreadableCollection):
            return bool(decode_root(payload).id)
    return False


class TtlReader:
    """Converts the expiry times of records to remaining TTLs, for files that outlive the cluster.

    An expiry time refers to the clock of the key's partition, whose current time the client does
    not know. So the reader asks for the TTL of one expiring key per partition, and derives the
    clock's offset from that.
    """

    def __init__(self, client: AsyncClient | AsyncSnapshot[bytes], partitions: int) -> None:
        self._client = client
        self._partitions = partitions
        self._clock_origin_s: dict[int, float | None] = {}
        """When each partition's clock was 0; None if its nodes do not report TTLs."""

    async def value_and_ttl(self, key: bytes, record: Record) -> tuple[bytes, int] | None:
        """Returns the value of `key` and its remaining TTL in ms: at least 1, or 0 for no TTL.

        If the key turns out to have changed since `record` was read, returns its new value and TTL,
        or None if it is gone.
        """
        if not record.expiry_ms:
            return record.value, 0
        partition = partition_for(key, self._partitions)
        while record.expiry_ms and partition not in self._clock_origin_s:
            try:
                left_s = await self._client.ttl(key)
            except Unavailable as problem:
                # If the whole partition is unavailable, and not only its TTLs, this raises.
                await self._client.get_record(key)
                print_message(f"the file has no TTLs of partition {partition}: {problem}")
                self._clock_origin_s[partition] = None
                break
            current = await self._client.get_record(key)
            if current is None:
                return None
            if left_s and current.mod_revision == record.mod_revision:
                self._clock_origin_s[partition] = (
                    time.monotonic() + left_s - record.expiry_ms / 1000
                )
            record = current
        origin_s = self._clock_origin_s.get(partition)
        if not record.expiry_ms or origin_s is None:
            return record.value, 0
        return record.value, max(1, record.expiry_ms - int((time.monotonic() - origin_s) * 1000))
