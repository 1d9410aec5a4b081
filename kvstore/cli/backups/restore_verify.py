"""Compares the keys with a TTL for `kvstore restore --verify`, if some may have expired."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Final

from kvstore import AsyncClient
from kvstore.backup.reader import BackupReader
from kvstore.codec.record import record_expiry_ms, record_value
from kvstore.datatools.bulk.contents import count_keys

_CLOCK_SLACK_S: Final = 1.0


async def differs_only_by_expiry(client: AsyncClient, path: Path, started_s: float) -> bool:
    """Returns whether the cluster has the keys with a TTL of the backup `path`, and no others.

    A key may be absent if its TTL can have ended since the monotonic time `started_s`, at which the
    restore began. The caller compares the keys without a TTL.
    """
    expected = 0
    with BackupReader.open(path) as reader:
        for chunk in reader.chunks():
            expiring = {key: record for key, record in chunk if record_expiry_ms(record)}
            found = await client.get_many(list(expiring))
            elapsed_ms = 1000 * (time.monotonic() - started_s + _CLOCK_SLACK_S)
            for key, record in expiring.items():
                has_expired = key not in found and record_expiry_ms(record) <= elapsed_ms
                if not has_expired and found.get(key) != record_value(record):
                    return False
            expected += len(chunk) - len(expiring) + len(found)
    return await count_keys(client, expected=expected) <= expected
