"""The engine that the state machine needs, an ordered key-value store: a protocol with two makers.

Nodes use `rocks_engine.RocksEngine`. Tests and the simulation use its twin in memory
(`proof/simulation/runtime/memory_engine.py`), and one test suite holds both to this page. Keys and
values are bytes, and keys are ordered as bytes.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Protocol

from kvstore.cluster.errors import InvariantViolation
from kvstore.errors import KVStoreError


class EngineStopped(KVStoreError):
    """The engine takes no writes until it is opened anew, which would help now. Nothing is lost:
    the commit log has all that the engine had in memory."""


@dataclass(frozen=True, slots=True)
class EnginePage:
    """Part of a range, in key order, or in reverse from the last key down. `values` is parallel to
    `keys`, or empty when only keys were asked for."""

    keys: list[bytes]
    values: list[bytes]
    more: bool
    """Whether the range has keys beyond these, in the direction asked for; exact."""


class EngineView(Protocol):
    """A range of an engine as it was at one moment. Failures are those of Engine."""

    def scan(
        self,
        start: bytes,
        end: bytes | None = None,
        *,
        limit: int,
        bytes_max: int,
        keys_only: bool = False,
        reverse: bool = False,
    ) -> EnginePage:
        """As `Engine.scan`, where both bounds lie in the view's range; `end` None: to its end."""

    def close(self) -> None:
        """Lets go of it; a second call does nothing. To be called before the engine's `close`."""


class WriteBatch(Protocol):
    """Changes that will be made together, in order. Written once, then of no further use."""

    def put(self, key: bytes, value: bytes, /) -> None:
        """Sets `key` to `value`."""

    def delete(self, key: bytes, /) -> None:
        """Removes `key` if it is there."""

    def delete_range(self, start: bytes, end: bytes, /) -> None:
        """Removes every key in start ≤ key < end; raises ValueError when start > end."""

    def __len__(self) -> int:
        """The number of changes."""

    def size_in_bytes(self) -> int:
        """About how much memory the changes take."""


class Engine(Protocol):
    """An ordered map from bytes to bytes on this node's disk.

    All calls come from one thread, except `flush`, which may run in another at the same time; only
    `close` must wait for it. Reads see what `write` has written, and nothing else. A crash loses
    at most the latest batches, those since a `flush` that returned, each as a whole.

    Failures: CorruptionError when stored bytes are not what was written. ResourceExhausted when the
    disk is full, the engine cannot keep up, or the system is short of something else: nothing was
    written, and it can be tried again; no call waits until there is room. EngineStopped when it has
    to be opened anew for that. OSError when the disk fails. InvariantViolation when the engine was
    closed or a batch is written twice.
    """

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        """The value of each of `keys`, None where there is none. Keys may repeat."""

    def scan(
        self,
        start: bytes,
        end: bytes | None,
        *,
        limit: int,
        bytes_max: int,
        keys_only: bool = False,
        reverse: bool = False,
    ) -> EnginePage:
        """The first keys in start ≤ key < end (None: to the last key), and their values; in
        reverse the last ones, from the end down.

        At most `limit` of them, and as many as fit in `bytes_max` of keys and values, though at
        least one. `limit` ≥ 1. Empty when start ≥ end.
        """

    def view(self, start: bytes, end: bytes) -> EngineView:
        """A view of the keys in start ≤ key < end as they are now, for scans from `start` or above.
        While it is open, the disk does not get back the room of deleted keys."""

    def new_batch(self) -> WriteBatch:
        """An empty batch for `write` of this engine."""

    def write(self, batch: WriteBatch) -> None:
        """Makes the changes of `batch`, all or none. Visible on return, durable after `flush`."""

    def flush(self) -> None:
        """Returns when all that was written before the call is on stable storage."""

    def approximate_bytes(self) -> int:
        """About how much the engine holds, in memory and on disk."""

    def number(self, name: str, /) -> int:
        """One of RocksDB's own numbers, for operators: its property rocksdb.NAME; 0: none."""

    def close(self) -> None:
        """Lets go of everything; may lose writes not flushed. A second call does nothing."""


class ViewPages:
    """All keys with one prefix, and their values, in byte order. Fails as EngineView does."""

    def __init__(self, view: EngineView, prefix: bytes, keys_max: int) -> None:
        """`view` is of all keys with `prefix`; a page has at most `keys_max` of them."""
        self._view = view
        self._keys_max = keys_max
        self._next_key = prefix
        self.prefix: Final = prefix
        self.is_read = False
        """Whether nothing follows the last page."""

    def next(self, bytes_max: int) -> EnginePage:
        """The next page: at most so many bytes, or one key; the keys are whole. Nothing follows if
        `more` is false, which is exact. Raises InvariantViolation on a key without the prefix."""
        page = self._view.scan(self._next_key, limit=self._keys_max, bytes_max=bytes_max)
        keys = page.keys
        if keys:
            # In order, so all between them begin with it, too.
            if not (keys[0].startswith(self.prefix) and keys[-1].startswith(self.prefix)):
                raise InvariantViolation("a view of one replica's state shows another's")
            self._next_key = keys[-1] + b"\0"
        self.is_read = not page.more
        return page

    def close(self) -> None:
        """Lets go of the view, before the engine is closed; a second call does nothing."""
        self._view.close()
