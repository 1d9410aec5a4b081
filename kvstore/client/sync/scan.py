"""The blocking form of a scan."""

from collections.abc import Callable
from contextlib import suppress
from itertools import islice
from typing import Any, Self

from kvstore.client.scan.scan import AsyncScan, interrupted_error
from kvstore.client.sync.background import BlockingEntries
from kvstore.client.values import key_bytes


class SyncScan[E: "bytes | tuple[bytes, Any]"]:
    """An iterator over the entries of a scan, in order. Made by the scan methods of Client.

    Entries are fetched ahead, but `cursor` always points just after the last entry returned. As
    with a list, the scan is false if it has no entries. `key in scan` takes a key as bytes or str,
    and consumes the entries up to that key.
    """

    def __init__(
        self,
        source: AsyncScan[E],
        iterate: Callable[[AsyncScan[Any]], BlockingEntries[Any]],
        owner: object = None,
    ) -> None:
        self._owner = owner
        """Keeps the Client alive, because garbage collection would close it."""
        self._source = source
        self._iterate = iterate
        self._entries, self._end_wait = iterate(source)
        self._last_entry: E | None = None
        self._peeked: list[E] = []
        """The first entry, if `bool` has fetched it and the program has not taken it yet."""
        self._is_stepping = False
        """Stays True if fetching entries fails or is interrupted, as by Ctrl-C."""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> E:
        if self._is_stepping:
            raise interrupted_error()
        self._is_stepping = True
        try:
            entry: E = self._peeked.pop() if self._peeked else next(self._entries)
        except StopIteration:
            self._is_stepping = False
            raise
        self._last_entry = entry
        self._is_stepping = False
        return entry

    @property
    def _last(self) -> bytes | None:
        """The key of the last entry returned."""
        entry: bytes | tuple[bytes, Any] | None = self._last_entry
        return entry[0] if isinstance(entry, tuple) else entry

    def __bool__(self) -> bool:
        if self._last is None and not self._peeked:
            self._peeked, self._last_entry = list(islice(self, 1)), None
        return self._last is not None or bool(self._peeked)

    def __contains__(self, item: object) -> bool:
        if isinstance(item, bytes | str):
            return any(self._last == key_bytes(item) for _ in self)
        return any(entry == item for entry in self)

    def close(self) -> None:
        """Ends the scan. Safe to call twice, from any thread, and by `contextlib.closing`."""
        self._peeked = []
        try:
            self._entries.close()
        except ValueError:  # another thread waits for entries
            self._end_wait()
            with suppress(ValueError):
                self._entries.close()

    @property
    def cursor(self) -> str:
        """The position after the last entry returned. Pass it as `cursor` to continue there."""
        last = self._last
        return self._source._first_cursor if last is None else self._source.cursor_behind(last)

    def next_cursor(self) -> str | None:
        """Returns `cursor`, or None if no entry follows, as after the last page of a listing.

        Unless the scan has seen the end of its range, this reads the next entry, so it may raise
        the errors of a scan. The scan itself does not advance.
        """
        source, last = self._source, self._last
        probe = source._probe_after(source._first if last is None else source._prefix + last)
        return None if probe is None or not list(self._iterate(probe)[0]) else self.cursor

    @property
    def revisions(self) -> dict[int, int]:
        """For a consistent scan, the revision at which each partition is read."""
        return self._source.revisions
