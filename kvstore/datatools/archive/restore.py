"""The steps that restore a whole backup into an empty cluster, resume that, and verify it.

Each long step reports to `advance` its position in the file, and the number of records so far.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import aclosing
from pathlib import Path
from typing import Final

from kvstore import AsyncClient
from kvstore.backup.contents import ContentsChecksum
from kvstore.backup.file_format import BackupFooter, BackupHeader
from kvstore.backup.reader import BackupReader, Chunk
from kvstore.cluster.errors import RAISE_LIMIT
from kvstore.cluster.partition.map import ClusterSettings
from kvstore.codec.record import record_expiry_ms, record_value
from kvstore.codec.text import counted
from kvstore.console.printing import (
    shortened,
)
from kvstore.datatools.archive.table import backup_table
from kvstore.datatools.bulk.contents import count_keys, first_key
from kvstore.datatools.bulk.pairs import Effect
from kvstore.datatools.bulk.rows import Row, is_gateway_state
from kvstore.datatools.bulk.ttls import BackupAge
from kvstore.datatools.bulk.writer import sweeper_keys_last
from kvstore.errors import InvalidArgument

Advance = Callable[[int, int], None]

_CLOCK_SLACK_S: Final = 1.0


class OtherContents(InvalidArgument):
    """The cluster has a key or a value that is not in the backup."""


def check_backup(
    path: Path, advance: Advance, settings: ClusterSettings | None = None, prefix: bytes = b""
) -> tuple[BackupReader, ContentsChecksum]:
    """Validates a backup file by reading all of it.

    Returns the closed reader, which has the header and footer, and the count and hash of the
    records. Raises what BackupReader raises, and InvalidArgument if a key with `prefix`, or its
    value, is too large for a cluster with `settings`.
    """
    contents = ContentsChecksum()
    with BackupReader.open(path) as reader:
        for chunk in reader.chunks():
            for row in _rows(chunk):
                if settings is not None and row.key.startswith(prefix):
                    _check_limits(row, settings)
                contents.add(row.key, row.value, expires=row.ttl_ms > 0)
            advance(reader.position_bytes, contents.records)
    return reader, contents


def _check_limits(row: Row[bytes], settings: ClusterSettings) -> None:
    if len(row.key) > settings.key_bytes_max:
        raise InvalidArgument(
            f"key {shortened(row.key)} has {len(row.key)} bytes; the cluster's limit is"
            f" {settings.key_bytes_max}"
        )
    if len(row.value) > settings.value_bytes_max:
        raise InvalidArgument(
            f"the value of key {shortened(row.key)} has {len(row.value)} bytes; the cluster's limit"
            f" is {settings.value_bytes_max}; {RAISE_LIMIT}"
        )


def _rows(chunk: Chunk) -> list[Row[bytes]]:
    return [
        Row(key, record_value(record), record_expiry_ms(record))
        for key, record in chunk
        if not is_gateway_state(key)
    ]


def backup_rows(
    reader: BackupReader,
    present: frozenset[bytes] = frozenset(),
    footer: BackupFooter | None = None,
    age: BackupAge | None = None,
) -> Iterator[Row[bytes]]:
    """Yields the rows in the order for a restore, without the chunks whose first key is in
    `present`. With the file's `footer`, partitions take turns. `age` shortens the TTLs."""
    chunks = reader.chunks() if footer is None else reader.interleaved_chunks(footer)
    wanted = (chunk for chunk in chunks if chunk and chunk[0][0] not in present)
    rows = (row for chunk in wanted for row in _rows(chunk))
    return sweeper_keys_last(rows if age is None else _unexpired(rows, age))


def _unexpired(rows: Iterator[Row[bytes]], age: BackupAge) -> Iterator[Row[bytes]]:
    for row in rows:
        if not row.ttl_ms:
            yield row
        elif age.has_ended(row.ttl_ms):
            age.ended += 1
        else:
            yield Row(row.key, row.value, age.left_ms(row.ttl_ms))


async def require_empty_cluster(client: AsyncClient) -> None:
    """Raises InvalidArgument if the cluster has a key. This asks every partition."""
    if key := await first_key(client):
        raise InvalidArgument(
            f"the cluster is not empty: it has key {shortened(key)}; restore into an empty one, or"
            " give --resume if this is what an earlier restore of the same file left. To take"
            " back a mistake, use kvstore undo, or --replace with a state from before the mistake"
        )


async def is_origin_in_use(client: AsyncClient, header: BackupHeader) -> bool:
    """Returns whether the backup was taken from this cluster, and the cluster has keys.

    If so, programs may hold locks in the cluster, and their fencing tokens must stay valid.
    The keys may instead come from an interrupted restore, but such a restore has already
    raised the revisions.
    """
    is_origin = (await client.cluster_map()).cluster_id == header.cluster_id
    return is_origin and bool(await first_key(client))


async def chunks_present(
    client: AsyncClient, path: Path, advance: Advance, age: BackupAge | None = None
) -> frozenset[bytes]:
    """Returns the first key of each chunk that the cluster already has. Raises OtherContents if
    the cluster has a key or a value that is not in the file."""
    complete: list[bytes] = []
    found = seen = 0
    with BackupReader.open(path) as reader:
        for chunk in reader.chunks():
            rows = _rows(chunk)
            present = await client.get_many([row.key for row in rows])
            for row in rows:
                if present.get(row.key, row.value) != row.value:
                    raise OtherContents(
                        f"key {shortened(row.key)} has another value in the cluster than in {path}"
                    )
            absent = [row for row in rows if row.key not in present]
            if age is not None and all(age.has_ended(row.ttl_ms) for row in absent):
                age.ended += len(absent)
                absent = []
            if not absent:
                complete.extend(key for key, _record in chunk[:1])
            found += len(present)
            seen += len(rows)
            advance(reader.position_bytes, seen)
    cluster_keys = await count_keys(client, expected=found)
    if cluster_keys > found:  # fewer keys are fine: some may have expired meanwhile
        raise OtherContents(
            f"the cluster has {counted(cluster_keys, 'keys')}, and {found} of them are in"
            f" {path}: it holds more than an earlier restore of this file has left"
        )
    return frozenset(complete)


async def summarize_cluster(client: AsyncClient, advance: Advance) -> ContentsChecksum:
    """Scans the whole cluster, and returns the count and hash of its records, for --verify."""
    contents = ContentsChecksum()
    async for key, record in client.scan_records():
        if not is_gateway_state(key):
            contents.add(key, record.value, expires=record.expiry_ms > 0)
        advance(0, contents.records)
    return contents


async def differs_only_by_expiry(client: AsyncClient, path: Path, started_s: float) -> bool:
    """Returns whether the cluster has the keys with a TTL of the backup `path`, and no others.

    A key may be absent if its TTL can have ended since the monotonic time `started_s`, at which the
    restore began. The caller compares the keys without a TTL by their checksum, so that they need
    no room in a temporary file.
    """
    with backup_table() as table, BackupReader.open(path) as reader:
        for chunk in reader.chunks():
            table.add(row for row in chunk if record_expiry_ms(row[1]))
        async with aclosing(table.pairs(client, b"")) as pairs:
            async for pair in pairs:
                record = pair.saved or pair.current
                if not (record and record.expiry_ms) or is_gateway_state(pair.key):
                    continue
                elapsed_ms = 1000 * (time.monotonic() - started_s + _CLOCK_SLACK_S)
                has_expired = pair.current is None and record.expiry_ms <= elapsed_ms
                if pair.effect is not Effect.KEEP and not has_expired:
                    return False
    return True
