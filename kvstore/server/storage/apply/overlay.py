"""A write buffer over the engine: reads see its pending changes, which can be rolled back."""

from collections.abc import Callable, Iterator, Sequence


class Overlay[T]:
    """Pending changes over a read-only mapping. `begin` sets a savepoint to roll back to."""

    def __init__(
        self,
        read: Callable[[Sequence[bytes]], Sequence[T | None]],
        known: dict[bytes, T | None] | None = None,
    ) -> None:
        """`read` returns the underlying value of each key. `known` has some of these values."""
        self._read = read
        self._before: dict[bytes, T | None] = dict(known) if known else {}
        self._changes: dict[bytes, T | None] = {}
        self._since_savepoint: dict[bytes, T | None] | None = None

    def fetch(self, keys: Sequence[bytes]) -> None:
        """Loads any of `keys` that are not loaded yet. Must precede `get` of these keys."""
        before = self._before
        unknown: dict[bytes, None] = {}
        for key in keys:
            if key not in before:
                unknown[key] = None
        if unknown:
            before.update(zip(unknown, self._read(list(unknown)), strict=True))

    def preload(self, keys: Sequence[bytes], values: Sequence[T]) -> None:
        """Caches the stored `values` of `keys`, which the caller has already read.

        These keys then need no `fetch`.
        """
        self._before.update(zip(keys, values, strict=True))

    def get(self, key: bytes) -> T | None:
        """Returns the current value of `key`, which must have been fetched."""
        since_savepoint = self._since_savepoint
        if since_savepoint is not None and key in since_savepoint:
            return since_savepoint[key]
        return self._changes[key] if key in self._changes else self._before[key]

    def set(self, key: bytes, value: T | None) -> None:
        """Sets the value of `key`; None deletes the key."""
        (self._changes if self._since_savepoint is None else self._since_savepoint)[key] = value

    def begin(self) -> None:
        """Sets a savepoint. Later changes are kept by `commit` or discarded by `rollback`."""
        self._since_savepoint = {}

    def commit(self) -> None:
        """Keeps the changes since `begin`."""
        if self._since_savepoint:
            self._changes.update(self._since_savepoint)
        self._since_savepoint = None

    def rollback(self) -> None:
        """Discards the changes since `begin`."""
        self._since_savepoint = None

    def changes(self) -> Iterator[tuple[bytes, T | None, T | None]]:
        """Yields the key, the old value and the new value of each changed key."""
        for key, now in self._changes.items():
            before = self._before[key]
            if now != before:
                yield key, before, now
