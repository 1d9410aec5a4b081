"""What commands report to client tracking (tracking/)."""

from collections.abc import Awaitable, Iterable, Mapping
from typing import Any, Protocol

WriteMarks = str | Mapping[bytes, int]
"""How watches identify a write: by its transaction, or else by the revision of each key."""


class ReadObserver(Protocol):
    """The request of a connection whose reads may be cached."""

    def note_reads(self, keys: Iterable[bytes]) -> None:
        """Records that the reply may depend on the stored `keys`."""


class WriteObserver(Protocol):
    """Invalidates the keys that a user writes. A writer is a ReadObserver, or None."""

    async def announce(self, write: Awaitable[WriteMarks], writers: Mapping[bytes, Any]) -> None:
        """Awaits `write`. `writers` has its stored keys, each with its distinct writers."""

    def announce_flush(self, writer: Any) -> None:
        """Invalidates all keys."""
