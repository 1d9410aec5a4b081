"""The interface of the storage engine: an ordered key-value store under the state machine.

Nodes use `rocks_engine.RocksEngine`. Tests and the simulation use an in-memory implementation
(proof/simulation/runtime/memory_engine.py), and one test suite checks both against this contract.
Keys and values are bytes, and keys are ordered bytewise.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from kvstore.cluster.errors import InvariantViolation
from kvstore.errors import CorruptionError, KVStoreError, ResourceExhausted

PAGE_S_MAX: Final = 0.01
"""A node's engine ends a page of a scan after about this long."""


class WriteStall(ResourceExhausted):
    """Raised when the engine refuses a write until its flushes and compactions have caught up."""


class TornManifest(CorruptionError):
    """Raised when the engine cannot open, and its MANIFEST ends as a power cut may leave it."""


class EngineStopped(KVStoreError):
    """Raised when the engine refuses all writes until it is reopened.

    It is raised only once reopening can succeed. Reopening loses nothing, because the
    commit log has everything that the engine held in memory.
    """


@dataclass(init=False, slots=True, unsafe_hash=True)  # as in cluster.raft.messages
class EnginePage:
    """One page of a scan of the engine, in ascending or descending key order.

    `values` is parallel to `keys`, or empty if only keys were requested.
    """

    keys: list[bytes]
    values: list[bytes]
    more: bool
    """Whether the range has more keys in the direction of the scan. Always exact."""

    def __init__(self, keys: list[bytes], values: list[bytes], more: bool) -> None:
        self.keys = keys
        self.values = values
        self.more = more


ShortScan = Callable[[bytes, bytes, bytes, int, int, bool, bool], EnginePage | None]
"""Takes `prefix`, `start`, `end`, `limit`, `bytes_max`, `keys_only` and `reverse`, and works like
`Engine.scan` on the keys with `prefix`, which the bounds and the page's keys leave out. The last
row may exceed `bytes_max`, and a full page may have `more` set at the end of the range. The
function may return None at any time, and the caller must then use `Engine.scan`."""


class EngineView(Protocol):
    """A point-in-time view of a key range. Raises the same errors as `Engine`."""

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
        """Returns a page of this engine snapshot, with the limits and order of `Engine.scan`.

        Both bounds must lie in the snapshot's range. An `end` of None means the end of that range.
        """

    def close(self) -> None:
        """Closes the engine snapshot. Idempotent; must be called before the engine is closed."""


class WriteBatch(Protocol):
    """Changes to be written atomically, in order. A batch can be written only once."""

    def put(self, key: bytes, value: bytes, /) -> None:
        """Sets `key` to `value`."""

    def delete(self, key: bytes, size: int | None = 0, /) -> None:
        """Removes `key` if it is there.

        `size` estimates the space that this frees: 0 for a tiny value, and None if unknown.
        """

    def delete_range(self, start: bytes, end: bytes, size: int | None = None, /) -> None:
        """Removes every key in start ≤ key < end; raises ValueError when start > end.

        `size` is the approximate number of bytes in the range, if the caller knows it. The engine
        uses it to decide whether reclaiming the space is worth a compaction.
        """

    def count_growth(self, total: int, by_overwrites: int, /) -> None:
        """Notes by about how many bytes the batch grows the live data; negative if they shrink.

        `by_overwrites` is the part of `total` that comes from replacing existing values.
        """

    def __len__(self) -> int:
        """Returns the number of changes."""


class Engine(Protocol):
    """An ordered map from bytes to bytes on this node's disk.

    All calls come from one thread, except `flush` and `prefetch`, which may run concurrently in
    others; only `close` must wait for them. Reads see exactly what `write` has written. A crash
    loses at most the latest batches since the last completed `flush`, and only whole batches.

    Errors:

    - CorruptionError: stored bytes differ from what was written.
    - ResourceExhausted: the disk is full, the engine cannot keep up, or another resource is short.
      Nothing was written, and the call can be retried. No call waits for space.
    - EngineStopped: the engine must be reopened to recover from such a shortage.
    - OSError: the disk has failed.
    - InvariantViolation: the engine is closed, or a batch is written twice.
    """

    @property
    def read_s(self) -> float:
        """The total time that `get_many` and scans have taken, including the scans of views."""

    @property
    def is_disk_slow(self) -> bool:
        """Whether reads that miss the caches have recently had to wait for the disk."""

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        """Returns the value of each of `keys`, or None if it is missing. Keys may repeat."""

    def timed[T](self, work: Callable[[], T]) -> T:
        """Returns the result of `work` on rows that were read, and adds its time to `read_s`."""

    def uncached(self, prefix: bytes, keys: Sequence[bytes]) -> list[bytes]:
        """Returns those of the keys `prefix` + key that `get_many` would read from a slow disk.

        Keeps their order, and leaves out repeats. This is only a hint, and raises no error.
        """

    def prefetch(self, keys: list[bytes]) -> int:
        """Blocks until the records of `keys` are cached, and returns the size of their values."""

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
        """Returns the first keys in start ≤ key < end, with their values.

        An `end` of None is unbounded. With `reverse`, returns the last keys, in descending order.
        The page has at most `limit` (≥ 1) keys, and as many as fit in `bytes_max` of keys and
        values or can be read in time (PAGE_S_MAX), but at least one. It is empty if start ≥ end.
        """

    def short_scans(self) -> ShortScan:
        """Returns a function that reads a few keys from each of many ranges, at less cost than
        `scan`. Use the function only until the next write."""

    def view(self, start: bytes, end: bytes) -> EngineView:
        """Opens a point-in-time view of start ≤ key < end, for scans from `start` or above.

        An open view keeps the disk space of deleted keys from being reclaimed.
        """

    def new_batch(self) -> WriteBatch:
        """Returns an empty batch for this engine's `write`."""

    def write(self, batch: WriteBatch) -> None:
        """Writes `batch` atomically. It is visible on return, and durable after `flush`."""

    def flush(self) -> None:
        """Blocks until everything written before the call is durable."""

    def approximate_bytes(self) -> int:
        """Returns the approximate size of the data, in memory and on disk."""

    def int_property(self, name: str, /) -> int:
        """Returns RocksDB's integer property rocksdb.NAME, for operators; 0 if there is none."""

    def close(self) -> None:
        """Closes the engine, and may lose unflushed writes. Idempotent."""


def no_short_scan(*_arguments: object) -> None:
    """Implements `ShortScan` for an engine that has nothing faster than `scan`."""


class ViewPages:
    """Pages through all keys with one prefix in byte order. Raises the errors of `EngineView`."""

    def __init__(self, view: EngineView, prefix: bytes, keys_max: int) -> None:
        """`view` must cover all keys with `prefix`. A page has at most `keys_max` keys."""
        self._view = view
        self._keys_max = keys_max
        self._next_key = prefix
        self.prefix: Final = prefix
        self.is_exhausted = False
        """Whether the last page has been read."""

    def next(self, bytes_max: int) -> EnginePage:
        """Returns the next page: at most `bytes_max`, but at least one key. Keys keep their prefix.

        Raises InvariantViolation on a key without the prefix.
        """
        page = self.next_before(None, self._keys_max, bytes_max)
        self.is_exhausted = not page.more
        return page

    def next_before(self, end: bytes | None, keys_max: int, bytes_max: int) -> EnginePage:
        """Returns the next page of the keys below `end`, like `next`. The page may be empty."""
        page = self._view.scan(self._next_key, end, limit=keys_max, bytes_max=bytes_max)
        keys = page.keys
        if keys:
            # Keys are sorted, so checking the first and the last is enough.
            if not (keys[0].startswith(self.prefix) and keys[-1].startswith(self.prefix)):
                raise InvariantViolation("a view of one replica's state shows another's")
            self._next_key = keys[-1] + b"\0"
        return page

    def close(self) -> None:
        """Closes the engine snapshot. Idempotent; must be called before the engine is closed."""
        self._view.close()
