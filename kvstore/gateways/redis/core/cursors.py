"""The numeric cursors of SCAN, HSCAN, SSCAN and ZSCAN.

Redis clients parse a cursor as a number, which is too small to hold the key at which the scan
resumes. So the cursor is a hash of that key. The key itself is stored in the cluster under the
hash, where every gateway can find it.
"""

import hashlib
from typing import Final

from kvstore import AsyncClient
from kvstore.gateways.redis.core.layout import KeyLayout
from kvstore.gateways.redis.core.optional_writes import OptionalWrites
from kvstore.gateways.redis.core.replies import RedisError

CURSOR_TTL_S: Final = 3600
_CURSOR_BITS: Final = 53
"""The size of a cursor. A JavaScript number holds no more bits exactly."""
_CACHED_BYTES_MAX: Final = 1 << 20
_ENTRY_BYTES: Final = 200


def parse_cursor(data: bytes) -> int:
    """Parses the cursor argument of a command."""
    if not data.isdigit() or len(data) > 20 or int(data) >> 64:
        raise RedisError("ERR invalid cursor")
    return int(data)


class CursorStore:
    """Maps the numeric cursors of SCAN to the keys at which the scans resume, for one user."""

    def __init__(self, client: AsyncClient, layout: KeyLayout, writes: OptionalWrites) -> None:
        self._writes = writes
        self._client = client
        self._layout = layout
        self._cache: dict[int, bytes] = {}
        """Recent cursor positions, oldest first. The only copy if the key cannot be written."""
        self._cached_bytes = 0

    async def save(self, database: int, position: bytes) -> bytes:
        """Stores `position`, the key at which a scan resumes, and returns its cursor as digits."""
        digest = hashlib.blake2b(position, digest_size=8).digest()
        number = int.from_bytes(digest) >> (64 - _CURSOR_BITS) or 1
        await self._writes.put(self._layout.cursor(database, number), position, CURSOR_TTL_S)
        self._add_to_cache(number, position)
        return b"%d" % number

    async def load(self, database: int, number: int) -> bytes | None:
        """Returns the position of a cursor, or None for cursor 0, which begins an iteration."""
        if not number:
            return None
        position = self._cache.get(number)
        if position is None:
            position = await self._client.get(self._layout.cursor(database, number))
        if position is None:
            raise RedisError("ERR invalid cursor: it is unknown, or more than an hour old")
        return position

    def _add_to_cache(self, number: int, position: bytes) -> None:
        if number not in self._cache:
            self._cache[number] = position
            self._cached_bytes += len(position) + _ENTRY_BYTES
        while self._cached_bytes > _CACHED_BYTES_MAX:
            oldest = self._cache.pop(next(iter(self._cache)))
            self._cached_bytes -= len(oldest) + _ENTRY_BYTES
