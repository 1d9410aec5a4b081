"""The blocking form of a scan."""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, Generic, Self, TypeVar

from kvstore.client.scan.scan import AsyncScan, interrupted_error
from kvstore.errors import KVStoreError

E = TypeVar("E", bound="bytes | tuple[bytes, Any]")


class SyncScan(Generic[E]):
    """An iterator over the entries of a scan, in order. Made by the scan methods of Client.

    Entries are fetched ahead, but `cursor` always points just after the last entry returned.
    """

    def __init__(
        self,
        source: AsyncScan[E],
        iterate: Callable[[AsyncScan[E]], Generator[E, None, None]],
        owner: object = None,
    ) -> None:
        self._owner = owner
        """Keeps the Client alive, because garbage collection would close it."""
        self._source = source
        self._entries = iterate(source)
        self._last: bytes | None = None
        self._is_stepping = False
        """Stays True if fetching entries is interrupted, as by Ctrl-C."""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> E:
        if self._is_stepping:
            raise interrupted_error()
        self._is_stepping = True
        try:
            entry = next(self._entries)
        except (StopIteration, KVStoreError):
            self._is_stepping = False
            raise
        self._last = entry if isinstance(entry, bytes) else entry[0]
        self._is_stepping = False
        return entry

    def close(self) -> None:
        """Ends the scan. Safe to call twice, and works with `contextlib.closing`."""
        self._entries.close()

    @property
    def cursor(self) -> str:
        """The position after the last entry returned. Pass it as `cursor` to continue there."""
        last = self._last
        return self._source._first_cursor if last is None else self._source.cursor_behind(last)

    @property
    def revisions(self) -> dict[int, int]:
        """For a consistent scan, the revision at which each partition is read."""
        return self._source.revisions
