"""The changes that a near cache hears of, and how far each partition has come by them.

It follows the keys that were read, and some like them. So a client that reads little of a cluster
costs its nodes little, however much others write there.
"""

from __future__ import annotations

import asyncio
import math
from asyncio import Future, Task
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from kvstore.client.cache.near_prefixes import Prefixes
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.transport.retry import backoff_s
from kvstore.client.watch.feed import Feed, Following
from kvstore.client.watch.feeds import feeds_of
from kvstore.errors import ClientClosed, KVStoreError

if TYPE_CHECKING:
    from kvstore.client.dispatch.core import Core
    from kvstore.client.dispatch.routing import Routing
    from kvstore.client.watch.subscribers import PartitionProgress

CHANGES_MAX: Final = 8192
"""So many of the last changes are remembered at least, for answers that were under way."""
OTHERS_MAX: Final = 1024
HURRY_S: Final = 0.1
WIDEN_S_MIN: Final = 0.02
WIDEN_S_MAX: Final = 5.0
"""Keys of other kinds are followed after so long: soon in the beginning, and later together, so
that questions to nodes are not begun anew all the time."""


class NearPartition:
    """How far the stream has come in one partition."""

    __slots__ = (
        "complete_from",
        "floors",
        "heard_s",
        "index",
        "index_revision",
        "known_s",
        "next_complete_from",
        "next_known",
        "note_index",
        "number",
        "revision",
        "write_floors",
    )

    def __init__(self, number: int, revision: int, routing: Routing) -> None:
        self.number = number
        self.floors = routing.floors
        """Of all partitions: the index up to which the client has seen each; see Routing."""
        self.write_floors = routing.write_floors
        self.note_index = routing.note_index
        self.revision = revision
        """All changes up to here were taken."""
        self.index = 0
        """There are no others up to this index of the log."""
        self.index_revision = 0
        """The partition's revision as of that index."""
        self.heard_s = -math.inf
        """When the stream last told anything; minus infinity: it is interrupted."""
        self.known_s = -math.inf
        """All changes were taken that were acknowledged before this time."""
        self.next_known = (0, -math.inf)
        """An index, and the time for which that holds once the stream has come to it."""
        self.complete_from = self.next_complete_from = revision
        """All keys are remembered that changed after this revision; see NearStream.has_changed."""

    def reach(self, index: int, revision: int) -> None:
        """All changes up to `index` were taken, at which the partition's revision was that."""
        if index > self.index:
            self.index, self.index_revision = index, revision
            if self.next_known[0] <= index:
                self.known_s = max(self.known_s, self.next_known[1])

    def know(self, index: int, as_of_s: float) -> None:
        """What was acknowledged before `as_of_s` stands in the log up to `index`."""
        if index <= self.index:
            self.known_s = max(self.known_s, as_of_s)
        elif self.next_known[0] <= self.index:
            self.next_known = (index, as_of_s)


class NearStream:
    """See the module."""

    def __init__(self, core: Core, drop: Callable[[bytes], object]) -> None:
        """`drop` is called for each key that changes."""
        self.partitions: list[NearPartition] = []
        """Empty while it follows nothing."""
        self.turns = 0
        """How often changes came in."""
        self._core = core
        self._clock_s = core.boot_time
        self._drop = drop
        self._changed: dict[int, int] = {}
        """Hashes of keys that changed lately, with the revision of their last change."""
        self._changed_before: dict[int, int] = {}
        """Of those before."""
        self._prefixes = Prefixes()
        """Of the keys that are followed."""
        self._others: dict[bytes, None] = {}
        """Keys that are not, and were read."""
        self._following: Following | None = None
        self._feed: Feed | None = None
        self._problem = "nothing was read yet"
        """Why it follows nothing."""
        self._hurried_s = -math.inf
        self._task: Task[None] | None = None

    @property
    def problem(self) -> str:
        """Why it hears nothing; empty: it does, of some partitions at least."""
        if self._feed is None or any(each.heard_s > 0 for each in self.partitions):
            return self._problem
        return self._problem or self._feed.problem

    def follows(self, dispatcher: Dispatcher, key: bytes) -> bool:
        """Whether it hears of changes of `key`; else it will soon."""
        if self._task is None:
            self._task = dispatcher.loop.create_task(self._run(dispatcher))
        if self._prefixes.cover(key):
            return bool(self.partitions)
        if len(self._others) < OTHERS_MAX:
            self._others[key] = None
        return False

    def hurry(self) -> None:
        """Finds out soon how far the partitions are. Changes of keys that it does not follow move
        them, too, and nodes do not tell of those at once."""
        now_s = self._clock_s()
        if self._following is not None and now_s - self._hurried_s > HURRY_S:
            self._hurried_s = now_s
            self._following.hurry()

    def has_changed(self, key: bytes, partition: NearPartition, revision: int) -> bool:
        """Whether `key` may have changed after `revision`, by what came in so far."""
        name = hash(key)
        last = max(self._changed.get(name, 0), self._changed_before.get(name, 0))
        return revision < max(last, partition.complete_from)

    async def close(self) -> None:
        """Ends it."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait((self._task,))
        self._end("the client is closed")

    async def _run(self, dispatcher: Dispatcher) -> None:
        failures = 0
        while True:
            try:
                await self._follow(dispatcher)
            except ClientClosed:
                return
            except KVStoreError as problem:
                self._end(str(problem))
            failures += 1
            await asyncio.sleep(backoff_s(failures, self._core.random))

    async def _follow(self, dispatcher: Dispatcher) -> None:
        """Follows all partitions from now on; raises why it could not go on."""
        feeds = feeds_of(self._core, dispatcher)
        deadline_s = dispatcher.loop.time() + self._core.timeout_s
        positions = await feeds.now(range(dispatcher.partitions), deadline_s)
        routing = dispatcher.routing
        self.partitions = [NearPartition(each, positions[each], routing) for each in positions]
        self._problem = ""
        self._feed = feed = feeds.feed(keys_only=True)
        failed: Future[None] = dispatcher.loop.create_future()
        began_s = dispatcher.loop.time()
        try:
            while not failed.done():
                if self._others or self._following is None:
                    self._widen(feed, failed)
                pause_s = (dispatcher.loop.time() - began_s) / 10
                pause_s = min(max(pause_s, WIDEN_S_MIN), WIDEN_S_MAX)
                await asyncio.wait((failed,), timeout=pause_s)
            failed.result()
        finally:
            if self._following is not None:
                self._following.close()
                self._following = None

    def _widen(self, feed: Feed, failed: Future[None]) -> None:
        """Follows the keys that were read since, too. It goes on where it stands."""
        for key in self._others:
            self._prefixes.add(key)
        self._others.clear()
        for each in self.partitions:
            # Of the others, it has not heard before.
            each.complete_from = each.next_complete_from = each.revision
        positions = {each.number: each.revision for each in self.partitions}
        if self._following is not None:
            self._following.close()
        self._following = feed.follow(
            self._prefixes.ranges, positions, self._take, failed.set_exception
        )

    def _end(self, problem: str) -> None:
        """Changes may be missed from now on."""
        self._problem = problem
        for partition in self.partitions:
            partition.heard_s = -math.inf
        self.partitions = []

    def _take(self, news: PartitionProgress) -> bool:
        partition = self.partitions[news.partition]
        if news.is_lost:
            partition.heard_s = -math.inf
            return True
        for change in news.events:
            self._drop(change.key)
            self._changed[hash(change.key)] = change.revision
        # Behind what was dropped, and before anything is new enough for it: see find_from_thread.
        self.turns += 1
        partition.revision = news.through_revision
        partition.reach(news.through_index, news.through_revision)
        partition.heard_s = self._clock_s()
        if len(self._changed) > CHANGES_MAX:
            self._forget_changes()
        return True

    def _forget_changes(self) -> None:
        """Forgets the older half."""
        self._changed, self._changed_before = {}, self._changed
        for partition in self.partitions:
            partition.complete_from = partition.next_complete_from
            partition.next_complete_from = partition.revision
