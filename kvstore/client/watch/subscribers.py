"""Tracks a change stream's subscribers and positions, and routes events to them. Does no I/O.

The stream (*feed*) reads each partition once for all subscribers that are up to date there. The
others are *behind* in that partition: the feed reads it separately for each of them until they
catch up.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from kvstore.client.values import record_of
from kvstore.client.watch.change import Change, ChangeKind
from kvstore.client.watch.key_index import KeyIndex, united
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
    """An update from one partition: everything since the previous update, up to a revision."""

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
class PartitionAnswer:
    """The part of a poll response that concerns one partition."""

    partition: int
    after: int
    """The revision after which events were requested."""
    records: Sequence[bytes]
    through: int
    index: int
    """The log index up to which the events are complete, or 0 if more events follow at once."""
    gone: str = ""
    """Why the next events are missing from the partition's history; empty if they are present."""
    keeps_some: bool = True
    """Whether the partition keeps any history."""
    applied_index: int = 0
    """A session that has seen this index reads nothing older than the events in `records`."""


class Subscriber:
    """One consumer of a shared change stream: its key ranges, its positions and its callback."""

    __slots__ = ("asked", "behind", "deliver", "events_only", "is_full", "ranges", "seen")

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
        self.ranges = united(ranges, at_most=len(ranges))
        self.asked = united(ranges, ranges_max)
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


class Subscribers:
    """The subscribers of one shared change stream (feed), and the position of that stream."""

    def __init__(self, *, keys_only: bool) -> None:
        self._keys_only = keys_only
        self.through: dict[int, int] = {}
        """The feed's revision in each partition that has up-to-date subscribers."""
        self._numbers: dict[int, int] = {}
        """The number of up-to-date subscribers in each partition."""
        self._current: dict[Subscriber, None] = {}
        """The subscribers that are up to date in at least one partition."""
        self._eager: dict[Subscriber, None] = {}
        """The subscribers in `_current` that also want progress without events."""
        self._full: list[Subscriber] = []
        self._index: KeyIndex[Subscriber] = KeyIndex()
        """Maps keys to the subscribers in `_current`."""
        self.ranges_max = RANGES_MAX
        self._ranges: tuple[KeyRange, ...] | None = None
        """The merged ranges of `_current`; None if they must be recomputed."""
        self._added: list[KeyRange] = []
        """The ranges of subscribers that have joined, and are not in `_ranges` yet."""
        self._left = 0
        """How many subscribers have left since `_ranges` was recomputed."""

    @property
    def ranges(self) -> tuple[KeyRange, ...]:
        """Ranges that cover the keys of all up-to-date subscribers, and possibly more."""
        if self._ranges is None:
            asked = [each for who in self._current for each in who.asked]
            self._ranges, self._left = united(asked, self.ranges_max), 0
        elif self._added:
            self._ranges = united([*self._ranges, *self._added], self.ranges_max)
        self._added.clear()
        return self._ranges

    @property
    def want_progress(self) -> bool:
        """Whether an up-to-date subscriber wants progress reports while its keys do not change."""
        return bool(self._eager)

    def narrow(self, everybody: Iterable[Subscriber]) -> bool:
        """Makes polls stop covering the gaps between subscribed ranges, as far as possible.

        Returns False if that was done before.
        """
        if self.ranges_max == NARROW_RANGES_MAX:
            return False
        self.ranges_max, self._ranges = NARROW_RANGES_MAX, None
        for who in everybody:
            who.asked = united(who.ranges, self.ranges_max)
        return True

    def progress(self, who: Subscriber) -> dict[int, int]:
        """Returns, by partition, the revision up to which the subscriber has all events."""
        # Copy first: other threads call this too, and must not count a delivery in progress.
        through, seen = self.through.copy(), who.seen.copy()
        behind = who.behind.copy()
        return {
            partition: at if partition in behind else max(at, through.get(partition, at))
            for partition, at in seen.items()
        }

    # --- joining and leaving

    def join(self, who: Subscriber, partition: int) -> bool:
        """Adds a subscriber to the shared stream of `partition`. Returns False if it is behind."""
        seen = who.seen[partition]
        if seen < self.through.setdefault(partition, seen):
            return False
        who.behind.discard(partition)
        self._numbers[partition] = self._numbers.get(partition, 0) + 1
        if who not in self._current:
            self._current[who] = None
            self._index.add(who, who.ranges)
            if self._ranges is not None and not are_within(who.asked, self._ranges):
                self._added += who.asked
            if not who.events_only:
                self._eager[who] = None
        return True

    def leave(self, who: Subscriber, partitions: Iterable[int] | None = None) -> None:
        """Removes a subscriber from the shared stream of `partitions`, or of all partitions."""
        progress = self.progress(who)
        for partition in list(progress if partitions is None else partitions):
            if partition in who.behind:
                continue
            who.seen[partition] = progress[partition]
            who.behind.add(partition)
            self._numbers[partition] -= 1
            if not self._numbers[partition]:
                del self._numbers[partition], self.through[partition]
        if who in self._current and len(who.behind) == len(who.seen):
            del self._current[who]
            self._eager.pop(who, None)
            self._index.remove(who, who.ranges)
            self._left += 1
            if self._left * _SUBSCRIBERS_PER_REMOVED > len(self._current):
                self._ranges = None

    def part_with_full(self) -> None:
        """Removes subscribers with full buffers from the shared stream.

        They catch up after `resume`.
        """
        full, self._full = self._full, []
        for who in full:
            self.leave(who)

    def part_with_new(
        self, partitions: Iterable[int], ranges: Sequence[KeyRange]
    ) -> list[Subscriber]:
        """Removes from the shared stream, and returns, the subscribers that a poll did not cover.

        Their keys are outside the polled `ranges` because they joined after the request was sent,
        so the response may lack their changes.
        """
        new = [who for who in self._current if not are_within(who.asked, ranges)]
        for who in new:
            self.leave(who, who.seen.keys() & partitions)
        return new

    def current(self, partition: int) -> list[Subscriber]:
        """Returns the subscribers that are up to date in `partition`."""
        return [who for who in self._current if _is_current(who, partition)]

    # --- delivery

    def news(self, answer: PartitionAnswer) -> None:
        """Delivers a response to all subscribers that are up to date in its partition.

        Raises CodecError if the events are malformed.
        """
        partition, through = answer.partition, answer.through
        stands = self.through.get(partition)
        if stands is None or not answer.after <= stands <= through:
            return  # no subscriber is left, or another response was newer
        found = self._events(answer, stands, self._index.at)
        for who, events in found.items():
            if _is_current(who, partition):
                self._deliver(who, answer, events, through)
        for who in list(self._eager):
            if who not in found and _is_current(who, partition):
                self._deliver(who, answer, (), through)
        if partition in self.through:  # unless all have left meanwhile
            self.through[partition] = through

    def past(self, who: Subscriber, answer: PartitionAnswer) -> None:
        """Delivers a response to a subscriber that is behind, and adds it to the shared stream if
        it has now caught up. Raises CodecError if the events are malformed."""
        partition, seen = answer.partition, who.seen[answer.partition]
        if partition not in who.behind or answer.after != seen:
            return
        keys = KeyRangeSet(who.ranges)
        found = self._events(answer, seen, lambda key: (who,) if keys.has(key) else ())
        through = max(seen, answer.through)
        self._deliver(who, answer, found.get(who, ()), through)
        who.seen[partition] = through
        if answer.index:
            self.join(who, partition)

    def lost(self, partitions: Iterable[int]) -> None:
        """Tells the subscribers that want progress reports that polling `partitions` failed."""
        for partition in partitions:
            for who in list(self._eager):
                if _is_current(who, partition):
                    through = max(who.seen[partition], self.through[partition])
                    who.deliver(PartitionProgress(partition, (), through, 0, is_lost=True))

    def _deliver(
        self,
        who: Subscriber,
        answer: PartitionAnswer,
        events: Sequence[Change[bytes]],
        through: int,
    ) -> None:
        """Passes a subscriber the `events` that it has not seen. Marks it if its buffer is full."""
        seen = who.seen[answer.partition]
        if events and events[0].revision <= seen:
            events = [each for each in events if each.revision > seen]
        if events or not who.events_only:
            # A subscriber that has just joined may be ahead of the others.
            through = max(seen, through)
            news = PartitionProgress(
                answer.partition, events, through, answer.index, applied_index=answer.applied_index
            )
            if not who.deliver(news) and not who.is_full:
                who.is_full = True
                self._full.append(who)
        if events:
            who.seen[answer.partition] = events[-1].revision

    def _events(
        self, answer: PartitionAnswer, after: int, whose: Callable[[bytes], tuple[Subscriber, ...]]
    ) -> dict[Subscriber, list[Change[bytes]]]:
        """Returns the events after revision `after`, by subscriber.

        `subscribers_of` finds a key's subscribers.
        """
        found: dict[Subscriber, list[Change[bytes]]] = {}
        for record in answer.records:
            events = decode_events(record)
            transactions = _by_place(events.transactions)
            for place, revision in enumerate(events.revisions):
                if revision > after and (subscribers := whose(events.keys[place])):
                    made_by = transactions.get(place)
                    change = _change(answer.partition, events, place, made_by, self._keys_only)
                    for who in subscribers:
                        found.setdefault(who, []).append(change)
        return found


def _is_current(who: Subscriber, partition: int) -> bool:
    return partition in who.seen and partition not in who.behind


def _by_place(transactions: Iterable[TransactionEvents]) -> dict[int, TransactionEvents]:
    return {
        place: each
        for each in transactions
        for place in range(each.first, each.first + each.events)
    }


def _change(
    partition: int,
    events: Events,
    place: int,
    transaction: TransactionEvents | None,
    keys_only: bool,
) -> Change[bytes]:
    kind, key = _KINDS[events.kinds[place]], events.keys[place]
    has_value = kind is ChangeKind.PUT and not keys_only
    previous = events.previous[place] if events.previous is not None else None
    return Change(
        kind,
        key,
        events.arguments[place] if has_value else None,
        events.revisions[place],
        partition,
        None if previous is None else record_of(key, previous),
        None if transaction is None else transaction.id.hex(),
        0 if transaction is None else transaction.writes,
    )
