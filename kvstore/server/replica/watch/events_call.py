"""One long-poll call for the events of some partitions, and its response."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import IntEnum, unique
from typing import Final

from kvstore.cluster.ids import GroupId, ReplicaId
from kvstore.codec.watch.event_selection import encode_selected_events
from kvstore.codec.watch.events import Events, decode_events
from kvstore.errors import HistoryGone
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.watch.key_ranges import WatchedRanges
from kvstore.server.storage.state.partition_state import PartitionState

RESPONSE_BYTES_MAX: Final = 4 << 20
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
class EventsResult:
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
    is_truncated: bool = False
    """Whether there are more events than fit in the response."""

    def truncate_at(self, revision: int) -> None:
        """Truncates the response at `revision`. The caller must poll again for the rest."""
        self.is_truncated, self.through = True, revision

    @property
    def needs_response(self) -> bool:
        """Whether this result should be sent now: it has events, is truncated or is an error."""
        return bool(self.events) or self.is_truncated or self.status is not EventsStatus.OK


class EventsCall:
    """A watcher's long poll for the events in some key ranges, after a revision in each partition.

    It also collects the response.
    """

    __slots__ = (
        "_done",
        "after",
        "bytes",
        "copied_bytes",
        "is_unfiltered",
        "keys_only",
        "previous",
        "ranges",
        "response",
        "results",
    )

    def __init__(
        self,
        after: Mapping[GroupId, int],
        ranges: WatchedRanges,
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
        self.is_unfiltered: Final = ranges.has_all_keys and not keys_only
        """Whether the call wants events exactly as stored, without filtering."""
        self.results: dict[GroupId, EventsResult] = {}
        """The results collected so far."""
        self.bytes = 0
        """The size of all events in `results`."""
        self.copied_bytes = 0
        """The size of the events that were encoded for this call while it waited."""
        self.response: list[EventsResult] = []
        """The result for each partition, in the order of `after`; empty until settled."""
        self._done = done

    def result_for(self, group: GroupId) -> EventsResult:
        """Returns the result collected so far for `group`."""
        result = self.results.get(group)
        if result is None:
            result = self.results[group] = EventsResult()
        return result

    def add_events(self, group: GroupId, events: bytes, start: int) -> None:
        """Adds the encoded `events` of `group` to the response, if they fit.

        Otherwise marks the group's result as truncated. Every event up to revision `start` must
        already have been delivered to the watcher, or be in this response.
        """
        result = self.result_for(group)
        if result.is_truncated:
            return
        if self.bytes and self.bytes + len(events) > RESPONSE_BYTES_MAX:
            self.truncate(group, start)
            return
        self.bytes += len(events)
        result.events.append(events)

    def truncate(self, group: GroupId, start: int) -> None:
        """Ends the result of `group` after its last event, or else at revision `start`."""
        result = self.result_for(group)
        if not result.is_truncated:
            last = result.events[-1] if result.events else None
            given = start if last is None else max(decode_events(last).revisions)
            result.truncate_at(max(given, self.after[group]))

    def read(self, state: PartitionState, after: int, budget: int) -> int:
        """Adds the matching events after revision `after` from the partition's history to the
        response.

        Reads about `budget` bytes at most, and returns the bytes read. The watcher must already
        have, or be getting, every matching event up to `after`.
        """
        group = state.group
        if after >= state.revision:
            return 0
        if budget <= 0:
            self.result_for(group).truncate_at(after)
            return 0
        try:
            page = state.history.read(after, budget)
        except HistoryGone:
            self.result_for(group).status = EventsStatus.GONE
            return 0
        for data in page.records:
            entry = EntryEvents(data)
            if self.is_unfiltered:
                self.add_events(group, data, after)
            elif positions := entry.matching(after, self.ranges):
                self.add_events(group, entry.encode_subset(positions, self), after)
        if page.more and not self.result_for(group).is_truncated:
            self.result_for(group).truncate_at(page.through)
        return sum(map(len, page.records))

    def finish_result(self, replica: Replica, through: int, index: int) -> EventsResult:
        """Completes and returns the part of the response for the partition of `replica`.

        Unless its events were truncated, the part states that it has all events up to revision
        `through` and log index `index`.

        Enforces invariant C1 of docs/internals/protocols.md.
        """
        result = self.result_for(replica.group)
        if not result.is_truncated:
            result.through, result.index = max(self.after[replica.group], through), index
        result.leader = replica.leader
        if replica.state is not None:
            result.since = replica.state.history.since
            result.applied_index = replica.state.applied_index if result.events else 0
        return result

    def settle(self, result: list[EventsResult]) -> None:
        """Sets the response, and calls `done`. Must be called only once."""
        self.response = result
        self.results = {}
        self._done()


class EntryEvents:
    """The events of one log entry, decoded once and then filtered for each watcher."""

    __slots__ = ("_events", "_subsets", "copied_bytes", "data")

    def __init__(self, data: bytes) -> None:
        self.data: Final = data
        self._events: Events | None = None
        self._subsets: dict[tuple[tuple[int, ...], bool, bool], bytes] = {}
        self.copied_bytes = 0
        """The size of all subsets that have been encoded."""

    @property
    def events(self) -> Events:
        """The events, decoded on first use."""
        if self._events is None:
            self._events = decode_events(self.data)
        return self._events

    def matching(self, after: int, ranges: WatchedRanges) -> list[int]:
        """Returns the positions of the events in `ranges` with a revision above `after`."""
        keys = self.events.keys
        return [
            position
            for position, revision in enumerate(self.events.revisions)
            if revision > after and ranges.has(keys[position])
        ]

    def encode_subset(self, positions: list[int], call: EventsCall) -> bytes:
        """Returns a subset of this entry's events, encoded for the watcher's long poll `call`.

        `positions` are their indexes in `events`. Watchers that want the same events in the same
        form share the encoded bytes.
        """
        events = self.events
        if (
            len(positions) == len(events.revisions)
            and not call.keys_only
            and (call.previous or events.previous is None)
        ):
            return self.data
        cache_key = tuple(positions), call.keys_only, call.previous
        encoded = self._subsets.get(cache_key)
        if encoded is None:
            encoded = self._subsets[cache_key] = encode_selected_events(
                events, positions, keys_only=call.keys_only, previous=call.previous
            )
            self.copied_bytes += len(encoded)
        return encoded
