"""Who follows a feed, how far each has come, and which events are whose. It does no I/O.

A feed reads each partition once for all who are up to date there. Others are *behind* in that
partition: the feed reads it for each of them alone, until they have caught up with the rest.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from kvstore.client.values import record_of
from kvstore.client.watch.change import Change, ChangeKind
from kvstore.client.watch.key_index import KeyIndex, KeyRange, are_within, united
from kvstore.codec.command import OperationKind
from kvstore.codec.events import Events, TransactionEvents, decode_events

RANGES_MAX: Final = 64
"""In one question; if there are more, neighbours are asked for as one."""
NARROW_RANGES_MAX: Final = 1024
"""The same for users who may not read what lies between. Users have no more separate prefixes."""
_FOLLOWERS_PER_LEFT: Final = 8
"""The feed still asks for the keys of followers that have left, until there is one of them for so
many that remain. So the cost of leaving does not grow with the number of followers."""

_KINDS: Final = {
    int(OperationKind.PUT): ChangeKind.PUT,
    int(OperationKind.DELETE): ChangeKind.DELETE,
    int(OperationKind.EXPIRE): ChangeKind.EXPIRY,
}


@dataclass(frozen=True, slots=True)
class PartitionProgress:
    """News of one partition: all that happened there after the last news, up to a revision."""

    partition: int
    events: Sequence[Change[Any]]
    """Those in the ranges that are followed, in order, with whole keys and stored values."""
    through_revision: int
    """All events up to here were delivered, these included."""
    through_index: int
    """The last entry of the partition's log that was applied when that was all there was; 0: there
    is more to come at once."""
    is_lost: bool = False
    """The stream is interrupted: there may be events of which nothing is known yet. News without
    this end that."""
    applied_index: int = 0
    """A session that has seen this index reads nothing older than `events`."""


Deliver = Callable[[PartitionProgress], bool]
"""Takes news, at once and without waiting. False: these were taken, but no more until `resume`."""


@dataclass(slots=True)
class PartitionAnswer:
    """What a node said of one partition."""

    partition: int
    after: int
    """The revision behind which it was asked."""
    records: Sequence[bytes]
    through: int
    index: int
    """See PartitionProgress."""
    gone: str = ""
    """Why the partition cannot tell what comes next, if it cannot."""
    keeps_some: bool = True
    """Whether it keeps any events."""
    applied_index: int = 0
    """See PartitionProgress."""


class Subscriber:
    """Somebody who follows some ranges."""

    __slots__ = ("asked", "behind", "deliver", "events_only", "index", "is_full", "ranges", "seen")

    def __init__(
        self,
        ranges: Sequence[KeyRange],
        positions: Mapping[int, int],
        deliver: Deliver,
        *,
        events_only: bool,
        ranges_max: int = RANGES_MAX,
    ) -> None:
        """See Feed.follow."""
        self.ranges = united(ranges, at_most=len(ranges))
        self.asked = united(ranges, ranges_max)
        """The ranges, or somewhat more, as questions name them."""
        self.index: KeyIndex[Subscriber] = KeyIndex()
        self.index.add(self, self.ranges)
        self.deliver = deliver
        self.events_only = events_only
        self.seen = dict(positions)
        """By partition, the revision up to which it was given everything; where it is up to date,
        it may have come further with the feed."""
        self.behind = set(positions)
        self.is_full = False
        """It takes nothing for now."""


class Subscribers:
    """All of one feed."""

    def __init__(self, *, keys_only: bool) -> None:
        self._keys_only = keys_only
        self.through: dict[int, int] = {}
        """By partition in which somebody is up to date: how far the feed has come."""
        self._numbers: dict[int, int] = {}
        """How many are up to date there."""
        self._current: dict[Subscriber, None] = {}
        """Those who are up to date somewhere."""
        self._eager: dict[Subscriber, None] = {}
        """Those among them who want to hear of progress, too."""
        self._full: list[Subscriber] = []
        self._index: KeyIndex[Subscriber] = KeyIndex()
        """Of those who are up to date somewhere."""
        self.ranges_max = RANGES_MAX
        self._ranges: tuple[KeyRange, ...] | None = None
        """None: they have to be united anew, from those of all followers."""
        self._added: list[KeyRange] = []
        """The ranges of followers that have joined since, and are not in `_ranges` yet."""
        self._left = 0
        """How many followers have left since `_ranges` were united anew."""

    @property
    def ranges(self) -> tuple[KeyRange, ...]:
        """All that somebody is interested in who is up to date somewhere, or somewhat more."""
        if self._ranges is None:
            asked = [each for who in self._current for each in who.asked]
            self._ranges, self._left = united(asked, self.ranges_max), 0
        elif self._added:
            self._ranges = united([*self._ranges, *self._added], self.ranges_max)
        self._added.clear()
        return self._ranges

    def narrow(self, everybody: Iterable[Subscriber]) -> bool:
        """Has nothing asked for from now on that nobody follows. False: that is so already."""
        if self.ranges_max == NARROW_RANGES_MAX:
            return False
        self.ranges_max, self._ranges = NARROW_RANGES_MAX, None
        for who in everybody:
            who.asked = united(who.ranges, self.ranges_max)
        return True

    def progress(self, who: Subscriber) -> dict[int, int]:
        """By partition, the revision up to which `who` was given everything."""
        # Copied first: threads ask, too, and what the feed delivers counts only afterwards.
        through, seen = self.through.copy(), who.seen.copy()
        behind = who.behind.copy()
        return {
            partition: at if partition in behind else max(at, through.get(partition, at))
            for partition, at in seen.items()
        }

    # --- coming and going

    def join(self, who: Subscriber, partition: int) -> bool:
        """Has `who` go on with the others, unless these are ahead."""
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
        """Has `who` be behind in `partitions`, or in all."""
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
            if self._left * _FOLLOWERS_PER_LEFT > len(self._current):
                self._ranges = None

    def part_with_full(self) -> None:
        """Has those leave who take nothing for now: they are read to alone once they `resume`."""
        full, self._full = self._full, []
        for who in full:
            self.leave(who)

    def part_with_new(
        self, partitions: Iterable[int], ranges: Sequence[KeyRange]
    ) -> list[Subscriber]:
        """Has those leave whose keys are not in `ranges`, for which an answer has come: they joined
        after the question, and the answer may lack their changes. Gives them."""
        new = [who for who in self._current if not are_within(who.asked, ranges)]
        for who in new:
            self.leave(who, who.seen.keys() & partitions)
        return new

    def current(self, partition: int) -> list[Subscriber]:
        """Those who are up to date in `partition`."""
        return [who for who in self._current if _is_current(who, partition)]

    # --- news

    def news(self, answer: PartitionAnswer) -> None:
        """Delivers an answer to all who are up to date in its partition.

        Raises CodecError where it does not follow its format.
        """
        partition, through = answer.partition, answer.through
        stands = self.through.get(partition)
        if stands is None or not answer.after <= stands <= through:
            return  # nobody is interested any more, or others have told more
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
        """Delivers an answer to one who is behind in its partition, and lets him join the others
        where that was all there was. Raises CodecError."""
        partition, seen = answer.partition, who.seen[answer.partition]
        if partition not in who.behind or answer.after != seen:
            return
        events = self._events(answer, seen, who.index.at).get(who, ())
        through = max(seen, answer.through)
        self._deliver(who, answer, events, through)
        who.seen[partition] = through
        if answer.index:
            self.join(who, partition)

    def lost(self, partitions: Iterable[int]) -> None:
        """Tells those who want to know that the stream of `partitions` is interrupted."""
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
        seen = who.seen[answer.partition]
        if events and events[0].revision <= seen:
            events = [each for each in events if each.revision > seen]
        if events or not who.events_only:
            # One that has just joined may have come further than the others.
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
        """The events behind `after`, for each of those whom `whose` names for their keys."""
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
