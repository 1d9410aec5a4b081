"""The record of the keys that imports have written, which alone permits deleting them later.

Each record lies under `PREFIX imports/DATABASE/` and a random name. It is a MessagePack array of
the format's version, the server's address and run id, and pairs of a key's name and the checksum
of its stored value. A collection's root has the checksums of its pages, so it stands for them.
"""

from __future__ import annotations

import secrets
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import aclosing
from typing import Final, NamedTuple

import msgpack
from xxhash import xxh3_64_intdigest

from kvstore.cli.from_redis.source import RedisSource
from kvstore.cli.from_redis.target import GatewayTarget

_VERSION: Final = 1
_RECORD_BYTES_MAX: Final = 64 << 10
_HEADER_BYTES_MAX: Final = 512
_PAIR_OVERHEAD_BYTES: Final = 16

Written = tuple[bytes, int]
"""The name of a key, and the checksum of the value that an import gave it."""


class JournalRecord(NamedTuple):
    """Some keys that an import has written, or was about to write."""

    key: bytes
    address: str
    run_id: str
    written: Sequence[Written]


def checksum(stored: bytes) -> int:
    """Returns the checksum by which the journal recognizes a stored value."""
    return xxh3_64_intdigest(stored)


class Journal:
    """The journal of one database."""

    def __init__(self, source: RedisSource, target: GatewayTarget, database: int) -> None:
        self._source = source
        self._client = target.client
        self._prefix = b"%bimports/%d/" % (target.layout.prefix, database)
        self._bytes_max = min(_RECORD_BYTES_MAX, target.store.value_bytes_max) - _HEADER_BYTES_MAX

    async def add(self, values: Iterable[tuple[bytes, bytes]]) -> None:
        """Records names with their stored values. Call it first, so that no write is missing."""
        parts: list[list[Written]] = []
        bytes_left = 0
        for name, stored in values:
            size = len(name) + _PAIR_OVERHEAD_BYTES
            if size > bytes_left:
                parts.append([])
                bytes_left = self._bytes_max
            parts[-1].append((name, checksum(stored)))
            bytes_left -= size
        for written in parts:
            key = self._prefix + secrets.token_hex(12).encode()
            await self.put(
                JournalRecord(key, str(self._source.address), self._source.run_id, written)
            )

    async def put(self, record: JournalRecord) -> None:
        """Stores `record`, or deletes it if it names no key."""
        if record.written:
            await self._client.put(record.key, msgpack.packb((_VERSION, *record[1:])))
        else:
            await self._client.delete(record.key)

    async def records(self) -> AsyncIterator[JournalRecord]:
        """Yields the records of all servers. Ignores values of another format."""
        async with aclosing(self._client.scan(prefix=self._prefix)) as stored:
            async for key, value in stored:
                try:
                    version, address, run_id, written = msgpack.unpackb(value, use_list=False)
                except (ValueError, TypeError):
                    continue
                if version == _VERSION:
                    yield JournalRecord(key, address, run_id, written)
