"""Notes which keys of a prefix have changed, by watching them in the background."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from kvstore.client.async_reader import AsyncReader
from kvstore.client.scan.ranges import parse_range
from kvstore.client.watch.change import Change
from kvstore.client.watch.feed import FeedSubscription
from kvstore.client.watch.feeds import ClientFeeds, feeds_of
from kvstore.client.watch.subscribers import PartitionProgress
from kvstore.client.watch.watch_run import _subscribe_from_now
from kvstore.errors import HistoryGone, PermissionDenied, Unavailable

BYTES_MAX: Final = 128 << 20
"""The memory for noted keys, which suffices for almost a million."""
_KEY_COST_BYTES: Final = 128
_ASK_AGAIN_S: Final = 0.25


async def require_watchable(client: AsyncReader[bytes], prefix: bytes) -> None:
    """Raises PermissionDenied if the user may not watch `prefix`, and logs no refusal in a node."""
    if not (await client._own_rights()).may_read_all(prefix):
        raise PermissionDenied(f"this user may not read all keys with the prefix {prefix!r}")


class ChangedKeys:
    """The keys with one prefix that have changed, each with the revision of its latest change.

    Call `start`, and finally `close`. Beyond BYTES_MAX, `catch_up` raises HistoryGone.
    """

    def __init__(
        self,
        client: AsyncReader[bytes],
        prefix: bytes,
        counts: Callable[[Change[bytes]], bool] | None = None,
    ) -> None:
        """`counts` gets each change once, and says whether to note it. By default all count."""
        self.by_partition: dict[int, dict[bytes, int]] = {}
        self._core = client._core
        self._range = parse_range(b"", prefix, None, None)
        self._counts = counts
        self._bytes = 0
        self._subscription: FeedSubscription | None = None
        self._problem: Exception | None = None
        self._has_news = asyncio.Event()

    def __bool__(self) -> bool:
        return self._bytes > 0

    def __contains__(self, key: bytes) -> bool:
        return any(key in keys for keys in self.by_partition.values())

    async def start(self, since: Mapping[int, int] | None) -> dict[int, int]:
        """Forgets all keys, and notes the changes after the revisions `since`, or from now on.

        Returns the revisions after which changes are noted. Raises HistoryGone if the cluster keeps
        no history.
        """
        feeds, partitions, deadline_s = await self._begin()
        feed, keys = feeds.feed(keys_only=True), [(self._range.start, self._range.end)]
        first: dict[int, int] = {}

        def subscribe(revisions: Mapping[int, int]) -> FeedSubscription:
            self.close()
            first.update(revisions)
            self._subscription = feed.subscribe(keys, revisions, self._note, self._fail)
            return self._subscription

        if since is None:
            await _subscribe_from_now(feeds, partitions, deadline_s, subscribe)
        else:
            subscribe(since)
        return first

    def close(self) -> None:
        """Stops watching, and forgets all keys. Idempotent."""
        if self._subscription is not None:
            self._subscription.close()
        self.by_partition, self._bytes, self._subscription, self._problem = {}, 0, None, None

    async def current_revisions(self) -> dict[int, int]:
        """Returns revisions that cover all acknowledged writes with the prefix."""
        feeds, partitions, deadline_s = await self._begin()
        return await feeds.current_revisions(partitions, deadline_s)

    async def catch_up(self, revisions: Mapping[int, int]) -> None:
        """Waits until all changes up to `revisions` are noted.

        Raises the error that has ended the watch, or Unavailable if the watch makes no progress
        within the client's timeout.
        """
        missing = self._missing(revisions)
        if not missing:
            return
        feeds, _partitions, deadline_s = await self._begin()
        feed = feeds.feed(keys_only=True)
        try:
            async with feed.idle_timeouts.timeout_at(deadline_s, self._core.timeout_s):
                while missing:
                    before, missing = missing, await self._ask_for_progress(revisions)
                    if missing < before:
                        feed.idle_timeouts.on_progress()
        except TimeoutError:
            raise Unavailable(f"no changes arrive: {feed.problem}") from None

    async def _ask_for_progress(self, revisions: Mapping[int, int]) -> int:
        """Waits briefly for the changes up to `revisions`, and returns how many are missing."""
        if self._subscription is not None:
            # Nodes report the changes of other keys as progress only every few seconds.
            self._subscription.request_progress()
        with suppress(TimeoutError):
            async with asyncio.timeout(_ASK_AGAIN_S):
                while self._missing(revisions):
                    self._has_news.clear()
                    await self._has_news.wait()
        return self._missing(revisions)

    async def wait_for_change(self) -> None:
        """Waits until a key is noted, or the watch has failed."""
        while not self and self._problem is None:
            self._has_news.clear()
            await self._has_news.wait()

    def forget(self, through: Mapping[int, int]) -> None:
        """Forgets the keys that have not changed after the revisions `through`."""
        self.by_partition = {
            partition: {key: at for key, at in keys.items() if at > through[partition]}
            for partition, keys in self.by_partition.items()
        }
        self._bytes = sum(
            _KEY_COST_BYTES + len(key) for keys in self.by_partition.values() for key in keys
        )

    async def _begin(self) -> tuple[ClientFeeds, Sequence[int], float]:
        dispatcher, deadline_s = await self._core.begin(None)
        partitions = self._range.partitions(dispatcher.partitions)
        return feeds_of(self._core, dispatcher), partitions, deadline_s

    def _missing(self, revisions: Mapping[int, int]) -> int:
        """Returns how many revisions the watch is behind. Raises the error that has ended it."""
        if self._problem is not None:
            raise self._problem.with_traceback(None)
        if self._subscription is None:
            raise HistoryGone("the watch has not been started again after a failure")
        progress = self._subscription.progress
        return sum(max(0, at - progress.get(each, 0)) for each, at in revisions.items())

    def _note(self, update: PartitionProgress) -> bool:
        keys = self.by_partition.setdefault(update.partition, {})
        for change in update.events:
            if self._counts is None or self._counts(change):
                if change.key not in keys:
                    self._bytes += _KEY_COST_BYTES + len(change.key)
                keys[change.key] = change.revision
        if self._bytes > BYTES_MAX:
            self._fail(HistoryGone("too many keys have changed to keep track of them"))
        self._has_news.set()
        return self._problem is None

    def _fail(self, problem: Exception) -> None:
        self._problem = problem
        self._has_news.set()
