"""Runs a watch: finds its starting position, then has the shared change stream fill its inbox."""

from __future__ import annotations

import asyncio
from asyncio import Future
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from kvstore.client.dispatch.core import Core
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.scan.ranges import Range
from kvstore.client.watch.feed import Feed, Following
from kvstore.client.watch.feeds import Feeds, feeds_of
from kvstore.client.watch.inbox import Inbox, Place
from kvstore.client.watch.initial_scan import Snapshot
from kvstore.client.watch.poll import require_reached
from kvstore.client.watch.subscribers import PartitionProgress
from kvstore.codec.tokens import WatchCursor
from kvstore.errors import HistoryGone, InvalidArgument

AGAIN_S: Final = 0.01
"""The delay before retrying a partition that has only just begun to keep a history."""


@dataclass(frozen=True, slots=True)
class Watched:
    """The parameters of a watch."""

    since: WatchCursor
    """The key range and, for a resumed watch, the starting position."""
    previous: bool
    keys_only: bool
    timeout_s: float | None
    """The timeout for starting the watch."""

    @property
    def is_from_cursor(self) -> bool:
        """Whether the watch resumes from a saved cursor, which may be ahead of the cluster."""
        return bool(self.since.cluster_id)


class WatchRun:
    """The background work of one watch. It has no reference to the AsyncWatch that reads from it,
    so an abandoned watch can be garbage collected, which closes the run."""

    def __init__(self, core: Core, watched: Watched) -> None:
        self.inbox = Inbox()
        self.loop = asyncio.get_running_loop()
        self._core = core
        self._watched = watched
        self._since = watched.since
        self._following: Following | None = None
        self._has_begun: Future[None] = self.loop.create_future()
        self._task = self.loop.create_task(self._run())

    async def begun(self) -> None:
        """Waits until the starting position is fixed. Raises if the watch could not start."""
        await asyncio.wait((self._has_begun,))
        if self.inbox.problem is not None and self.inbox.first() is None:
            raise self.inbox.problem

    @property
    def place(self) -> WatchCursor:
        """The position after the last change taken. It has no revisions until the watch starts."""
        # Order matters: changes delivered after the feed's progress is read must not count as
        # taken.
        ahead = {} if self._following is None else self._following.progress
        is_all = self.inbox.first() is None and not len(self.inbox)
        place = self.inbox.place
        revisions = place.revisions.copy()
        if is_all and ahead and place.covered is None:
            revisions = {each: max(at, ahead[each]) for each, at in revisions.items()}
        if not revisions:
            return self._since
        return replace(self._since, covered=place.covered, revisions=revisions)

    def close(self) -> None:
        """Stops the watch. Idempotent."""
        self.inbox.end()
        self._task.cancel()
        if self._following is not None:
            self._following.close()

    async def closed(self) -> None:
        """Stops the watch and waits for its task to finish."""
        self.close()
        await asyncio.wait((self._task,))

    def _begin(self) -> None:
        if not self._has_begun.done():
            self._has_begun.set_result(None)
            self.inbox.open()

    def _fail(self, problem: Exception) -> None:
        if self._has_begun.done():
            self.inbox.end(problem)

    def _deliver(self, news: PartitionProgress) -> bool:
        return self.inbox.put(news.events, news.applied_index)

    async def _run(self) -> None:
        try:
            await self._find_beginning()
        except Exception as problem:  # passed on to the reader
            if self._following is not None:
                self._following.close()
            if not self._has_begun.done():
                self.inbox.forget()
            self.inbox.end(problem)
        finally:
            self._begin()

    async def _find_beginning(self) -> None:
        """Finds the starting revisions, runs any initial scan, and subscribes to the changes."""
        core, watched, since = self._core, self._watched, self._since
        dispatcher, deadline_s = await core.begin(watched.timeout_s)
        self.inbox.note_index = dispatcher.routing.note_index
        feeds = feeds_of(core, dispatcher)
        feed = feeds.feed(keys_only=watched.keys_only, previous=watched.previous)
        wanted = Range(since.start, since.end, keys_only=watched.keys_only)
        partitions = list(since.revisions or wanted.partitions(dispatcher.partitions))
        self._since = since = _checked(since, dispatcher)
        if watched.is_from_cursor:
            require_reached(since.revisions, await feeds.now(partitions, deadline_s))
        if not since.revisions:
            is_snapshot = since.covered is not None
            follow = partial(self._probe if is_snapshot else self._follow, feed)
            following = await _from_now(feeds, partitions, deadline_s, follow)
            if not is_snapshot:
                return
            following.close()
        if since.covered is None:
            following = self._follow(feed, since.revisions)
            await following.started(deadline_s - self.loop.time())
            return
        place = Place(dict(since.revisions), since.covered)
        if since.revisions:  # changes to keys that were already returned come first
            self.inbox.mark(Place(dict(since.revisions), since.covered))
        snapshot = Snapshot(core, dispatcher, feeds, feed, self.inbox, wanted, place, partitions)
        self._follow(feed, await snapshot.read(deadline_s - self.loop.time(), self._begin))

    def _follow(self, feed: Feed, positions: Mapping[int, int]) -> Following:
        if not self._has_begun.done():
            self.inbox.forget()  # drop the events of a failed attempt: a gap follows them
        self.inbox.mark(Place(dict(positions)))
        keys = (self._since.start, self._since.end)
        following = feed.follow([keys], positions, self._deliver, self._fail, events_only=True)
        self._following = following
        self.inbox.on_room = following.resume
        return following

    def _probe(self, feed: Feed, positions: Mapping[int, int]) -> Following:
        """Opens a subscription that discards its events.

        It checks that the partitions keep a change history, and makes them start one if not.
        """
        keys = (self._since.start, self._since.end)
        return feed.follow([keys], positions, lambda _news: True, lambda _problem: None)


async def _from_now(
    feeds: Feeds,
    partitions: Sequence[int],
    deadline_s: float,
    follow: Callable[[Mapping[int, int]], Following],
) -> Following:
    """Subscribes at the current revisions with `subscribe`, and waits for that to start.

    A partition begins to keep a history when it is first polled. Writes until then count as
    preceding the watch.
    """
    loop = asyncio.get_running_loop()
    while True:
        following = follow(await feeds.now(partitions, deadline_s))
        try:
            await following.started(deadline_s - loop.time())
        except HistoryGone:
            if loop.time() > deadline_s:
                raise
            await asyncio.sleep(AGAIN_S)
        except BaseException:
            following.close()
            raise
        else:
            return following


def _checked(since: WatchCursor, dispatcher: Dispatcher) -> WatchCursor:
    """Returns `since` with this cluster's id. Raises InvalidArgument for a mismatched cursor."""
    cluster_id = dispatcher.routing.header[0]
    if since.cluster_id not in ("", cluster_id):
        raise InvalidArgument(
            f"the cursor is for cluster {since.cluster_id}, not {cluster_id}: begin again with "
            "snapshot_and_watch"
        )
    count, last = dispatcher.partitions, max(since.revisions, default=0)
    if last >= count:
        raise InvalidArgument(f"the cursor names partition {last}; there are {count}")
    if since.end == since.start + b"\0":
        dispatcher.routing.limits.check_key(since.start)
    return replace(since, cluster_id=cluster_id)
