"""A read-only mapping that follows the keys of a prefix."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import ItemsView, Iterator, Mapping, ValuesView
from contextlib import aclosing, suppress
from typing import Any, Final, Generic, Self, TypeVar, cast, overload

from kvstore.client.base import ClientBase
from kvstore.client.lock_records import is_lock_record
from kvstore.client.values import ByKey, V, key_bytes
from kvstore.client.watch.follow import Batch, follow
from kvstore.client.watch.watch import AsyncWatch, parse_watch_arguments, run_of
from kvstore.errors import DeadlineExceeded, InvalidArgument, ResourceExhausted
from kvstore.operations.arguments import as_bytes, checked_int, checked_wait_s

D = TypeVar("D")

LIVE_BYTES_MAX: Final = 64 << 20
ENTRY_COST_BYTES: Final = 128
"""The memory that is counted for each key, apart from the key and its value."""


class _Copy:
    """The stored values of the followed keys, and their size."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}
        self.size = 0

    def set(self, key: bytes, value: bytes | None) -> bool:
        """Stores `value`, or removes the key for None. Returns whether that was a change."""
        before = self.values.get(key)
        if value is None:
            self.values.pop(key, None)
        else:
            self.values[key] = value
        self.size += _size_of(key, value) - _size_of(key, before)
        return value != before


def _size_of(key: bytes, value: bytes | None) -> int:
    return 0 if value is None else ENTRY_COST_BYTES + len(key) + len(value)


class LiveReads(Mapping[bytes, V], Generic[V]):
    """The reads of AsyncLive and SyncLive, which are safe in any thread."""

    _source: AsyncLive[V]

    def __getitem__(self, key: bytes | str) -> V:
        # A key may be deleted between its listing and its lookup, as in `dict(live)`. So lookups
        # that follow this thread's last listing key by key fall back on the listed values.
        listed = getattr(self._source._listings, "rows", None)
        default = None
        if listed and listed[-1][0] is key:
            default = listed.pop()[1]
        elif listed:
            listed.clear()
        stored = self._lookup(key, default)
        if stored is None:
            raise KeyError(key)
        return cast("V", self._source._client._decode_value(key, stored))

    def __contains__(self, key: object) -> bool:
        return self._lookup(key) is not None

    def __len__(self) -> int:
        return len(self._source._stored())

    def __iter__(self) -> Iterator[bytes]:
        rows = sorted(self._source._stored().copy().items())
        self._source._listings.rows = rows[::-1]
        return (key for key, _stored in rows)

    def _lookup(self, key: object, default: bytes | None = None) -> bytes | None:
        return self._source._stored().get(key_bytes(key), default)

    def _forget_listing(self) -> None:
        self._source._listings.rows = None

    @overload
    def get(self, key: bytes | str, /) -> V | None: ...
    @overload
    def get(self, key: bytes | str, /, default: D) -> V | D: ...
    def get(self, key: bytes | str, default: Any = None) -> Any:
        """Returns the value of `key`, or `default` if the key does not exist."""
        stored = self._lookup(key)
        return default if stored is None else self._source._client._decode_value(key, stored)

    def copy(self) -> ByKey[V]:
        """Returns a dict of all keys and values as they are now, in the order of the keys."""
        decode, rows = self._source._client._decode_value, self._source._stored().copy()
        return ByKey({key: cast("V", decode(key, rows[key])) for key in sorted(rows)})

    def items(self) -> ItemsView[bytes, V]:
        """Returns the keys and values as they are now."""
        return self.copy().items()

    def values(self) -> ValuesView[V]:
        """Returns the values as they are now."""
        return self.copy().values()

    @property
    def version(self) -> int:
        """A number that grows with each change of the mapping."""
        return self._source._version

    @property
    def is_current(self) -> bool:
        """Whether the mapping is following the cluster, so that it lags by milliseconds.

        False during an outage or a reload, while reads return the last known values. Noticing a
        node that hangs takes as long as for a watch.
        """
        watch = self._source._watch
        return watch is not None and self._source._pid == os.getpid() and run_of(watch).is_current


class AsyncLive(LiveReads[V]):
    """A read-only mapping that follows the keys of a prefix. `AsyncClient.live` returns it.

    ```python
    async with kv.live(prefix="flags/") as flags:
        while True:
            print(flags.get("flags/dark-mode"))
            await flags.wait_for_change()
    ```

    Entering the block loads the keys. Reads then need no request. Keys are as in a scan, and
    lookups also take str. Each read decodes the value anew. Loop over `items()` or `copy()`, which
    do not change.

    The mapping learns of writes a moment after they are acknowledged, even of this client's, and
    may show only a part of a transaction. It drops expired keys, outlasts outages, and reloads if
    it has missed changes. If it cannot go on, as above `bytes_max` or after a permission was
    revoked, every read raises that error.
    """

    def __init__(
        self, client: ClientBase[V], prefix: bytes | str, bytes_max: int, timeout_s: float | None
    ) -> None:
        self._source, self._client, self._prefix = self, client, as_bytes("prefix", prefix)
        self._listings = threading.local()
        self._since = parse_watch_arguments(
            client._prefix, None, self._prefix, None, None, None, snapshot=True
        )
        self._bytes_max = checked_int("bytes_max", bytes_max, 1, 1 << 62)
        self._timeout_s = client._core.checked_timeout_s(timeout_s)
        self._copy: _Copy | None = None
        """None outside the block."""
        self._loading: _Copy | None = None
        """The next copy, while all keys are being loaded."""
        self._watch: AsyncWatch[bytes] | None = None
        """The watch that keeps `_copy` up to date, if any."""
        self._task: asyncio.Task[None] | None = None
        self._problem: Exception | None = None
        self._version = self._reported = 0
        self._has_news = asyncio.Event()
        self._pid = os.getpid()

    def __repr__(self) -> str:
        state = "not loaded" if self._copy is None else f"{len(self._copy.values)} keys"
        return f"<AsyncLive {self._since.start!r}, {state}>"

    async def __aenter__(self) -> Self:
        if self._task is not None:
            raise InvalidArgument("the mapping is in use already; call `live` again for another")
        self._problem, self._pid, self._has_news = None, os.getpid(), asyncio.Event()
        self._task = asyncio.create_task(self._follow())
        try:
            await self._has_news.wait()  # starting the watch has its own timeout
            while self._copy is None and self._problem is None:
                async with asyncio.timeout(self._timeout_s):
                    await self._has_news.wait()
            self._stored()
        except BaseException as problem:
            await self.__aexit__()
            if isinstance(problem, TimeoutError):
                raise DeadlineExceeded(f"no keys arrived for {self._timeout_s:g} s") from None
            raise
        self._reported = self._version
        return self

    async def __aexit__(self, *_error: object) -> None:
        task, self._task = self._task, None
        self._copy = self._loading = self._watch = None
        self._wake_waiters()
        if task is not None and self._pid == os.getpid():
            task.cancel()
            await asyncio.wait((task,))

    async def wait_for_change(
        self, *, since: int | None = None, wait_s: float | None = None
    ) -> bool:
        """Waits until a key is added or removed, or has another value. A renewed TTL is no change.

        Returns True at once if that has happened since the last call, or since the mapping had the
        `version` `since`. Pass `since` if several tasks or threads wait. Returns False after
        `wait_s`.
        """
        self._stored()
        self._forget_listing()
        known = self._reported if since is None else checked_int("since", since, 0, self._version)
        with suppress(TimeoutError):
            async with asyncio.timeout(checked_wait_s(wait_s)):
                while self._version == known:
                    await self._has_news.wait()
                    self._stored()
        if since is None:
            self._reported = self._version
        return self._version != known

    def _stored(self) -> dict[bytes, bytes]:
        """Returns the stored values by key. Raises if they are no longer being followed."""
        copy = self._copy
        if self._problem is not None:
            raise self._problem.with_traceback(None)
        if copy is None:
            raise InvalidArgument("the mapping is not loaded: read it inside its `with` block")
        if self._pid != os.getpid():
            raise RuntimeError(
                "this mapping belongs to the parent of this forked process; call `live` here"
            )
        return copy.values

    async def _follow(self) -> None:
        try:
            async with aclosing(
                follow(self._client._core, self._since, self._timeout_s)
            ) as batches:
                async for batch in batches:
                    self._apply(batch)
                    self._wake_waiters()
        except Exception as problem:  # passed on to the readers
            self._problem = problem
            self._copy = self._loading = self._watch = None
            self._wake_waiters()

    def _apply(self, batch: Batch) -> None:
        if batch.is_first:
            self._loading, self._watch = _Copy(), None
        target = self._loading or cast("_Copy", self._copy)
        prefix_bytes, has_codec = len(self._client._prefix), self._client._codec is not None
        has_changed = False
        for change in batch.changes:
            value = change.value
            is_lock = has_codec and value is not None and is_lock_record(change.key, value)
            has_changed |= target.set(change.key[prefix_bytes:], None if is_lock else value)
        if target.size > self._bytes_max:
            raise ResourceExhausted(
                f"the keys of {self._since.start!r} need more than {self._bytes_max} bytes; follow"
                " a longer prefix, or raise bytes_max"
            )
        if self._loading is None:
            self._version += has_changed
        elif batch.is_loaded:
            before, self._copy, self._loading, self._watch = self._copy, target, None, batch.watch
            self._version += before is None or before.values != target.values

    def _wake_waiters(self) -> None:
        self._has_news.set()
        self._has_news = asyncio.Event()
