"""The work behind a watch: finds out where it begins, and has the feed fill its inbox."""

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
"""Before a partition is asked again that has only just begun to keep changes."""


@dataclass(frozen=True, slots=True)
class Watched:
    """What a watch is to give."""

    since: WatchCursor
    """Its keys, and where it begins, if it goes on."""
    previous: bool
    keys_only: bool
    timeout_s: float | None
    """For the beginning."""

    @property
    def is_from_cursor(self) -> bool:
        """Whether its positions were saved earlier, so that they may be ahead of the cluster."""
        return bool(self.since.cluster_id)


class WatchRun:
    """One watch under way. It does not know the AsyncWatch that reads from it: so one that nobody
    holds any more ends."""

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
        """Waits until it is clear where the watch begins; raises what kept it from that."""
        await asyncio.wait((self._has_begun,))
        if self.inbox.problem is not None and self.inbox.first() is None:
            raise self.inbox.problem

    @property
    def place(self) -> WatchCursor:
        """Behind what the reader has taken; it has no revisions before the watch has begun."""
        # In this order: what is delivered after the first look is no progress of the reader yet.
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
        """Ends it; may be called twice."""
        self.inbox.end()
        self._task.cancel()
        if self._following is not None:
            self._following.close()

    async def closed(self) -> None:
        """Waits until nothing is left of it."""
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
        except Exception as problem:  # for the reader
            if self._following is not None:
                self._following.close()
            if not self._has_begun.done():
                self.inbox.forget()
            self.inbox.end(problem)
        finally:
            self._begin()

    async def _find_beginning(self) -> None:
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
        if since.revisions:  # first come changes of the keys that were given before
            self.inbox.mark(Place(dict(since.revisions), since.covered))
        snapshot = Snapshot(core, dispatcher, feeds, feed, self.inbox, wanted, place, partitions)
        self._follow(feed, await snapshot.read(deadline_s - self.loop.time(), self._begin))

    def _follow(self, feed: Feed, positions: Mapping[int, int]) -> Following:
        if not self._has_begun.done():
            self.inbox.forget()  # what a try has heard that failed: there is a gap behind it
        self.inbox.mark(Place(dict(positions)))
        keys = (self._since.start, self._since.end)
        following = feed.follow([keys], positions, self._deliver, self._fail, events_only=True)
        self._following = following
        self.inbox.on_room = following.resume
        return following

    def _probe(self, feed: Feed, positions: Mapping[int, int]) -> Following:
        """Only finds out whether changes are kept, and has the partitions begin to keep them."""
        keys = (self._since.start, self._since.end)
        return feed.follow([keys], positions, lambda _news: True, lambda _problem: None)


async def _from_now(
    feeds: Feeds,
    partitions: Sequence[int],
    deadline_s: float,
    follow: Callable[[Mapping[int, int]], Following],
) -> Following:
    """What `follow` gives for the revisions of now, once that has started.

    A partition begins to keep changes when it is first asked for them. What is written until then
    is before the watch.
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
    """`since` in this cluster; raises InvalidArgument where it is of another one."""
    cluster_id = dispatcher.routing.header[0]
    if since.cluster_id not in ("", cluster_id):
        raise InvalidArgument(
            f"the cursor is of cluster {since.cluster_id}, not {cluster_id}: begin again with "
            "snapshot_and_watch"
        )
    count, last = dispatcher.partitions, max(since.revisions, default=0)
    if last >= count:
        raise InvalidArgument(f"the cursor names partition {last}; there are {count}")
    if since.end == since.start + b"\0":
        dispatcher.routing.limits.check_key(since.start)
    return replace(since, cluster_id=cluster_id)
