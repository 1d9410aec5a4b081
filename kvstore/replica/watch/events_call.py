"""One call for the events of some partitions, and what it gets."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import IntEnum, unique
from typing import Final

from kvstore.cluster.ids import GroupId, ReplicaId
from kvstore.codec.event_choice import encode_some
from kvstore.codec.events import Events, decode_events
from kvstore.errors import HistoryGone
from kvstore.replica.replica import Replica
from kvstore.replica.watch.key_ranges import KeyRanges
from kvstore.storage.state.partition_state import PartitionState

ANSWER_BYTES_MAX: Final = 4 << 20
"""An answer has so many bytes of events, or those of one log entry. Callers ask again."""


@unique
class EventsStatus(IntEnum):
    """The numbers are those of PartitionEvents.Status in proto/."""

    OK = 1
    GONE = 2
    """The partition keeps no events that far back, or none at all."""
    ELSEWHERE = 3
    """No replica here could tell."""


@dataclass(slots=True)
class FoundEvents:
    """The answer of one partition."""

    status: EventsStatus = EventsStatus.OK
    events: list[bytes] = field(default_factory=list)
    """Those of one log entry each (codec/events.py)."""
    through: int = 0
    """With these the caller has all that it wants up to this revision."""
    index: int = 0
    """The last applied entry when that was all there was; 0: there is more."""
    applied_index: int = 0
    """A replica that has applied this entry has all of `events`; 0 if there are none."""
    since: int | None = None
    """The partition keeps the events of later revisions; None: none."""
    leader: ReplicaId | None = None
    is_cut: bool = False
    """There is more than one answer takes."""

    def cut_at(self, revision: int) -> None:
        """Later events have to be asked for again."""
        self.is_cut, self.through = True, revision

    @property
    def is_worth_telling(self) -> bool:
        """Whether the caller has something to do now."""
        return bool(self.events) or self.is_cut or self.status is not EventsStatus.OK


class EventsCall:
    """See the module."""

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
        """`done` is told when there is an answer."""
        self.after: Final = after
        """The caller has all events up to these revisions."""
        self.ranges: Final = ranges
        self.keys_only: Final = keys_only
        self.previous: Final = previous
        self.takes_all: Final = ranges.are_all and not keys_only
        """It takes the events of an entry as they are kept."""
        self.found: dict[GroupId, FoundEvents] = {}
        """What it has got so far."""
        self.bytes = 0
        """Of all events in `found`."""
        self.answer: list[FoundEvents] = []
        """Of each partition, in the order of `after`; empty until it is settled."""
        self._done = done

    def of(self, group: GroupId) -> FoundEvents:
        """What it has got of `group` so far."""
        found = self.found.get(group)
        if found is None:
            found = self.found[group] = FoundEvents()
        return found

    def give(self, group: GroupId, events: bytes, start: int) -> None:
        """Takes events that it wants, if there is room in the answer. Before the first of them, it
        had all up to revision `start`."""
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

    def read(self, state: PartitionState, room: int) -> int:
        """Takes what the history has for it, from about `room` bytes; returns how many it read."""
        group = state.group
        after = self.after[group]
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
        """What it gets of a partition that stands at revision `through`, with entry `index`."""
        found = self.of(replica.group)
        if not found.is_cut:
            found.through, found.index = max(self.after[replica.group], through), index
        found.leader = replica.leader
        if replica.state is not None:
            found.since = replica.state.history.since
            found.applied_index = replica.state.applied_index if found.events else 0
        return found

    def settle(self, answer: list[FoundEvents]) -> None:
        """Takes the whole answer; called once."""
        self.answer = answer
        self.found = {}
        self._done()


class EntryEvents:
    """The events of one log entry, for all calls that may want some of them."""

    __slots__ = ("_events", "_made", "data")

    def __init__(self, data: bytes) -> None:
        self.data: Final = data
        self._events: Events | None = None
        self._made: dict[tuple[tuple[int, ...], bool, bool], bytes] = {}

    @property
    def events(self) -> Events:
        """Decoded when that is first needed."""
        if self._events is None:
            self._events = decode_events(self.data)
        return self._events

    def wanted(self, after: int, ranges: KeyRanges) -> list[int]:
        """The places of those in `ranges` that are later than `after`."""
        keys = self.events.keys
        return [
            place
            for place, revision in enumerate(self.events.revisions)
            if revision > after and ranges.has(keys[place])
        ]

    def some(self, places: list[int], call: EventsCall) -> bytes:
        """Those at `places`, as `call` wants them. Calls that want the same share the bytes."""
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
