"""One long-poll call for the events of some partitions, and its response."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import IntEnum, unique
from typing import Final

from kvstore.cluster.ids import GroupId, ReplicaId
from kvstore.codec.watch.event_choice import encode_some
from kvstore.codec.watch.events import Events, decode_events
from kvstore.errors import HistoryGone
from kvstore.replica.replica import Replica
from kvstore.replica.watch.key_ranges import KeyRanges
from kvstore.storage.state.partition_state import PartitionState

ANSWER_BYTES_MAX: Final = 4 << 20
"""The size limit of a response, unless it holds a single entry's events. Clients poll again."""


@unique
class EventsStatus(IntEnum):
    """The outcome of a watcher's long poll for one partition.

    The numbers match PartitionEvents.Status in proto/.
    """

    OK = 1
    GONE = 2
    """The partition's history does not go back to the requested revision, or there is
    no history."""
    ELSEWHERE = 3
    """This node has no replica that can answer."""


@dataclass(slots=True)
class FoundEvents:
    """One partition's part of the response to a watcher's long poll: events, and progress."""

    status: EventsStatus = EventsStatus.OK
    events: list[bytes] = field(default_factory=list)
    """The encoded events, one item per log entry (codec/watch/events.py)."""
    through: int = 0
    """With these events, the caller has every matching event up to this revision."""
    index: int = 0
    """The applied index as of which the events are complete; 0 if more events follow."""
    applied_index: int = 0
    """A replica that has applied this index has all of `events`; 0 if there are no events."""
    since: int | None = None
    """The history has the events after this revision; None if there is no history."""
    leader: ReplicaId | None = None
    is_cut: bool = False
    """Whether there are more events than fit in the response."""

    def cut_at(self, revision: int) -> None:
        """Truncates the response at `revision`. The caller must poll again for the rest."""
        self.is_cut, self.through = True, revision

    @property
    def is_worth_telling(self) -> bool:
        """Whether this result should be sent now: it has events, is truncated or is an error."""
        return bool(self.events) or self.is_cut or self.status is not EventsStatus.OK


class EventsCall:
    """A watcher's long poll for the events in some key ranges, after a revision in each partition.

    It also collects the response.
    """

    __slots__ = (
        "_done",
        "after",
        "answer",
        "bytes",
        "found",
        "keys_only",
        "previous",
        "ranges",
        "takes_all",
    )

    def __init__(
        self,
        after: Mapping[GroupId, int],
        ranges: KeyRanges,
        done: Callable[[], None],
        *,
        keys_only: bool = False,
        previous: bool = False,
    ) -> None:
        """`done` is called once `response` is set. `keys_only` omits the values from events, and
        `previous` adds the values that were replaced."""
        self.after: Final = after
        """The revision up to which the caller already has all events, by group."""
        self.ranges: Final = ranges
        self.keys_only: Final = keys_only
        self.previous: Final = previous
        self.takes_all: Final = ranges.are_all and not keys_only
        """Whether the call wants events exactly as stored, without filtering."""
        self.found: dict[GroupId, FoundEvents] = {}
        """The results collected so far."""
        self.bytes = 0
        """The size of all events in `found`."""
        self.answer: list[FoundEvents] = []
        """The result for each partition, in the order of `after`; empty until settled."""
        self._done = done

    def of(self, group: GroupId) -> FoundEvents:
        """Returns the result collected so far for `group`."""
        found = self.found.get(group)
        if found is None:
            found = self.found[group] = FoundEvents()
        return found

    def give(self, group: GroupId, events: bytes, start: int) -> None:
        """Adds encoded `events` to the response, or marks it as truncated if they do not fit.

        The watcher must already have, or be getting, every event up to revision `start`.
        """
        found = self.of(group)
        if found.is_cut:
            return
        if self.bytes and self.bytes + len(events) > ANSWER_BYTES_MAX:
            last = found.events[-1] if found.events else None
            given = start if last is None else max(decode_events(last).revisions)
            found.cut_at(max(given, self.after[group]))
            return
        self.bytes += len(events)
        found.events.append(events)

    def read(self, state: PartitionState, after: int, room: int) -> int:
        """Adds the matching events after revision `after` from the partition's history to the
        response.

        Reads about `room` bytes at most, and returns the bytes read. The watcher must already have,
        or be getting, every matching event up to `after`.
        """
        group = state.group
        if after >= state.revision:
            return 0
        if room <= 0:
            self.of(group).cut_at(after)
            return 0
        try:
            page = state.history.read(after, room)
        except HistoryGone:
            self.of(group).status = EventsStatus.GONE
            return 0
        for data in page.records:
            entry = EntryEvents(data)
            if self.takes_all:
                self.give(group, data, after)
            elif places := entry.wanted(after, self.ranges):
                self.give(group, entry.some(places, self), after)
        if page.more:
            self.of(group).cut_at(page.through)
        return sum(map(len, page.records))

    def completed(self, replica: Replica, through: int, index: int) -> FoundEvents:
        """Returns one partition's part of the response, marked as complete up to revision `through`
        and log index `index` unless it was truncated."""
        found = self.of(replica.group)
        if not found.is_cut:
            found.through, found.index = max(self.after[replica.group], through), index
        found.leader = replica.leader
        if replica.state is not None:
            found.since = replica.state.history.since
            found.applied_index = replica.state.applied_index if found.events else 0
        return found

    def settle(self, answer: list[FoundEvents]) -> None:
        """Sets the response, and calls `done`. Must be called only once."""
        self.answer = answer
        self.found = {}
        self._done()


class EntryEvents:
    """The events of one log entry, decoded once and then filtered for each watcher."""

    __slots__ = ("_events", "_made", "data")

    def __init__(self, data: bytes) -> None:
        self.data: Final = data
        self._events: Events | None = None
        self._made: dict[tuple[tuple[int, ...], bool, bool], bytes] = {}

    @property
    def events(self) -> Events:
        """The events, decoded on first use."""
        if self._events is None:
            self._events = decode_events(self.data)
        return self._events

    def wanted(self, after: int, ranges: KeyRanges) -> list[int]:
        """Returns the positions of the events in `ranges` with a revision above `after`."""
        keys = self.events.keys
        return [
            place
            for place, revision in enumerate(self.events.revisions)
            if revision > after and ranges.has(keys[place])
        ]

    def some(self, places: list[int], call: EventsCall) -> bytes:
        """Returns a subset of this entry's events, encoded for the watcher's long poll `call`.

        `places` are their indexes in `events`. Watchers that want the same events in the same form
        share the encoded bytes.
        """
        events = self.events
        if (
            len(places) == len(events.revisions)
            and not call.keys_only
            and (call.previous or events.previous is None)
        ):
            return self.data
        wish = tuple(places), call.keys_only, call.previous
        made = self._made.get(wish)
        if made is None:
            made = self._made[wish] = encode_some(
                events, places, keys_only=call.keys_only, previous=call.previous
            )
        return made
