"""A *feed* is a stream of changes that the up-to-date watches of one client share.

Nodes keep no state for subscribers. The feed long-polls each node for new events in the partitions
that the node leads, in one call for all subscribers. A subscriber that has fallen behind reads the
history separately until it has caught up.

Programs use `AsyncClient.watch`. This is the layer below, for parts of the library that follow many
keys, such as the near cache. A client has one feed for each combination of the options `keys_only`
and `previous`, and `feeds_of` gives access to them.
"""

import asyncio
from asyncio import Future, Task, TimerHandle
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from kvstore.client.dispatch.core import ClientCore
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.rights import fetch_rights
from kvstore.client.watch.poll import EventPoller, LongPoll, history_gone_error
from kvstore.client.watch.subscribers import (
    RANGES_MAX,
    Deliver,
    FeedSubscriber,
    FeedSubscribers,
    PartitionResponse,
)
from kvstore.cluster.errors import WATCHES_DISABLED
from kvstore.cluster.ids import PartitionId, ReplicaId
from kvstore.codec.byteslist import CodecError
from kvstore.codec.key_ranges import KeyRange, are_within
from kvstore.errors import (
    CorruptionError,
    KVStoreError,
    PermissionDenied,
    Unavailable,
    WatchesDisabled,
)

WAIT_MS: Final = 4000
"""A node responds after this time even if nothing happened. This reveals a hung node, and keeps the
positions of subscribers within the retained history. Nodes with very many watchers suggest a longer
wait (throttle.py), which a feed accepts unless a subscriber needs regular progress."""
INTERVAL_S: Final = 0.004
"""The minimum interval between polls of a node that has events, so that events arrive in
batches."""
HISTORY_READERS_MAX: Final = 8
"""The number of subscribers that may read the history at the same time; the others wait."""


def _disabled_error() -> WatchesDisabled:
    return WatchesDisabled(f"{WATCHES_DISABLED}: start all nodes with a history-s other than 0")


class FeedSubscription:
    """A subscription to the changes in some key ranges, returned by `Feed.subscribe`."""

    def __init__(
        self, feed: Feed, subscriber: FeedSubscriber, fail: Callable[[Exception], None]
    ) -> None:
        self._feed = feed
        self.subscriber = subscriber
        self.fail = fail
        self.is_over = False
        self.unconfirmed = set(subscriber.seen)
        """Partitions for which no node has responded yet."""
        self.problem: Exception | None = None
        """The error that was passed to `fail`."""
        self.may_be_denied = False
        """Whether the subscriber may lack permission, and so polls alone before it rejoins."""
        self._began_s = asyncio.get_running_loop().time()
        self._started: Future[None] = asyncio.get_running_loop().create_future()

    async def wait_started(self, timeout_s: float) -> None:
        """Waits until every partition has responded once, or the subscriber's buffer is full.

        Raises the error that ended the subscription, if any, and Unavailable once no changes have
        arrived for `timeout_s`.
        """
        deadline_s = asyncio.get_running_loop().time() + timeout_s
        with suppress(TimeoutError):
            async with self._feed.idle_timeouts.timeout_at(deadline_s, timeout_s):
                await asyncio.wait((self._started,))
        if self.problem is not None:
            raise self.problem
        if not self._started.done():
            if any(map(self._feed._poller.is_disabled, self.unconfirmed)):  # and a node is down
                raise _disabled_error()
            raise Unavailable(f"no changes can be watched yet: {self._feed.problem}")

    def check_started(self) -> None:
        """Lets `wait_started` return if there is nothing more to wait for.

        That is the case once all partitions have responded, the subscriber's buffer is full, or
        the subscription has ended.
        """
        if not self._started.done() and (
            not self.unconfirmed or self.subscriber.is_full or self.is_over
        ):
            self._started.set_result(None)

    @property
    def progress(self) -> dict[int, int]:
        """For each partition, the revision up to which all events were delivered."""
        return self._feed.subscribers.progress(self.subscriber)

    @property
    def is_current(self) -> bool:
        """Whether the subscriber has caught up, and each partition has answered a recent poll."""
        feed, subscriber = self._feed, self.subscriber
        if self.is_over or not subscriber.behind <= self.unconfirmed:
            return False
        # After a pause of the process, no poll has failed yet, but the responses are old.
        recent_s = feed._loop.time() - 2 * feed._throttle.timeout_s(WAIT_MS, is_throttled=True)
        return not any(
            feed.sources.is_failing(each)
            or max(self._began_s, feed.sources.asked_s.get(each, recent_s)) <= recent_s
            for each in subscriber.seen
        )

    def resume(self) -> None:
        """Resumes delivery, which paused when the subscriber's callback returned False."""
        self._feed.resume(self)

    def request_progress(self) -> None:
        """Polls the partitions for their progress now, instead of waiting for an event."""
        self._feed.subscribers.leave(self.subscriber)
        self.resume()

    def close(self) -> None:
        """Ends the subscription. Idempotent."""
        self._feed.unsubscribe(self)


class Feed:
    """Polls the nodes for changes and delivers them to subscribers.

    A client has one such change feed for each combination of `keys_only` and `previous`.
    """

    def __init__(
        self, dispatcher: Dispatcher, core: ClientCore, *, keys_only: bool, previous: bool
    ) -> None:
        self.subscribers = FeedSubscribers(keys_only=keys_only)
        self._dispatcher = dispatcher
        self._core = core
        self._may_read_gaps: bool | None = None
        self._loop = dispatcher.loop
        self._poller = EventPoller(dispatcher, core.random, keys_only=keys_only, previous=previous)
        self.idle_timeouts = self._poller.idle_timeouts
        self.sources = self._poller.sources
        self._throttle = self._poller.throttle
        self._long_polls: dict[ReplicaId, LongPoll] = {}
        self._reconcile_timer: TimerHandle | None = None
        self._reconcile_at_s = 0.0
        """When the timer `_reconcile_timer` fires. uvloop's handles do not always report their
        time."""
        self._subscriptions: dict[FeedSubscriber, FeedSubscription] = {}
        self._readers: dict[FeedSubscriber, Task[None]] = {}
        """The catch-up tasks of subscribers that are behind."""
        self._reader_slots = asyncio.Semaphore(HISTORY_READERS_MAX)

    @property
    def problem(self) -> str:
        """The cause of the most recent poll failure."""
        return self.sources.problem

    def subscribe(
        self,
        ranges: Sequence[KeyRange],
        positions: Mapping[int, int],
        deliver: Deliver,
        fail: Callable[[Exception], None],
        *,
        events_only: bool = False,
    ) -> FeedSubscription:
        """Subscribes to the changes in `ranges` after the revisions in `positions`.

        `positions` also determines which partitions are followed. With `events_only`, `deliver`
        is not called merely to report progress.

        If the stream cannot continue, `fail` is called once. It receives HistoryGone if the
        cluster no longer has the next events. Otherwise it receives ClusterReplaced,
        ClientClosed, or the error from a node that refused the poll.
        """
        ranges_max = self.subscribers.ranges_max
        subscriber = FeedSubscriber(
            ranges, positions, deliver, events_only=events_only, ranges_max=ranges_max
        )
        subscription = self._subscriptions[subscriber] = FeedSubscription(self, subscriber, fail)
        self._throttle.end_pause()
        self._join(subscription)
        self.resume(subscription)
        self._reconcile_soon()
        return subscription

    def _join(self, subscription: FeedSubscription) -> None:
        """Adds a subscriber to the shared stream of each partition in which it is not behind.

        A returning subscriber, which has already had a response for the partition, joins only
        at exactly the stream's position. If it is ahead, it must first poll on its own, because
        the partition may have been rolled back.
        """
        subscriber, through = subscription.subscriber, self.subscribers.positions
        for partition in () if subscription.may_be_denied else subscriber.behind & through.keys():
            is_valid = (
                partition in subscription.unconfirmed
                or subscriber.seen[partition] == through[partition]
            )
            if is_valid and self.subscribers.join(subscriber, partition):
                subscription.unconfirmed.discard(partition)

    def resume(self, subscription: FeedSubscription) -> None:
        """Unpauses a subscription, and starts a task that reads the history if it is behind."""
        subscriber = subscription.subscriber
        subscriber.is_full = False
        subscription.check_started()
        reader = self._readers.get(subscriber)
        if subscriber.behind and not subscription.is_over and (reader is None or reader.done()):
            self._readers[subscriber] = self._start(self._catch_up(subscription))

    def unsubscribe(self, subscription: FeedSubscription) -> None:
        """Removes a subscription, and cancels the task that reads the history for it."""
        if subscription.is_over:
            return
        subscription.is_over = True
        subscription.check_started()
        del self._subscriptions[subscription.subscriber]
        self.subscribers.leave(subscription.subscriber)
        # Break the callbacks' reference cycles: a busy node rarely runs the garbage collector.
        subscription.subscriber.deliver, subscription.fail = (
            lambda _update: True,
            lambda _problem: None,
        )
        reader = self._readers.pop(subscription.subscriber, None)
        if reader is not None:
            reader.cancel()
        self._reconcile_soon()

    def close(self, problem: KVStoreError) -> list[Task[None]]:
        """Fails all subscriptions with `problem`, and returns the cancelled tasks to await."""
        tasks = [each.task for each in self._long_polls.values() if each.task is not None]
        tasks += self._readers.values()
        for subscription in list(self._subscriptions.values()):
            self._fail(subscription, problem)
        if self._reconcile_timer is not None:
            self._reconcile_timer.cancel()
        for task in tasks:
            task.cancel()
        return tasks

    def _fail(self, subscription: FeedSubscription, problem: Exception) -> None:
        if not subscription.is_over:
            subscription.problem, fail = problem, subscription.fail
            self.unsubscribe(subscription)
            fail(problem)

    def _start(self, job: Coroutine[Any, Any, None]) -> Task[None]:
        task = self._loop.create_task(job)
        task.add_done_callback(self._on_task_done)
        return task

    def _on_task_done(self, task: Task[None]) -> None:
        """Fails all subscriptions if a task crashed, so that no subscriber waits forever."""
        problem = None if task.cancelled() else task.exception()
        if isinstance(problem, Exception):
            for subscription in list(self._subscriptions.values()):
                self._fail(subscription, problem)

    def _deliver_or_skip(
        self,
        replica: ReplicaId,
        response: PartitionResponse,
        deliver: Callable[[PartitionResponse], None],
    ) -> None:
        """Passes `response`, which came from `replica`, to `deliver`.

        If the response is malformed, it is skipped, and another replica is polled next.
        """
        try:
            deliver(response)
        except (CodecError, CorruptionError) as problem:
            self.sources.record_failure(
                [response.partition], replica, f"its changes are damaged: {problem}"
            )

    # --- subscribers that are up to date

    def _reconcile_soon(self, delay_s: float = 0.0) -> None:
        when_s = self._loop.time() + delay_s
        if self._reconcile_timer is not None:
            if self._reconcile_at_s <= when_s:
                return
            self._reconcile_timer.cancel()
        self._reconcile_timer = self._loop.call_at(when_s, self._reconcile_polls)
        self._reconcile_at_s = when_s

    def _reconcile_polls(self) -> None:
        """Ensures that every partition is being polled, for all subscribed ranges."""
        self._reconcile_timer = None
        ready, paused_s = self._throttle.ready(self.subscribers.positions, self._loop.time())
        wanted, waits_s = self.sources.assign(ready)
        for replica in self._long_polls.keys() - wanted.keys():
            self._long_polls.pop(replica).drop()
        for replica, partitions in wanted.items():
            long_poll = self._long_polls.setdefault(replica, LongPoll())
            long_poll.partitions, long_poll.ranges = partitions, self.subscribers.ranges
            is_too_slow = long_poll.is_throttled and self.subscribers.want_progress
            if is_too_slow or long_poll.is_outdated():
                grace_s = long_poll.grace_s(self._loop.time())
                if grace_s:
                    self._reconcile_soon(grace_s)
                    continue
                long_poll.drop()
            if long_poll.task is None:
                long_poll.task = self._start(self._poll_node(replica, long_poll))
        if waits_s:
            self._reconcile_soon(waits_s)
        if paused_s:
            self._reconcile_soon(paused_s)

    async def _poll_node(self, replica: ReplicaId, long_poll: LongPoll) -> None:
        """Long-polls one node and delivers its events, until a poll fails or leaders move."""
        while True:
            began_s = self._loop.time()
            # Rotate the partitions, because the first ones get the most space in a response.
            partitions = long_poll.partitions = [
                *long_poll.partitions[1:],
                *long_poll.partitions[:1],
            ]
            through = self.subscribers.positions
            positions = {each: through[each] for each in partitions if each in through}
            if not positions:
                del self._long_polls[replica]
                return
            ranges = long_poll.record_send(positions, began_s)
            # Positions advance only with responses. If polls have gone unanswered for the whole
            # suggested wait, because they keep being restarted, use the short wait.
            is_early = long_poll.unanswered_s(began_s) < self._throttle.suggested_s
            long_poll.is_throttled = is_early and not self.subscribers.want_progress
            try:
                await self._check_gaps(ranges)
                responses = await self._poller.poll(
                    replica, positions, ranges, WAIT_MS, is_throttled=long_poll.is_throttled
                )
            except KVStoreError as problem:
                forbidden = await self._forbidden_subscriptions(problem)
                del self._long_polls[replica]
                for each in forbidden:
                    self._fail(each, PermissionDenied("the user may not read the watched keys"))
                self._on_shared_poll_refused(positions)
                return
            long_poll.record_finish()
            if not are_within(self.subscribers.ranges, ranges):
                long_poll.ranges = self.subscribers.ranges
                for subscriber in self.subscribers.detach_uncovered(positions, ranges):
                    self._loop.call_soon(self.resume, self._subscriptions[subscriber])
            for response in responses:
                if response.gone_reason:
                    self._detach_all(response.partition)
                else:
                    self._deliver_or_skip(replica, response, self.subscribers.deliver_shared)
            self.subscribers.detach_full()
            unserved = positions.keys() - {response.partition for response in responses}
            if unserved:
                self.subscribers.report_interruption(unserved)
                self._throttle.pause(unserved, self._loop.time())
            if unserved or not self._leads_all(replica, positions):
                del self._long_polls[replica]
                self._reconcile_soon()
                return
            if any(response.records for response in responses):
                # Yield to other tasks, even if the interval has already passed.
                await asyncio.sleep(max(0.0, began_s + INTERVAL_S - self._loop.time()))

    async def _check_gaps(self, ranges: Sequence[KeyRange]) -> None:
        """Raises PermissionDenied if `ranges` may have been merged across keys that the user may
        not read. A node would refuse that poll too, and log it as the user's attempt."""
        if len(ranges) == RANGES_MAX == self.subscribers.ranges_max:
            if self._may_read_gaps is None:
                self._may_read_gaps = (await fetch_rights(self._core)).reads.has_all_keys
            if not self._may_read_gaps and self.subscribers.ranges_max == RANGES_MAX:
                raise PermissionDenied("the user may not read the keys between the watched ones")

    async def _forbidden_subscriptions(self, problem: KVStoreError) -> list[FeedSubscription]:
        """Returns the subscriptions whose keys the user may no longer read, after a poll has failed
        with `problem`. A node would log each further poll for them as the user's attempt."""
        if not isinstance(problem, PermissionDenied):
            return []
        try:
            reads = (await fetch_rights(self._core)).reads
        except KVStoreError:
            return []  # the next poll of each subscriber finds out
        return [
            subscription
            for subscriber, subscription in self._subscriptions.items()
            if not all(reads.has_range(*each) for each in subscriber.ranges)
        ]

    def _leads_all(self, replica: ReplicaId, partitions: Mapping[int, int]) -> bool:
        """Returns whether `replica` is still the presumed leader of all `partitions`."""
        target = self._dispatcher.cluster.presumed_leader
        return all(target(PartitionId(each)).replica == replica for each in partitions)

    def _on_shared_poll_refused(self, partitions: Iterable[int]) -> None:
        """Handles a node's refusal of the poll that all subscribers share.

        The node may have refused one subscriber's keys, or keys that the poll covers only
        because they lie between the subscribed ranges. So after the first refusal, the poll is
        narrowed to leave out those gaps. If it is refused again, each subscriber polls
        separately, so that the error reaches only the subscribers that caused it.
        """
        if self.subscribers.narrow(self._subscriptions):
            self._reconcile_soon()
            return
        for subscription in self._subscriptions.values():
            subscription.may_be_denied = True
        for partition in partitions:
            self._detach_all(partition)

    def _detach_all(self, partition: int) -> None:
        """Takes all subscribers off the shared stream of `partition`, so that each polls alone.

        This helps when the partition's history of changes no longer reaches back to the
        position of the shared stream. The history may still reach back to the position of an
        individual subscriber.
        """
        for subscriber in self.subscribers.up_to_date(partition):
            self.subscribers.leave(subscriber, [partition])
            self.resume(self._subscriptions[subscriber])

    # --- subscribers that are behind

    async def _catch_up(self, subscription: FeedSubscription) -> None:
        """Reads the history for one subscriber until it is up to date or its buffer is full."""
        subscriber = subscription.subscriber
        while subscriber.behind and not subscriber.is_full:
            before = subscriber.seen.copy()
            async with self._reader_slots:
                self._join(subscription)  # the shared stream may have started meanwhile
                by_replica, waits_s = self.sources.assign(subscriber.behind)
                jobs = [self._read_history(subscription, *each) for each in by_replica.items()]
                await asyncio.gather(*jobs)
            subscription.check_started()
            if before == subscriber.seen and subscriber.behind:
                await asyncio.sleep(waits_s or INTERVAL_S)
        self._reconcile_soon()

    async def _read_history(
        self, subscription: FeedSubscription, replica: ReplicaId, partitions: list[int]
    ) -> None:
        """Fetches one batch of missed changes from `replica`, and delivers it to one subscriber."""
        subscriber = subscription.subscriber
        positions = {partition: subscriber.seen[partition] for partition in partitions}
        try:
            await self._check_gaps(subscriber.polled_ranges)
            responses = await self._poller.poll(replica, positions, subscriber.polled_ranges, 0)
        except KVStoreError as problem:
            is_denied = isinstance(problem, PermissionDenied)
            if not (is_denied and self.subscribers.narrow(self._subscriptions)):
                self._fail(subscription, problem)
            return
        subscription.may_be_denied &= not responses
        for response in responses:
            if subscription.is_over:
                return
            if not response.gone_reason:
                self._deliver_or_skip(
                    replica, response, partial(self.subscribers.deliver_history, subscriber)
                )
                subscription.unconfirmed.discard(response.partition)
            elif response.has_history or response.partition not in subscription.unconfirmed:
                reason, is_rolled_back = response.gone_reason, response.is_rolled_back
                self._fail(subscription, history_gone_error(reason, is_rolled_back=is_rolled_back))
            elif self._poller.is_disabled(response.partition):
                self._fail(subscription, _disabled_error())
            else:
                # A partition begins to keep a history when it is first polled.
                self.sources.record_no_history(response.partition, response.gone_reason)
        self.subscribers.detach_full()
        subscription.check_started()
        if not subscriber.behind.issuperset(positions):
            # The poll in flight may lack this subscriber's keys. Reconciling walks all partitions,
            # so wait for the responses of other nodes; the last one reconciles at once.
            self._reconcile_soon(INTERVAL_S)
