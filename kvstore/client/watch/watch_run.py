"""Runs a watch: finds its starting position, then has the shared change stream fill its inbox.

A node asks the leader before it tells a watcher that the data was rolled back. The client checks
saved cursors itself.

A watched change counts for session reads only once the program receives it. Progress reports,
changes read ahead and the updates of the client's cache do not raise the log index that session
reads require, so an idle watch causes no cache misses. Nodes send `applied_index` for this purpose,
because the stream's `through_index` lags behind open transactions.
"""

import asyncio
from asyncio import Future
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from kvstore.client.dispatch.core import ClientCore
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.scan.ranges import ScanRange
from kvstore.client.watch.feed import Feed, FeedSubscription
from kvstore.client.watch.feeds import ClientFeeds, feeds_of
from kvstore.client.watch.inbox import WatchInbox, WatchPosition
from kvstore.client.watch.initial_scan import InitialScan
from kvstore.client.watch.poll import check_not_rolled_back
from kvstore.client.watch.subscribers import PartitionProgress
from kvstore.codec.key_ranges import KeyRange
from kvstore.codec.tokens import WatchCursor
from kvstore.errors import DeadlineExceeded, HistoryGone, InvalidArgument

HISTORY_RETRY_S: Final = 0.01
"""The delay before retrying a partition that has only just begun to keep a history."""
CATCH_UP_S: Final = 0.05
"""The first pause between two checks of whether a watch has caught up."""


@dataclass(frozen=True, slots=True)
class WatchOptions:
    """The parameters of a watch."""

    since: WatchCursor
    """The key range and, for a resumed watch, the starting position."""
    previous: bool
    keys_only: bool
    timeout_s: float | None
    """The timeout for starting the watch."""
    ranges: Sequence[KeyRange] = ()
    """If any, the only parts of the key range whose changes are wanted."""

    @property
    def is_from_cursor(self) -> bool:
        """Whether the watch resumes from a saved cursor, which may be ahead of the cluster."""
        return bool(self.since.cluster_id)

    @property
    def starts_now(self) -> bool:
        """Whether the watch misses the changes from before its start."""
        return not self.since.revisions and self.since.covered is None


class WatchRun:
    """The background work of one watch. It has no reference to the AsyncWatch that reads from it,
    so an abandoned watch can be garbage collected, which closes the run."""

    def __init__(self, core: ClientCore, options: WatchOptions) -> None:
        self.inbox = WatchInbox()
        self.loop = asyncio.get_running_loop()
        self._core = core
        self._options = options
        self._since = options.since
        self._subscription: FeedSubscription | None = None
        self._has_begun: Future[None] = self.loop.create_future()
        self.lost_partitions: Sequence[int] = ()
        """The partitions that a watch which `is_resuming` does not wait for. Set before it runs."""
        self._task = self.loop.create_task(self._run())

    async def wait_started(self) -> None:
        """Waits until the starting position is fixed. Raises if the watch could not start."""
        await asyncio.wait((self._has_begun,))
        if self.inbox.problem is not None and self.inbox.peek() is None:
            raise self.inbox.problem

    @property
    def position(self) -> WatchCursor:
        """The position after the last change taken. It has no revisions until the watch starts."""
        # Order matters: changes delivered after the feed's progress is read must not count as
        # taken.
        ahead = {} if self._subscription is None else self._subscription.progress
        is_drained = self.inbox.peek() is None and not len(self.inbox)
        position = self.inbox.position
        revisions = position.revisions.copy()
        if is_drained and ahead and position.covered is None:
            revisions = {each: max(at, ahead[each]) for each, at in revisions.items()}
        if not revisions:
            return self._since
        return replace(self._since, covered=position.covered, revisions=revisions)

    @property
    def is_current(self) -> bool:
        """Whether all changes that the nodes have reported were taken, and no poll is failing."""
        return self._subscription is not None and self._subscription.is_current and not self.inbox

    @property
    def is_resuming(self) -> bool:
        """Whether the watch has yet to start, from a cursor that needs no initial scan."""
        since = self._since
        return not self._has_begun.done() and bool(since.revisions) and since.covered is None

    async def catch_up(self, wanted: Mapping[int, int] | None = None) -> None:
        """Waits until the reader has taken all acknowledged changes. Only a majority can tell how
        far that is, because a node that is cut off goes on answering polls for a while.

        With `wanted`, waits only for the changes up to those revisions.
        """
        dispatcher, deadline_s = await self._core.begin(self._options.timeout_s)
        if wanted is None:
            feeds = feeds_of(self._core, dispatcher)
            wanted = await feeds.current_revisions(self.position.revisions, deadline_s)
        pause_s = CATCH_UP_S
        while any(at < wanted[each] for each, at in self.position.revisions.items()):
            if self.loop.time() >= deadline_s:
                raise DeadlineExceeded("the watch has not caught up before its timeout")
            if self._subscription is not None and not self.inbox:
                self._subscription.request_progress()
            await asyncio.sleep(min(pause_s, deadline_s - self.loop.time()))
            pause_s *= 2

    def close(self) -> None:
        """Stops the watch. Idempotent."""
        self.inbox.end()
        self._task.cancel()
        self._mark_started()  # a task that is cancelled before its first step runs no `finally`
        if self._subscription is not None:
            self._subscription.close()

    async def close_and_wait(self) -> None:
        """Stops the watch and waits for its task to finish."""
        self.close()
        await asyncio.wait((self._task,))

    def _mark_started(self) -> None:
        if not self._has_begun.done():
            self._has_begun.set_result(None)
            self.inbox.open()

    def _fail(self, problem: Exception) -> None:
        if self._has_begun.done():
            self.inbox.end(problem)

    def _deliver(self, update: PartitionProgress) -> bool:
        return self.inbox.put(update.events, update.applied_index)

    async def _run(self) -> None:
        try:
            await self._start()
        except Exception as problem:  # passed on to the reader
            if self._subscription is not None:
                self._subscription.close()
            if not self._has_begun.done():
                self.inbox.clear()
            self.inbox.end(problem)
        finally:
            self._mark_started()

    async def _start(self) -> None:
        """Finds the starting revisions, runs any initial scan, and subscribes to the changes."""
        core, options, since = self._core, self._options, self._since
        dispatcher, deadline_s = await core.begin(options.timeout_s)
        self.inbox.raise_seen_index = dispatcher.cluster.raise_seen_index
        feeds = feeds_of(core, dispatcher)
        feed = feeds.feed(keys_only=options.keys_only, previous=options.previous)
        key_range = ScanRange(since.start, since.end, keys_only=options.keys_only)
        partitions = list(since.revisions or key_range.partitions(dispatcher.partitions))
        self._since = since = _checked_cursor(since, dispatcher)
        lost = self.lost_partitions if self.is_resuming else ()
        if options.is_from_cursor:
            asked = [each for each in partitions if each not in lost]
            positions = {each: at for each, at in since.revisions.items() if each not in lost}
            check_not_rolled_back(positions, await feeds.current_revisions(asked, deadline_s))
        if not since.revisions:
            is_snapshot = since.covered is not None
            subscribe = partial(self._probe if is_snapshot else self._subscribe, feed)
            subscription = await _subscribe_from_now(feeds, partitions, deadline_s, subscribe)
            if not is_snapshot:
                return
            subscription.close()
        if since.covered is None:
            subscription = self._subscribe(feed, since.revisions)
            if not lost:
                await subscription.wait_started(deadline_s - self.loop.time())
            return
        position = WatchPosition(dict(since.revisions), since.covered)
        if since.revisions:  # changes to keys that were already returned come first
            self.inbox.put_position(WatchPosition(dict(since.revisions), since.covered))
        snapshot = InitialScan(
            core, dispatcher, feeds, feed, self.inbox, key_range, position, partitions
        )
        self._subscribe(
            feed, await snapshot.read(deadline_s - self.loop.time(), self._mark_started)
        )

    def _subscribe(self, feed: Feed, positions: Mapping[int, int]) -> FeedSubscription:
        if not self._has_begun.done():
            self.inbox.clear()  # drop the events of a failed attempt: a gap follows them
        self.inbox.put_position(WatchPosition(dict(positions)))
        ranges = self._options.ranges or [(self._since.start, self._since.end)]
        subscription = feed.subscribe(
            ranges, positions, self._deliver, self._fail, events_only=True
        )
        self._subscription = subscription
        self.inbox.on_space = subscription.resume
        return subscription

    def _probe(self, feed: Feed, positions: Mapping[int, int]) -> FeedSubscription:
        """Opens a subscription that discards its events, to probe for a change history.

        Subscribing checks that the partitions keep a history, and makes them start one if they
        do not.
        """
        keys = (self._since.start, self._since.end)
        return feed.subscribe([keys], positions, lambda _update: True, lambda _problem: None)


async def _subscribe_from_now(
    feeds: ClientFeeds,
    partitions: Sequence[int],
    deadline_s: float,
    subscribe: Callable[[Mapping[int, int]], FeedSubscription],
) -> FeedSubscription:
    """Calls `subscribe` with the current revisions, and waits for the subscription to start.

    A partition begins to keep a history of changes only when it is first polled. If the
    history starts after those revisions, this retries with newer revisions. Writes until
    then count as having happened before the watch.
    """
    loop = asyncio.get_running_loop()
    while True:
        subscription = subscribe(await feeds.current_revisions(partitions, deadline_s))
        try:
            await subscription.wait_started(deadline_s - loop.time())
        except HistoryGone:
            if loop.time() > deadline_s:
                raise DeadlineExceeded(
                    "the watch could not start before its timeout; try again, or raise `timeout_s`"
                ) from None
            await asyncio.sleep(HISTORY_RETRY_S)
        except BaseException:
            subscription.close()
            raise
        else:
            return subscription


def _checked_cursor(since: WatchCursor, dispatcher: Dispatcher) -> WatchCursor:
    """Returns `since` with this cluster's id. Raises InvalidArgument for a mismatched cursor."""
    cluster_id = dispatcher.cluster.id
    if since.cluster_id not in ("", cluster_id):
        raise InvalidArgument(
            f"the cursor is for cluster {since.cluster_id}, not {cluster_id}: begin again with "
            "snapshot_and_watch"
        )
    count, last = dispatcher.partitions, max(since.revisions, default=0)
    if last >= count:
        raise InvalidArgument(f"the cursor names partition {last}; there are {count}")
    if since.end == since.start + b"\0":
        dispatcher.cluster.limits.check_key(since.start)
    return replace(since, cluster_id=cluster_id)
