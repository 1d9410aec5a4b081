"""The change stream of a near cache, and its progress in each partition.

The stream watches only the keys that were read, and keys with similar prefixes. So a client that
reads a small part of a cluster costs the nodes little, however much others write.

A merged prefix may reach beyond the user's permissions. After the first refusal, the stream starts
over, and from then on asks a node before it merges.
"""

from __future__ import annotations

import asyncio
import math
from asyncio import Future, Task
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from kvstore.client.cache.near_prefixes import PrefixSet
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.rights import OwnRights, fetch_rights
from kvstore.client.transport.retry import backoff_s
from kvstore.client.watch.feed import Feed, FeedSubscription
from kvstore.client.watch.feeds import feeds_of
from kvstore.client.watch.poll import EventPoller
from kvstore.codec.scan import prefix_end
from kvstore.errors import ClientClosed, KVStoreError, PermissionDenied

if TYPE_CHECKING:
    from kvstore.client.dispatch.cluster_view import ClusterView
    from kvstore.client.dispatch.core import ClientCore
    from kvstore.client.watch.subscribers import PartitionProgress

CHANGES_MAX: Final = 8192
"""At least this many recent changes are remembered, to check reads that were in flight."""
UNWATCHED_KEYS_MAX: Final = 1024
PROGRESS_REQUEST_S_MIN: Final = 0.1
WIDEN_S_MIN: Final = 0.02
WIDEN_S_MAX: Final = 5.0
"""Bounds on the delay before the watch is widened to new keys. The delay starts short and grows, so
that new keys are batched and the polls are not restarted all the time."""


class NearPartition:
    """How far the near cache's invalidation stream has got in one partition."""

    __slots__ = (
        "complete_from",
        "fresh_as_of_s",
        "index",
        "index_revision",
        "last_update_s",
        "next_complete_from",
        "next_fresh_as_of",
        "number",
        "raise_seen_index",
        "revision",
        "seen_indexes",
        "written_indexes",
    )

    def __init__(self, number: int, revision: int, cluster: ClusterView) -> None:
        self.number = number
        self.seen_indexes = cluster.seen_indexes
        """`Routing.seen_indexes`: the highest log index seen in each partition."""
        self.written_indexes = cluster.written_indexes
        self.raise_seen_index = cluster.raise_seen_index
        self.revision = revision
        """All changes up to this revision have been processed."""
        self.index = 0
        """The log index up to which the processed changes are complete."""
        self.index_revision = 0
        """The partition's revision at `index`."""
        self.last_update_s = -math.inf
        """When the stream last reported; minus infinity while it is interrupted."""
        self.fresh_as_of_s = -math.inf
        """All changes acknowledged before this time have been processed."""
        self.next_fresh_as_of = (0, -math.inf)
        """A log index, and the value that `fresh_as_of_s` gets when the stream reaches it."""
        self.complete_from = self.next_complete_from = revision
        """`has_changed` of the stream remembers every key that changed after this revision."""

    def advance_to(self, index: int, revision: int) -> None:
        """Records that the stream has processed all changes up to log `index` and `revision`."""
        if index > self.index:
            self.index, self.index_revision = index, revision
            if self.next_fresh_as_of[0] <= index:
                self.fresh_as_of_s = max(self.fresh_as_of_s, self.next_fresh_as_of[1])

    def record_freshness(self, index: int, as_of_s: float) -> None:
        """Records that every write acknowledged before the time `as_of_s` has a log index of at
        most `index`.
        """
        if index <= self.index:
            self.fresh_as_of_s = max(self.fresh_as_of_s, as_of_s)
        elif self.next_fresh_as_of[0] <= self.index:
            self.next_fresh_as_of = (index, as_of_s)


class InvalidationStream:
    """Watches the keys that a near cache has read, and invalidates those that change."""

    def __init__(self, core: ClientCore, drop: Callable[[bytes], object]) -> None:
        """Creates the stream. It calls `drop` for each key that changes, to evict that key."""
        self.partitions: list[NearPartition] = []
        """Empty while the stream is not running."""
        self.update_count = 0
        """The number of updates received. Other threads use it to detect a concurrent update."""
        self._core = core
        self._clock_s = core.boot_time
        self._drop = drop
        self._changed: dict[int, int] = {}
        """The hashes of recently changed keys, with the revision of their last change."""
        self._changed_before: dict[int, int] = {}
        """The previous generation of `_changed`."""
        self._prefixes = PrefixSet()
        """The prefixes that are watched."""
        self._was_denied = False
        """Whether a node has refused to watch the prefixes."""
        self._unwatched: dict[bytes, None] = {}
        """Keys that were read but are not watched yet."""
        self._subscription: FeedSubscription | None = None
        self._feed: Feed | None = None
        self._problem = "nothing was read yet"
        """Why the stream is not running."""
        self._progress_requested_s = -math.inf
        self._task: Task[None] | None = None

    @property
    def problem(self) -> str:
        """Why the stream receives no changes; empty if it hears from at least one partition."""
        if self._feed is None or any(each.last_update_s > 0 for each in self.partitions):
            return self._problem
        return self._problem or self._feed.problem

    def ensure_watched(self, dispatcher: Dispatcher, key: bytes) -> bool:
        """Returns whether `key` is watched. If not, arranges for it to be watched soon."""
        if self._task is None:
            self._task = dispatcher.loop.create_task(self._run(dispatcher))
        if self._prefixes.covers(key):
            return bool(self.partitions)
        if len(self._unwatched) < UNWATCHED_KEYS_MAX:
            self._unwatched[key] = None
        return False

    def request_progress(self) -> None:
        """Schedules a request that asks the nodes how far their partitions have advanced.

        The request is needed because changes to unwatched keys also advance a partition, and
        nodes do not report that progress immediately.
        """
        now_s = self._clock_s()
        if (
            self._subscription is not None
            and now_s - self._progress_requested_s > PROGRESS_REQUEST_S_MIN
        ):
            self._progress_requested_s = now_s
            self._subscription.request_progress()

    def has_changed(self, key: bytes, partition: NearPartition, revision: int) -> bool:
        """Returns whether `key` may have changed after `revision`, given the changes so far."""
        hashed = hash(key)
        last = max(self._changed.get(hashed, 0), self._changed_before.get(hashed, 0))
        return revision < max(last, partition.complete_from)

    async def close(self) -> None:
        """Stops the stream."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait((self._task,))
        self._mark_stopped("the client is closed")

    def stop_from_any_thread(self) -> None:
        """Cancels the stream without waiting for it."""
        if self._task is not None:
            with suppress(RuntimeError):  # the event loop is closed
                self._task.get_loop().call_soon_threadsafe(self._task.cancel)

    async def _run(self, dispatcher: Dispatcher) -> None:
        failures = 0
        while True:
            try:
                await self._watch_partitions(dispatcher)
            except ClientClosed:
                return
            except KVStoreError as problem:
                self._mark_stopped(str(problem))
                if isinstance(problem, PermissionDenied):
                    self._was_denied, self._prefixes, self._unwatched = True, PrefixSet(), {}
            failures += 1
            await asyncio.sleep(backoff_s(failures, self._core.random))

    async def _watch_partitions(self, dispatcher: Dispatcher) -> None:
        """Watches all partitions from their current revisions, until an error is raised."""
        feeds = feeds_of(self._core, dispatcher)
        deadline_s = dispatcher.loop.time() + self._core.timeout_s
        positions = await feeds.current_revisions(range(dispatcher.partitions), deadline_s)
        cluster = dispatcher.cluster
        self.partitions = [NearPartition(each, positions[each], cluster) for each in positions]
        self._problem = ""
        self._feed = feed = feeds.feed(keys_only=True)
        failed: Future[None] = dispatcher.loop.create_future()
        poller = EventPoller(dispatcher, self._core.random, keys_only=True, previous=False)
        began_s = dispatcher.loop.time()
        try:
            while not failed.done():
                if self._unwatched or (self._prefixes and self._subscription is None):
                    await self._add_unwatched(poller)
                    self._resubscribe(feed, failed)
                pause_s = (dispatcher.loop.time() - began_s) / 10
                pause_s = min(max(pause_s, WIDEN_S_MIN), WIDEN_S_MAX)
                await asyncio.wait((failed,), timeout=pause_s)
            failed.result()
        finally:
            if self._subscription is not None:
                self._subscription.close()
                self._subscription = None

    async def _add_unwatched(self, poller: EventPoller) -> None:
        """Extends the prefixes to the unwatched keys. The caller must resubscribe at once."""
        keys, self._unwatched = self._unwatched, {}
        rights = await fetch_rights(self._core)
        if self._was_denied or not rights.reads.has_all_keys:
            may_read = partial(self._may_read, poller, rights)
            self._prefixes = await self._prefixes.with_readable(keys, may_read)
        else:
            for key in keys:
                self._prefixes.add(key)

    async def _may_read(self, poller: EventPoller, rights: OwnRights, prefix: bytes) -> bool:
        """Returns whether the user may watch `prefix`. Polls it once if the rights are unknown."""
        if rights.is_known:
            return rights.may_read_all(prefix)
        partition = self.partitions[0]
        positions = {partition.number: partition.revision}
        try:
            for replica in poller.sources.assign(positions)[0]:
                await poller.poll(replica, positions, [(prefix, prefix_end(prefix))], 0)
        except PermissionDenied:
            return False
        return True

    def _resubscribe(self, feed: Feed, failed: Future[None]) -> None:
        """Subscribes to the prefixes anew, at the current positions."""
        for each in self.partitions:
            # Earlier changes to the new keys are unknown.
            each.complete_from = each.next_complete_from = each.revision
        positions = {each.number: each.revision for each in self.partitions}
        if self._subscription is not None:
            self._subscription.close()
        self._subscription = feed.subscribe(
            self._prefixes.ranges, positions, self._on_update, failed.set_exception
        )

    def _mark_stopped(self, problem: str) -> None:
        """Marks the stream as stopped, so that no cached entry counts as fresh."""
        self._problem = problem
        for partition in self.partitions:
            partition.last_update_s = -math.inf
        self.partitions = []

    def _on_update(self, update: PartitionProgress) -> bool:
        """Invalidates the changed keys, and advances the position. Returns True to get more."""
        partition = self.partitions[update.partition]
        if update.is_lost:
            partition.last_update_s = -math.inf
            return True
        for change in update.events:
            self._drop(change.key)
            self._changed[hash(change.key)] = change.revision
        # `find_from_thread` relies on this order: drop the keys, count the update, and only then
        # advance the position.
        self.update_count += 1
        partition.revision = update.through_revision
        partition.advance_to(update.through_index, update.through_revision)
        partition.last_update_s = self._clock_s()
        if len(self._changed) > CHANGES_MAX:
            self._forget_changes()
        return True

    def _forget_changes(self) -> None:
        """Forgets the older half of the remembered changes."""
        self._changed, self._changed_before = {}, self._changed
        for partition in self.partitions:
            partition.complete_from = partition.next_complete_from
            partition.next_complete_from = partition.revision
