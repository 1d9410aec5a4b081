"""A *feed* is a stream of changes that the up-to-date watches of one client share.

Nodes keep no state for subscribers. The feed long-polls each node for new events in the partitions
that the node leads, in one call for all subscribers. A subscriber that has fallen behind reads the
history separately until it has caught up.

Programs use `AsyncClient.watch`. This is the layer below, for parts of the library that follow many
keys, such as the near cache. A client has one feed for each combination of the options `keys_only`
and `previous`, and `feeds_of` gives access to them.
"""

from __future__ import annotations

import asyncio
from asyncio import Future, Task, TimerHandle
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from functools import partial
from random import Random
from typing import Any, Final

from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.watch.long_poll import LongPoll
from kvstore.client.watch.poll import PollRequests, history_gone
from kvstore.client.watch.subscribers import Deliver, PartitionAnswer, Subscriber, Subscribers
from kvstore.cluster.ids import PartitionId, ReplicaId
from kvstore.codec.byteslist import CodecError
from kvstore.codec.key_ranges import KeyRange, are_within
from kvstore.errors import CorruptionError, KVStoreError, PermissionDenied, Unavailable

WAIT_MS: Final = 4000
"""A node responds after this time even if nothing happened. This reveals a hung node, and keeps the
positions of subscribers within the retained history. Nodes with very many watchers suggest a longer
wait (pace.py), which a feed accepts unless a subscriber needs regular progress."""
INTERVAL_S: Final = 0.004
"""The minimum interval between polls of a node that has events, so that events arrive in
batches."""
PAST_READERS_MAX: Final = 8
"""The number of subscribers that may read the history at the same time; the others wait."""


class Following:
    """A subscription to the changes in some key ranges, returned by `Feed.subscribe`."""

    def __init__(self, feed: Feed, who: Subscriber, fail: Callable[[Exception], None]) -> None:
        self._feed = feed
        self.who = who
        self.fail = fail
        self.is_over = False
        self.untold = set(who.seen)
        """Partitions for which no node has responded yet."""
        self.problem: Exception | None = None
        """The error that was passed to `fail`."""
        self.is_in_doubt = False
        """Whether the subscriber may lack permission, and so polls alone before it rejoins."""
        self._started: Future[None] = asyncio.get_running_loop().create_future()

    async def started(self, timeout_s: float) -> None:
        """Waits until every partition has responded once, or the subscriber's buffer is full.

        Raises the error that ended the subscription, if any, and Unavailable after `timeout_s`.
        """
        done, _ = await asyncio.wait((self._started,), timeout=max(0.0, timeout_s))
        if self.problem is not None:
            raise self.problem
        if not done:
            raise Unavailable(f"no changes can be watched yet: {self._feed.problem}")

    def note_start(self) -> None:
        """Ends `wait_started` if all partitions responded, or the subscriber is full or closed."""
        if not self._started.done() and (not self.untold or self.who.is_full or self.is_over):
            self._started.set_result(None)

    @property
    def progress(self) -> dict[int, int]:
        """For each partition, the revision up to which all events were delivered."""
        return self._feed.subscribers.progress(self.who)

    def resume(self) -> None:
        """Resumes delivery, which paused when the subscriber's callback returned False."""
        self._feed.resume(self)

    def hurry(self) -> None:
        """Polls the partitions for their progress now, instead of waiting for an event."""
        self._feed.subscribers.leave(self.who)
        self.resume()

    def close(self) -> None:
        """Ends the subscription. Idempotent."""
        self._feed.end(self)


class Feed:
    """Polls the nodes for changes and delivers them to subscribers.

    A client has one such change feed for each combination of `keys_only` and `previous`.
    """

    def __init__(
        self, dispatcher: Dispatcher, random: Random, *, keys_only: bool, previous: bool
    ) -> None:
        self.subscribers = Subscribers(keys_only=keys_only)
        self._dispatcher = dispatcher
        self._loop = dispatcher.loop
        self._poll_requests = PollRequests(
            dispatcher, random, keys_only=keys_only, previous=previous
        )
        self._sources = self._poll_requests.sources
        self._pace = self._poll_requests.pace
        self._long_polls: dict[ReplicaId, LongPoll] = {}
        self._arranging: TimerHandle | None = None
        self._arranging_s = 0.0
        """When the timer `_arranging` fires. uvloop's handles do not always report their time."""
        self._followings: dict[Subscriber, Following] = {}
        self._readers: dict[Subscriber, Task[None]] = {}
        """The catch-up tasks of subscribers that are behind."""
        self._turns = asyncio.Semaphore(PAST_READERS_MAX)

    @property
    def problem(self) -> str:
        """The cause of the most recent poll failure."""
        return self._sources.problem

    def follow(
        self,
        ranges: Sequence[KeyRange],
        positions: Mapping[int, int],
        deliver: Deliver,
        fail: Callable[[Exception], None],
        *,
        events_only: bool = False,
    ) -> Following:
        """Subscribes to the changes in `ranges` after the revisions in `positions`.

        `positions` names the partitions to follow. With `events_only`, progress without events is
        not delivered. If the stream cannot continue, `fail` is called once: with HistoryGone if the
        cluster no longer has the next events, with ClusterReplaced or ClientClosed, or with the
        error with which a node refused the poll.
        """
        ranges_max = self.subscribers.ranges_max
        who = Subscriber(ranges, positions, deliver, events_only=events_only, ranges_max=ranges_max)
        following = self._followings[who] = Following(self, who, fail)
        self._pace.end_pause()
        self._join(following)
        self.resume(following)
        self._arrange_soon()
        return following

    def _join(self, following: Following) -> None:
        """Adds a subscriber to the shared stream of each partition in which it is not behind.

        A resumed subscriber that is ahead of the stream must first poll on its own, because the
        partition may have been rolled back.
        """
        who, through = following.who, self.subscribers.through
        for partition in () if following.is_in_doubt else who.behind & through.keys():
            is_valid = partition in following.untold or who.seen[partition] == through[partition]
            if is_valid and self.subscribers.join(who, partition):
                following.untold.discard(partition)

    def resume(self, following: Following) -> None:
        """Unpauses a subscription, and starts a task that reads the history if it is behind."""
        who = following.who
        who.is_full = False
        following.note_start()
        reader = self._readers.get(who)
        if who.behind and not following.is_over and (reader is None or reader.done()):
            self._readers[who] = self._start(self._catch_up(following))

    def end(self, following: Following) -> None:
        """Removes a subscription, and cancels the task that reads the history for it."""
        if following.is_over:
            return
        following.is_over = True
        following.note_start()
        del self._followings[following.who]
        self.subscribers.leave(following.who)
        # Break the callbacks' reference cycles: a busy node rarely runs the garbage collector.
        following.who.deliver, following.fail = lambda _news: True, lambda _problem: None
        reader = self._readers.pop(following.who, None)
        if reader is not None:
            reader.cancel()
        self._arrange_soon()

    def close(self, problem: KVStoreError) -> list[Task[None]]:
        """Fails all subscriptions with `problem`, and returns the cancelled tasks to await."""
        tasks = [each.task for each in self._long_polls.values() if each.task is not None]
        tasks += self._readers.values()
        for following in list(self._followings.values()):
            self._fail(following, problem)
        if self._arranging is not None:
            self._arranging.cancel()
        for task in tasks:
            task.cancel()
        return tasks

    def _fail(self, following: Following, problem: Exception) -> None:
        if not following.is_over:
            following.problem, fail = problem, following.fail
            self.end(following)
            fail(problem)

    def _start(self, job: Coroutine[Any, Any, None]) -> Task[None]:
        task = self._loop.create_task(job)
        task.add_done_callback(self._check)
        return task

    def _check(self, task: Task[None]) -> None:
        """Fails all subscriptions if a task crashed, so that no subscriber waits forever."""
        problem = None if task.cancelled() else task.exception()
        if isinstance(problem, Exception):
            for following in list(self._followings.values()):
                self._fail(following, problem)

    def _take(
        self, replica: ReplicaId, answer: PartitionAnswer, take: Callable[[PartitionAnswer], None]
    ) -> None:
        """Passes `response` to `deliver`. If it is malformed, another replica is polled next."""
        try:
            take(answer)
        except (CodecError, CorruptionError) as problem:
            self._sources.failed([answer.partition], replica, f"its changes are damaged: {problem}")

    # --- subscribers that are up to date

    def _arrange_soon(self, delay_s: float = 0.0) -> None:
        when_s = self._loop.time() + delay_s
        if self._arranging is not None:
            if self._arranging_s <= when_s:
                return
            self._arranging.cancel()
        self._arranging = self._loop.call_at(when_s, self._arrange)
        self._arranging_s = when_s

    def _arrange(self) -> None:
        """Ensures that every partition is being polled, for all subscribed ranges."""
        self._arranging = None
        ready, paused_s = self._pace.ready(self.subscribers.through, self._loop.time())
        wanted, waits_s = self._sources.of(ready)
        for replica in self._long_polls.keys() - wanted.keys():
            self._long_polls.pop(replica).drop()
        for replica, partitions in wanted.items():
            long_poll = self._long_polls.setdefault(replica, LongPoll())
            long_poll.partitions, long_poll.ranges = partitions, self.subscribers.ranges
            is_too_slow = long_poll.is_paced and self.subscribers.want_progress
            if is_too_slow or long_poll.lacks_something():
                grace_s = long_poll.grace_s(self._loop.time())
                if grace_s:
                    self._arrange_soon(grace_s)
                    continue
                long_poll.drop()
            if long_poll.task is None:
                long_poll.task = self._start(self._stream(replica, long_poll))
        if waits_s:
            self._arrange_soon(waits_s)
        if paused_s:
            self._arrange_soon(paused_s)

    async def _stream(self, replica: ReplicaId, long_poll: LongPoll) -> None:
        """Long-polls one node and delivers its events, until a poll fails or leaders move."""
        while True:
            began_s = self._loop.time()
            # Rotate the partitions, because the first ones get the most space in a response.
            partitions = long_poll.partitions = [
                *long_poll.partitions[1:],
                *long_poll.partitions[:1],
            ]
            through = self.subscribers.through
            positions = {each: through[each] for each in partitions if each in through}
            if not positions:
                del self._long_polls[replica]
                return
            ranges = long_poll.ask(positions, began_s)
            # Positions advance only with responses. If polls have gone unanswered for the whole
            # suggested wait, because they keep being restarted, use the short wait.
            is_early = long_poll.unanswered_s(began_s) < self._pace.suggested_s
            long_poll.is_paced = is_early and not self.subscribers.want_progress
            try:
                answers = await self._poll_requests.ask(
                    replica, positions, ranges, WAIT_MS, is_paced=long_poll.is_paced
                )
            except KVStoreError:
                del self._long_polls[replica]
                self._doubt_all(positions)
                return
            long_poll.answered()
            if not are_within(self.subscribers.ranges, ranges):
                long_poll.ranges = self.subscribers.ranges
                for who in self.subscribers.part_with_new(positions, ranges):
                    self._loop.call_soon(self.resume, self._followings[who])
            for answer in answers:
                if answer.gone:
                    self._read_to_each(answer.partition)
                else:
                    self._take(replica, answer, self.subscribers.news)
            self.subscribers.part_with_full()
            untold = positions.keys() - {answer.partition for answer in answers}
            if untold:
                self.subscribers.lost(untold)
                self._pace.pause(untold, self._loop.time())
            if untold or not self._is_well_placed(replica, positions):
                del self._long_polls[replica]
                self._arrange_soon()
                return
            if any(answer.records for answer in answers):
                # Yield to other tasks, even if the interval has already passed.
                await asyncio.sleep(max(0.0, began_s + INTERVAL_S - self._loop.time()))

    def _is_well_placed(self, replica: ReplicaId, partitions: Mapping[int, int]) -> bool:
        """Returns whether `replica` is still the presumed leader of all `partitions`."""
        target = self._dispatcher.routing.target
        return all(target(PartitionId(each)).replica == replica for each in partitions)

    def _doubt_all(self, partitions: Iterable[int]) -> None:
        """Finds out which subscribers made a node refuse the poll that they all share.

        The refusal may concern keys in the gaps between the subscribed ranges, or the keys of one
        subscriber. So the first refusal only narrows the polled ranges. After another refusal, each
        subscriber polls alone and gets its own error.
        """
        if self.subscribers.narrow(self._followings):
            self._arrange_soon()
            return
        for following in self._followings.values():
            following.is_in_doubt = True
        for partition in partitions:
            self._read_to_each(partition)

    def _read_to_each(self, partition: int) -> None:
        """Takes all subscribers off the shared stream of `partition`, so that each polls alone.

        The partition's change history may no longer reach back to the shared position, but still
        contain a subscriber's own position.
        """
        for who in self.subscribers.current(partition):
            self.subscribers.leave(who, [partition])
            self.resume(self._followings[who])

    # --- subscribers that are behind

    async def _catch_up(self, following: Following) -> None:
        """Reads the history for one subscriber until it is up to date or its buffer is full."""
        who = following.who
        while who.behind and not who.is_full:
            before = who.seen.copy()
            async with self._turns:
                self._join(following)  # the shared stream may have started meanwhile
                asked, waits_s = self._sources.of(who.behind)
                jobs = [self._read_past(following, *each) for each in asked.items()]
                await asyncio.gather(*jobs)
            following.note_start()
            if before == who.seen and who.behind:
                await asyncio.sleep(waits_s or INTERVAL_S)
        self._arrange_soon()

    async def _read_past(
        self, following: Following, replica: ReplicaId, partitions: list[int]
    ) -> None:
        """Fetches one batch of missed changes from `replica`, and delivers it to one subscriber."""
        who = following.who
        positions = {partition: who.seen[partition] for partition in partitions}
        try:
            answers = await self._poll_requests.ask(replica, positions, who.asked, 0)
        except KVStoreError as problem:
            is_denied = isinstance(problem, PermissionDenied)
            if not (is_denied and self.subscribers.narrow(self._followings)):
                self._fail(following, problem)
            return
        following.is_in_doubt &= not answers
        for answer in answers:
            if following.is_over:
                return
            if not answer.gone:
                self._take(replica, answer, partial(self.subscribers.past, who))
                following.untold.discard(answer.partition)
            elif answer.keeps_some or answer.partition not in following.untold:
                self._fail(following, history_gone(answer.gone))
            else:
                # A partition begins to keep a history when it is first polled.
                self._sources.not_yet(answer.partition, answer.gone)
        self.subscribers.part_with_full()
        following.note_start()
        if not who.behind.issuperset(positions):
            self._arrange_soon()  # the poll in flight may lack this subscriber's keys
