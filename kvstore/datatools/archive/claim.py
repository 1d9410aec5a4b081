"""Makes one process the only writer of an archive, and keeps the archive's head up to date.

A local directory is locked. A store without locks relies on the head: its owner changes it every
few seconds, and another process takes over only after it has seen no change for a while. That
needs no common clock. An owner that was only stalled ends when it next looks at the head.
"""

import asyncio
import secrets
import threading
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from kvstore.datatools.archive.head import HEAD, Head, read_head
from kvstore.datatools.archive.store import Store
from kvstore.errors import CannotStartYet, ConfigurationError

BEAT_S: Final = 3.0
LEASE_S: Final = 10.0
"""For how long the head must not change before its owner counts as dead."""
_POLL_S: Final = 1.0


class ArchiveRefused(ConfigurationError):
    """This process must not write to the archive: it has another writer, or another cluster."""


class ArchiveInUse(ArchiveRefused, CannotStartYet):
    """The archive has another writer, which may be about to exit."""


class Claim:
    """The right of this process to write to one archive."""

    def __init__(self, store: Store, report: Callable[[str], None]) -> None:
        self._store = store
        self._report = report
        self._owner = secrets.token_hex(8)
        self._found: Head | None = None
        """The head that an earlier process has left."""
        self._beat = 0
        self._is_released = False
        self._saving = threading.Lock()

    async def acquire(self) -> None:
        """Waits until it is certain that no other process writes. Raises ConfigurationError."""
        is_locked = await asyncio.to_thread(self._store.lock)
        self._found = await asyncio.to_thread(self._read)
        if is_locked or self._found is None or not self._found.owner:
            return
        self._report(f"waiting {LEASE_S:g} s to see whether another backup still writes there")
        loop = asyncio.get_running_loop()
        end_s = loop.time() + LEASE_S
        while loop.time() < end_s:
            await asyncio.sleep(_POLL_S)
            if (head := await asyncio.to_thread(self._read)) != self._found:
                if head is not None and head.owner:
                    raise self._taken_error()
                self._found = head
                return

    def save(self, head: Head, *, release: bool = False) -> None:
        """Writes `head`, as the last time if `release` is set. Blocks.

        Raises ArchiveRefused if another process has taken over.
        """
        with self._saving:
            if self._is_released:
                return
            found, tag = read_head(self._store)
            if isinstance(found, Head) and found.owner != self._owner and found != self._found:
                raise self._taken_error()
            self._beat += 1
            head = replace(head, owner="" if release else self._owner, beat=self._beat)
            self._store.replace(HEAD, head.encode(), tag)
            self._is_released = release

    def _read(self) -> Head | None:
        head, _tag = read_head(self._store)
        return head if isinstance(head, Head) else None

    def _taken_error(self) -> ArchiveInUse:
        return ArchiveInUse(
            f"another kvstore backup writes to {self._store.root}: stop it, or name another"
            " directory"
        )
