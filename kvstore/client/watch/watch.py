"""Watches: the changes of some keys, as they happen."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final, Generic, Self

from kvstore.client.dispatch.core import Core
from kvstore.client.scan.ranges import asked_range, is_within
from kvstore.client.values import Codec, V
from kvstore.client.watch.change import Change
from kvstore.client.watch.watch_run import Watched, WatchRun
from kvstore.codec.byteslist import CodecError
from kvstore.codec.limits import KEY_BYTES_MAX
from kvstore.codec.tokens import WatchCursor, decode_watch_cursor, encode_watch_cursor
from kvstore.errors import InvalidArgument
from kvstore.operations.arguments import as_bytes, checked_flag, checked_whole

TAKEN_MAX: Final = 1 << 20

Convert = Callable[[Change[bytes]], Change[V]]


class AsyncWatch(Generic[V]):
    """The changes of some keys, as they happen: `async for`. Made by AsyncClient's methods.

    ```python
    async with kv.watch(prefix="user/") as changes:
        async for change in changes:
            print(change.kind, change.key, change.value)
    ```

    Entering it fixes where it begins: it gives every change that somebody makes after that. Without
    `async with` it begins with the first step of the loop. It connects again by itself, for as long
    as it takes.

    It reads ahead, up to a bound. If you pause for longer, it goes on from the history that the
    cluster keeps. HistoryGone says that the history no longer reaches back so far, or that the
    cluster's data were rolled back. ClusterReplaced says that another cluster has taken its place.
    """

    def __init__(self, core: Core, watched: Watched, convert: Convert[V] | None) -> None:
        """`convert` makes changes of those that are stored; None: they are what it gives."""
        self._core = core
        self._watched = watched
        self._convert = convert
        self._run: WatchRun | None = None
        """None: it has not begun."""

    def _begun(self) -> WatchRun:
        if self._run is None:
            self._run = WatchRun(self._core, self._watched)
            # Weakly: a problem of the run, once raised, leads to its caller, who may hold this.
            weakref.finalize(self, _let_go, weakref.ref(self._run)).atexit = False
        return self._run

    async def __aenter__(self) -> Self:
        await self._begun().begun()
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self.aclose()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change[V]:
        change = self._next()
        if change is None:
            await self._begun().inbox.wait()
            change = self._next()
            if change is None:
                raise StopAsyncIteration
        return change

    async def take(self, limit: int = 256, *, wait_s: float | None = None) -> list[Change[V]]:
        """Waits for changes, and returns those that are there, up to `limit`.

        For programs that handle many at a time. The list is empty if nothing changes within
        `wait_s`, or if the watch is closed. If the call is cancelled, nothing is lost.
        """
        checked_whole("limit", limit, 1, TAKEN_MAX)
        if changes := self.there(limit):
            return changes
        await self.wait(wait_s)
        return self.there(limit)

    async def wait(self, wait_s: float | None) -> None:
        """Returns when there is something to take, when nothing more will come, or in time."""
        try:
            async with asyncio.timeout(wait_s):
                await self._begun().inbox.wait()
        except TimeoutError:
            return

    def there(self, limit: int) -> list[Change[V]]:
        """Changes that are there by now, up to `limit`; raises why nothing more will come."""
        changes: list[Change[V]] = []
        while len(changes) < limit and (change := self._next(is_first=not changes)) is not None:
            changes.append(change)
        return changes

    def _next(self, *, is_first: bool = True) -> Change[V] | None:
        """The next change, if it is there. What there is to raise waits until that `is_first`."""
        if self._run is None:
            return None
        inbox = self._run.inbox
        stored = inbox.first()
        if stored is None:
            if is_first and inbox.problem is not None and not inbox.is_closed:
                raise inbox.problem
            return None
        change: Change[V] = stored
        if self._convert is not None:
            try:
                change = self._convert(stored)
            except InvalidArgument:
                if is_first:
                    inbox.took(stored)
                    raise
                return None
        inbox.took(stored)
        return change

    @property
    def is_closed(self) -> bool:
        """Whether it was ended."""
        return self._run is not None and self._run.inbox.is_closed

    async def aclose(self) -> None:
        """Ends the watch, and the loops over it. You may call it twice."""
        await self._begun().closed()

    @property
    def cursor(self) -> str:
        """Where the watch stands, behind the last change that it gave.

        `watch(cursor=…)` goes on there: later, in another process, or with another client of the
        same cluster. Save it after you have handled the change.
        """
        place = self._watched.since if self._run is None else self._run.place
        if not place.cluster_id:
            raise InvalidArgument("the watch has not begun: it has a cursor inside of `async with`")
        return encode_watch_cursor(place)

    @property
    def progress(self) -> dict[int, int]:
        """By partition, the revision up to which it has given every change.

        It also grows while other keys change. So you can tell whether a write has come through:
        compare its receipt.
        """
        place = self._watched.since if self._run is None else self._run.place
        return dict(place.revisions)


def _let_go(known: weakref.ref[WatchRun]) -> None:
    """Nobody holds the watch any more; on whichever thread that is noticed."""
    run = known()
    if run is not None:  # else it has ended, and there is nothing to close
        with suppress(RuntimeError):  # the event loop has ended, too
            run.loop.call_soon_threadsafe(run.close)


def asked_watch(
    within: bytes,
    key: object,
    prefix: object,
    start: object,
    end: object,
    cursor: object,
    *,
    snapshot: bool = False,
) -> WatchCursor:
    """The keys that are to be watched, all of which begin with `within`, and from where on.

    Raises InvalidArgument that names what is wrong.
    """
    for name, bound in (("key", key), ("prefix", prefix), ("start", start), ("end", end)):
        if bound is not None:
            _check_size(name, len(within) + len(as_bytes(name, bound)))
    has_range = prefix is not None or start is not None or end is not None
    covered = b"" if snapshot else None
    if cursor is not None:
        if has_range or key is not None:
            raise InvalidArgument(
                "cursor is given together with key, prefix, start or end; a cursor has the keys of "
                "its watch: give it alone"
            )
        return _decoded(within, cursor)
    if key is not None:
        if has_range:
            raise InvalidArgument(
                "key is given together with prefix, start or end; key names one key, and the "
                "others a range: give one of the two"
            )
        full = within + as_bytes("key", key)
        return WatchCursor("", full, full + b"\0", covered)
    wanted = asked_range(within, prefix, start, end)
    if wanted.is_empty:
        raise InvalidArgument(
            f"no key can be watched: none begins with prefix {prefix!r}, comes from start "
            f"{start!r} on and before end {end!r}"
        )
    return WatchCursor("", wanted.start, wanted.end, covered)


def _check_size(name: str, size: int) -> None:
    """A bound may be one byte longer than a key: that is how a range ends right behind one."""
    size_max = KEY_BYTES_MAX + (name not in ("key", "prefix"))
    if size > size_max:
        least = "1 to " if name == "key" else ""
        raise InvalidArgument(f"{name} has {size} bytes; the limit is {least}{size_max}")


def _decoded(within: bytes, cursor: object) -> WatchCursor:
    if not isinstance(cursor, str):
        raise InvalidArgument(f"cursor must be a str, not {type(cursor).__name__}")
    try:
        found = decode_watch_cursor(cursor)
    except CodecError as problem:
        raise InvalidArgument(f"the cursor cannot be used: {problem}") from problem
    _check_size("a key in the cursor", max(map(len, (found.start, found.end or b""))))
    if not is_within(within, found.start, found.end):
        raise InvalidArgument(f"the cursor is of a watch of more keys than those of {within!r}")
    return found


def make_watch(
    core: Core,
    prefix: bytes,
    codec: Codec[Any] | None,
    since: WatchCursor,
    previous: object,
    keys_only: object,
    timeout_s: float | None,
) -> AsyncWatch[Any]:
    """See AsyncClient.watch. Changes name keys without `prefix`."""
    core.checked_timeout_s(timeout_s)
    watched = Watched(
        since, checked_flag("previous", previous), checked_flag("keys_only", keys_only), timeout_s
    )
    if codec is None and not prefix:
        return AsyncWatch(core, watched, None)
    return AsyncWatch(core, watched, partial(_converted, codec, len(prefix)))


def _converted(codec: Codec[Any] | None, cut: int, change: Change[bytes]) -> Change[Any]:
    key, value = change.key[cut:], change.value
    if codec is None or value is None:
        return replace(change, key=key)
    return replace(change, key=key, value=codec.decoded(key, value))
