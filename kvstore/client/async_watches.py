"""The part of AsyncClient that follows changes: watches, live mappings and waits."""

from collections.abc import Collection, Mapping
from typing import Literal, overload

from kvstore.client.async_reader import AsyncReader
from kvstore.client.values import V
from kvstore.client.watch.key_history import have_changed
from kvstore.client.watch.live import LIVE_BYTES_MAX, AsyncLive
from kvstore.client.watch.wait_for import Until, wait_until
from kvstore.client.watch.watch import AsyncWatch, make_watch, parse_watch_arguments
from kvstore.codec.record import Record


class AsyncWatches(AsyncReader[V]):
    """The methods of AsyncClient, its subclass, that follow the changes of keys."""

    def watch(
        self,
        key: bytes | str | None = None,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
        match: bytes | str | None = None,
        cursor: str | None = None,
        previous: bool = False,
        keys_only: bool = False,
        timeout_s: float | None = None,
    ) -> AsyncWatch[V]:
        """Streams the changes of `key`, or of a range of keys given as in `scan`.

        Entering `async with kv.watch(prefix="user/") as changes` sets the starting point: the watch
        delivers every change made after that. Within a partition, changes arrive in order and
        without duplicates. There is no order across partitions.

        With `match`, the client receives the changes of all keys that begin as the pattern does,
        and delivers those that match.

        The watch's `cursor` is its current position. Pass it as `cursor` to resume from there, with
        or without the same keys. The watch raises HistoryGone if the cluster no longer has the
        changes that come next.

        With `previous`, each change includes the record that it replaced; changes from before the
        first such watch may lack it. With `keys_only`, changes have no values. `timeout_s` applies
        only to starting the watch: after that, the watch waits out any outage of the cluster.
        """
        self._usage.range("watch", prefix, start, end)
        since = parse_watch_arguments(self._prefix, key, prefix, start, end, cursor, match)
        options = (previous, keys_only, timeout_s)
        return make_watch(self._core, self._prefix, self._codec, since, *options)

    def snapshot_and_watch(
        self,
        key: bytes | str | None = None,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
        match: bytes | str | None = None,
        previous: bool = False,
        keys_only: bool = False,
        timeout_s: float | None = None,
    ) -> AsyncWatch[V]:
        """Streams all existing keys and then every change, without a gap.

        The existing keys come first, in byte order, as "put" changes with `is_snapshot` set.
        Applying all changes to a dict in order keeps a mirror of the cluster's data. During a large
        snapshot, the watch also delivers changes to keys that it has already delivered.

        The arguments and the watch's `cursor` work as in `watch`. The cursor is valid even during
        the snapshot.
        """
        self._usage.range("watch", prefix, start, end)
        since = parse_watch_arguments(
            self._prefix, key, prefix, start, end, None, match, snapshot=True
        )
        options = (previous, keys_only, timeout_s)
        return make_watch(self._core, self._prefix, self._codec, since, *options)

    def live(
        self,
        *,
        prefix: bytes | str = b"",
        bytes_max: int = LIVE_BYTES_MAX,
        timeout_s: float | None = None,
    ) -> AsyncLive[V]:
        """Returns a mapping that follows `prefix`: `async with kv.live(prefix="flags/") as flags`.

        Use it for configuration, feature flags and service discovery. The mapping holds all keys
        and values in memory, and raises ResourceExhausted if they need more than `bytes_max`.
        `timeout_s` applies to each page of the first load.
        """
        return AsyncLive(self, prefix, bytes_max, timeout_s)

    @overload
    async def wait_for(
        self,
        key: bytes | str,
        until: Literal["exists"] = "exists",
        *,
        timeout_s: float | None = None,
    ) -> Record: ...

    @overload
    async def wait_for(
        self,
        key: bytes | str,
        until: Until = "exists",
        *,
        revision: int | None = None,
        timeout_s: float | None = None,
    ) -> Record | None: ...

    async def wait_for(
        self,
        key: bytes | str,
        until: Until = "exists",
        *,
        revision: int | None = None,
        timeout_s: float | None = None,
    ) -> Record | None:
        """Waits until `key` "exists", is "gone" or has "changed"; returns its record, or None.

        "changed" means changed since the call, or since `revision` from an earlier read (0 if the
        key did not exist). A renewed TTL counts as a change, unlike in `live` and `watch_holder`.
        The call returns even if the condition held only briefly. It raises DeadlineExceeded after
        `timeout_s`, which defaults to the client's timeout. `decode` converts the record's value.
        """
        return await wait_until(self, key, until, revision, timeout_s)

    async def _have_changed(self, keys: Collection[bytes], revisions: Mapping[int, int]) -> bool:
        """Implements `gateway_hooks.have_changed`."""
        return await have_changed(self._core, keys, revisions)
