"""Tracks the subscribers of a change stream, and routes events to them. Does no I/O.

The stream is called a *feed*. It tracks each subscriber's position in each partition. All
subscribers that are up to date in a partition share one read of that partition. For a
subscriber that is *behind*, the feed reads the partition separately until the subscriber has
caught up.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from kvstore.client.values import record_of
from kvstore.client.watch.change import Change, ChangeKind
from kvstore.client.watch.key_index import SubscriberIndex, covering_ranges
from kvstore.codec.command import OperationKind
from kvstore.codec.key_ranges import KeyRange, KeyRangeSet, are_within
from kvstore.codec.watch.events import Events, TransactionEvents, decode_events

RANGES_MAX: Final = 64
"""The most ranges in one request. Beyond this, neighbouring ranges are merged."""
NARROW_RANGES_MAX: Final = 1024
"""The limit on ranges for users who may not read the keys between them. No user has more separate
prefixes than this."""
_SUBSCRIBERS_PER_REMOVED: Final = 8
"""The ranges are recomputed only after one subscriber has left per this many remaining subscribers.

So the amortized cost of leaving does not grow with the number of subscribers.
"""

_KINDS: Final = {
    int(OperationKind.PUT): ChangeKind.PUT,
    int(OperationKind.DELETE): ChangeKind.DELETE,
    int(OperationKind.EXPIRE): ChangeKind.EXPIRY,
}


@dataclass(frozen=True, slots=True)
class PartitionProgress:
    """An update for a subscriber: one partition's events since the previous update.

    The events are complete up to `through_revision`.
    """

    partition: int
    events: Sequence[Change[Any]]
    """The events in the subscribed ranges, in order, with full keys and values as stored."""
    through_revision: int
    """All events up to this revision have been delivered, including `events`."""
    through_index: int
    """The log index up to which the events are complete, or 0 if more events follow at once."""
    is_lost: bool = False
    """The stream is interrupted, so there may be unseen events. An update without this flag ends
    the interruption."""
    applied_index: int = 0
    """A session that has seen this index reads nothing older than `events`."""


Deliver = Callable[[PartitionProgress], bool]
"""A non-blocking callback for updates.

Returning False accepts the update, but pauses further updates until `resume`.
"""


@dataclass(slots=True)
class PartitionResponse:
    """The part of a poll response that concerns one partition."""

    partition: int
    after: int
    """The revision after which events were requested."""
    records: Sequence[bytes]
    through: int
    index: int
    """The log index up to which the events are complete, or 0 if more events follow at once."""
    gone_reason: str = ""
    """Why the next events are missing from the partition's history; empty if they are present."""
    has_history: bool = True
    """Whether the partition keeps any history."""
    applied_index: int = 0
    """A session that has seen this index reads nothing older than the events in `records`."""
    is_rolled_back: bool = False
    """Whether the events are missing because the partition is at a revision before `after`."""


class FeedSubscriber:
    """One consumer of a shared change stream: its key ranges, its positions and its callback."""

    __slots__ = ("behind", "deliver", "events_only", "is_full", "polled_ranges", "ranges", "seen")

    def __init__(
        self,
        ranges: Sequence[KeyRange],
        positions: Mapping[int, int],
        deliver: Deliver,
        *,
        events_only: bool,
        ranges_max: int = RANGES_MAX,
    ) -> None:
        """Subscribes to `ranges` after the revisions in `positions`.

        A new subscriber counts as behind in every partition, until it joins the shared stream.
        """
        self.ranges = covering_ranges(ranges, at_most=len(ranges))
        self.polled_ranges = covering_ranges(ranges, ranges_max)
        """The ranges to request, which may be wider than `ranges`."""
        self.deliver = deliver
        self.events_only = events_only
        self.seen = dict(positions)
        """By partition, the revision up to which all events were delivered.

        In partitions where the subscriber is up to date, the feed's position may be further ahead.
        """
        self.behind = set(positions)
        self.is_full = False
        """The subscriber accepts no updates until it resumes."""


class FeedSubscribers:
    """The subscribers of one shared change stream (feed), and the position of that stream."""

    def __init__(self, *, keys_only: bool) -> None:
        self._keys_only = keys_only
        self.positions: dict[int, int] = {}
        """The feed's revision in each partition that has up-to-date subscribers."""
        self._counts: dict[int, int] = {}
        """The number of up-to-date subscribers in each partition."""
        self._current: dict[FeedSubscriber, None] = {}
        """The subscribers that are up to date in at least one partition."""
        self._wanting_progress: dict[FeedSubscriber, None] = {}
        """The subscribers in `_current` that also want progress without events."""
        self._full: list[FeedSubscriber] = []
        self._index: SubscriberIndex[FeedSubscriber] = SubscriberIndex()
        """Maps keys to the subscribers in `_current`."""
        self.ranges_max = RANGES_MAX
        self._ranges: tuple[KeyRange, ...] | None = None
        """The merged ranges of `_current`; None if they must be recomputed."""
        self._added: list[KeyRange] = []
        """The ranges of subscribers that have joined, and are not in `_ranges` yet."""
        self._departures = 0
        """How many subscribers have left since `_ranges` was recomputed."""

    @property
    def ranges(self) -> tuple[KeyRange, ...]:
        """Ranges that cover the keys of all up-to-date subscribers, and possibly more."""
        if self._ranges is None:
            polled = [each for subscriber in self._current for each in subscriber.polled_ranges]
            self._ranges, self._departures = covering_ranges(polled, self.ranges_max), 0
        elif self._added:
            self._ranges = covering_ranges([*self._ranges, *self._added], self.ranges_max)
        self._added.clear()
        return self._ranges

    @property
    def want_progress(self) -> bool:
        """Whether any subscriber that has caught up wants progress reports.

        A progress report says that the revision has advanced although the subscriber's keys
        have not changed.
        """
        return bool(self._wanting_progress)

    def narrow(self, subscribers: Iterable[FeedSubscriber]) -> bool:
        """Narrows polls to the subscribed key ranges, as far as possible.

        By default, neighboring ranges may be merged, so that a poll also covers the keys
        between them. Returns False if the polls were already narrowed.
        """
        if self.ranges_max == NARROW_RANGES_MAX:
            return False
        self.ranges_max, self._ranges = NARROW_RANGES_MAX, None
        for subscriber in subscribers:
            subscriber.polled_ranges = covering_ranges(subscriber.ranges, self.ranges_max)
        return True

    def progress(self, subscriber: FeedSubscriber) -> dict[int, int]:
        """Returns, by partition, the revision up to which the subscriber has all events."""
        # Copy first: other threads call this too, and must not count a delivery in progress.
        through, seen = self.positions.copy(), subscriber.seen.copy()
        behind = subscriber.behind.copy()
        return {
            partition: at if partition in behind else max(at, through.get(partition, at))
            for partition, at in seen.items()
        }

    # --- joining and leaving

    def join(self, subscriber: FeedSubscriber, partition: int) -> bool:
        """Adds `subscriber` to the shared stream of `partition`, and returns True.

        Returns False without adding the subscriber if it lags behind the stream.
        """
        seen = subscriber.seen[partition]
        if seen < self.positions.setdefault(partition, seen):
            return False
        subscriber.behind.discard(partition)
        self._counts[partition] = self._counts.get(partition, 0) + 1
        if subscriber not in self._current:
            self._current[subscriber] = None
            self._index.add(subscriber, subscriber.ranges)
            if self._ranges is not None and not are_within(subscriber.polled_ranges, self._ranges):
                self._added += subscriber.polled_ranges
            if not subscriber.events_only:
                self._wanting_progress[subscriber] = None
        return True

    def leave(self, subscriber: FeedSubscriber, partitions: Iterable[int] | None = None) -> None:
        """Removes a subscriber from the shared stream of `partitions`, or of all partitions."""
        progress = self.progress(subscriber)
        for partition in list(progress if partitions is None else partitions):
            if partition in subscriber.behind:
                continue
            subscriber.seen[partition] = progress[partition]
            subscriber.behind.add(partition)
            self._counts[partition] -= 1
            if not self._counts[partition]:
                del self._counts[partition], self.positions[partition]
        if subscriber in self._current and len(subscriber.behind) == len(subscriber.seen):
            del self._current[subscriber]
            self._wanting_progress.pop(subscriber, None)
            self._index.remove(subscriber, subscriber.ranges)
            self._departures += 1
            if self._departures * _SUBSCRIBERS_PER_REMOVED > len(self._current):
                self._ranges = None

    def detach_full(self) -> None:
        """Removes the subscribers whose buffers are full from the shared change stream.

        Each of them catches up on the missed changes after `resume` is called for it.
        """
        full, self._full = self._full, []
        for subscriber in full:
            self.leave(subscriber)

    def detach_uncovered(
        self, partitions: Iterable[int], ranges: Sequence[KeyRange]
    ) -> list[FeedSubscriber]:
        """Detaches and returns the subscribers whose keys a poll did not cover.

        These subscribers joined the shared stream after the poll was sent, and watch keys
        outside the polled `ranges`. The response may therefore lack their changes.
        """
        new = [
            subscriber
            for subscriber in self._current
            if not are_within(subscriber.polled_ranges, ranges)
        ]
        for subscriber in new:
            self.leave(subscriber, subscriber.seen.keys() & partitions)
        return new

    def up_to_date(self, partition: int) -> list[FeedSubscriber]:
        """Returns the subscribers that are up to date in `partition`."""
        return [subscriber for subscriber in self._current if _is_current(subscriber, partition)]

    # --- delivery

    def deliver_shared(self, response: PartitionResponse) -> None:
        """Delivers a response to all subscribers that are up to date in its partition.

        Raises CodecError if the events are malformed.
        """
        partition, through = response.partition, response.through
        position = self.positions.get(partition)
        if position is None or not response.after <= position <= through:
            return  # no subscriber is left, or another response was newer
        found = self._events_by_subscriber(response, position, self._index.subscribers_of)
        for subscriber, events in found.items():
            if _is_current(subscriber, partition):
                self._deliver(subscriber, response, events, through)
        for subscriber in list(self._wanting_progress):
            if subscriber not in found and _is_current(subscriber, partition):
                self._deliver(subscriber, response, (), through)
        if partition in self.positions:  # unless all have left meanwhile
            self.positions[partition] = through

    def deliver_history(self, subscriber: FeedSubscriber, response: PartitionResponse) -> None:
        """Delivers a response to a subscriber that is behind, and adds it to the shared stream if
        it has now caught up. Raises CodecError if the events are malformed."""
        partition, seen = response.partition, subscriber.seen[response.partition]
        if partition not in subscriber.behind or response.after != seen:
            return
        keys = KeyRangeSet(subscriber.ranges)
        found = self._events_by_subscriber(
            response, seen, lambda key: (subscriber,) if keys.has(key) else ()
        )
        through = max(seen, response.through)
        self._deliver(subscriber, response, found.get(subscriber, ()), through)
        subscriber.seen[partition] = through
        if response.index:
            self.join(subscriber, partition)

    def report_interruption(self, partitions: Iterable[int]) -> None:
        """Tells the subscribers that want progress reports that polling `partitions` failed."""
        for partition in partitions:
            for subscriber in list(self._wanting_progress):
                if _is_current(subscriber, partition):
                    through = max(subscriber.seen[partition], self.positions[partition])
                    subscriber.deliver(PartitionProgress(partition, (), through, 0, is_lost=True))

    def _deliver(
        self,
        subscriber: FeedSubscriber,
        response: PartitionResponse,
        events: Sequence[Change[bytes]],
        through: int,
    ) -> None:
        """Passes a subscriber the `events` that it has not seen. Marks it if its buffer is full."""
        seen = subscriber.seen[response.partition]
        if events and events[0].revision <= seen:
            events = [each for each in events if each.revision > seen]
        if events or not subscriber.events_only:
            # A subscriber that has just joined may be ahead of the others.
            through = max(seen, through)
            update = PartitionProgress(
                response.partition,
                events,
                through,
                response.index,
                applied_index=response.applied_index,
            )
            if not subscriber.deliver(update) and not subscriber.is_full:
                subscriber.is_full = True
                self._full.append(subscriber)
        if events:
            subscriber.seen[response.partition] = events[-1].revision

    def _events_by_subscriber(
        self,
        response: PartitionResponse,
        after: int,
        subscribers_of: Callable[[bytes], tuple[FeedSubscriber, ...]],
    ) -> dict[FeedSubscriber, list[Change[bytes]]]:
        """Returns the events after revision `after`, by subscriber.

        `subscribers_of` finds a key's subscribers.
        """
        found: dict[FeedSubscriber, list[Change[bytes]]] = {}
        for record in response.records:
            events = decode_events(record)
            transactions = _transactions_by_position(events.transactions)
            for position, revision in enumerate(events.revisions):
                if revision > after and (subscribers := subscribers_of(events.keys[position])):
                    made_by = transactions.get(position)
                    change = _build_change(
                        response.partition, events, position, made_by, self._keys_only
                    )
                    for subscriber in subscribers:
                        found.setdefault(subscriber, []).append(change)
        return found


def _is_current(subscriber: FeedSubscriber, partition: int) -> bool:
    return partition in subscriber.seen and partition not in subscriber.behind


def _transactions_by_position(
    transactions: Iterable[TransactionEvents],
) -> dict[int, TransactionEvents]:
    return {
        position: each
        for each in transactions
        for position in range(each.first, each.first + each.events)
    }


def _build_change(
    partition: int,
    events: Events,
    position: int,
    transaction: TransactionEvents | None,
    keys_only: bool,
) -> Change[bytes]:
    kind, key = _KINDS[events.kinds[position]], events.keys[position]
    has_value = kind is ChangeKind.PUT and not keys_only
    previous = events.previous[position] if events.previous is not None else None
    return Change(
        kind,
        key,
        events.arguments[position] if has_value else None,
        events.revisions[position],
        partition,
        None if previous is None else record_of(key, previous),
        None if transaction is None else transaction.id.hex(),
        0 if transaction is None else transaction.writes,
    )
