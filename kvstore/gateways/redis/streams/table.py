"""A sorted table with keys of one length, stored in a B+ tree."""

from collections.abc import Collection, Mapping
from typing import Final

from kvstore.gateways.redis.tree.tree import CountedTree

_ROWS_PER_KEY: Final = 4
"""Keys that lie this close together are handled as one range instead of one by one."""


class SortedTable:
    """Maps keys of `key_bytes` bytes to values. Each tree entry is a key followed by its value."""

    def __init__(self, tree: CountedTree, key_bytes: int) -> None:
        self._tree = tree
        self._key_bytes = key_bytes

    async def positions(self, first: bytes, last: bytes | None = None) -> range:
        """Returns the positions of the keys from `first` to `last`, inclusive.

        A bound that is shorter than a key includes all keys that begin with it. `last` defaults to
        `first`.
        """
        highest = (first if last is None else last).ljust(self._key_bytes, b"\xff")
        stop, entry = await self._tree.seek(highest)
        if entry is not None and entry.startswith(highest):
            stop += 1
        return range(await self._tree.rank(first), stop)

    async def rows(self, positions: range) -> dict[bytes, bytes]:
        """Returns the keys and values at the consecutive `positions`, in order."""
        entries = await self._tree.slice(positions.start, positions.stop)
        return {entry[: self._key_bytes]: entry[self._key_bytes :] for entry in entries}

    async def get(self, key: bytes) -> bytes | None:
        """Returns the value of `key`, or None."""
        return (await self._find(key))[1]

    async def find_all(self, keys: Collection[bytes]) -> dict[bytes, bytes]:
        """Returns the values of the `keys` that exist."""
        if (positions := await self._dense_range(keys)) is not None:
            rows = await self.rows(positions)
            return {key: rows[key] for key in keys if key in rows}
        await self._tree.prefetch_keys(list(keys))
        return {key: value for key in keys if (value := await self.get(key)) is not None}

    async def update(self, changes: Mapping[bytes, bytes | None]) -> None:
        """Sets the values of keys, and removes the keys whose value is None."""
        if (positions := await self._dense_range(changes)) is not None:
            rows = {**await self.rows(positions), **changes}
            entries = sorted(key + value for key, value in rows.items() if value is not None)
            await self._tree.splice(positions.start, positions.stop, entries)
            return
        await self._tree.prefetch_keys(list(changes))
        for key, value in changes.items():
            position, old = await self._find(key)
            if old != value:
                new = [] if value is None else [key + value]
                await self._tree.splice(position, position + (old is not None), new)

    async def remove_prefix(self, prefix: bytes) -> None:
        """Removes the keys that begin with `prefix`, without reading most of them."""
        positions = await self.positions(prefix)
        await self._tree.splice(positions.start, positions.stop)

    async def _find(self, key: bytes) -> tuple[int, bytes | None]:
        position, entry = await self._tree.seek(key)
        return position, entry[len(key) :] if entry and entry.startswith(key) else None

    async def _dense_range(self, keys: Collection[bytes]) -> range | None:
        """Returns the positions that several `keys` span, or None if the keys lie far apart."""
        if len(keys) < 2:
            return None
        positions = await self.positions(min(keys), max(keys))
        return positions if len(positions) <= _ROWS_PER_KEY * len(keys) else None
