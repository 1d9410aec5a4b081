"""Reads a partition's new events once, and distributes them to all waiting (parked) long polls.

All parked calls have received the events up to the same revision, where the next read begins. So
reported progress is never ahead of the events.
"""

from typing import Final

from kvstore.errors import HistoryGone, ResourceExhausted
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.watch.events_call import (
    EntryEvents,
    EventsCall,
    EventsResult,
    EventsStatus,
)
from kvstore.server.replica.watch.key_ranges import PrefixIndex
from kvstore.server.storage.state.partition_state import PartitionState

READ_BYTES = 1 << 20
"""The approximate size of one history read. Not Final, because the simulation changes it."""
RECHECK_TICKS: Final = 20
"""After this many ticks, the next arriving call rechecks that the replica can serve
waiting calls."""


class CopyQuota:
    """Limits the events that are copied for waiting long polls, over all partitions of a node.

    Polls that want the same events share their bytes. But one large entry can match thousands of
    polls that each want another part of it. Beyond the limit, a poll gets a truncated response, and
    its caller reads the events from the history with the next poll.
    """

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.used_bytes = 0

    def charge(self, call: EventsCall, size: int) -> None:
        """Counts `size` bytes until `call` is released."""
        call.copied_bytes += size
        self.used_bytes += size

    def release(self, call: EventsCall) -> None:
        """Stops counting the copies of `call`, which no longer waits."""
        self.used_bytes -= call.copied_bytes


class PartitionFeed:
    """The long polls that wait (are parked) on one partition, and the revision that they have
    reached."""

    __slots__ = (
        *("_group", "_index", "_empty_result", "_filtered", "_state", "_unfiltered", "_through"),
        *("_copies", "_leader", "checked_ticks", "replica"),
    )

    def __init__(
        self, replica: Replica, state: PartitionState, ticks: int, copies: CopyQuota
    ) -> None:
        self.replica = replica
        self._copies = copies
        self._leader = replica.leader
        self.checked_ticks = ticks
        """The tick of the last check that this replica can serve parked calls."""
        self._group = replica.group
        self._state = state
        # The calls that want all events as stored, and the calls that need filtering.
        self._unfiltered: dict[EventsCall, None] = {}
        self._filtered: dict[EventsCall, None] = {}
        self._through = state.revision
        self._index = state.settled_index
        self._empty_result: EventsResult | None = None

    def __len__(self) -> int:
        """Returns the number of waiting long polls."""
        return len(self._unfiltered) + len(self._filtered)

    def has(self, call: EventsCall) -> bool:
        """Returns whether the long poll `call` waits on this partition."""
        return call in self._filtered or call in self._unfiltered

    def calls(self) -> list[EventsCall]:
        """Returns all long polls that wait on this partition."""
        return [*self._unfiltered, *self._filtered]

    def add(self, call: EventsCall) -> None:
        """Makes the long poll `call` wait for new events.

        The caller of the poll must already have all earlier events.
        """
        (self._unfiltered if call.is_unfiltered else self._filtered)[call] = None

    def remove(self, call: EventsCall) -> None:
        """Removes `call` from the waiting calls."""
        del (self._unfiltered if call.is_unfiltered else self._filtered)[call]

    def update_leader(self) -> bool:
        """Records the replica's current leader, and returns whether that has changed."""
        if self._leader == self.replica.leader:
            return False
        self._leader, self._empty_result = self.replica.leader, None
        return True

    def can_park_at_once(self, after: int, ticks: int) -> bool:
        """Whether a long poll for events after revision `after` can start waiting right away,
        without reading the partition's history.

        This shortcut matters because there are many watchers, and each polls again after every
        event.
        """
        is_recent = ticks - self.checked_ticks < RECHECK_TICKS
        return after >= self._through and is_recent and self._leader is not None

    def result_for(self, call: EventsCall) -> EventsResult:
        """Returns this partition's part of the response to `call`: its events, and the revision
        reached.

        All long polls without events share one result object.
        """
        if self._group in call.results or call.after[self._group] > self._through:
            return call.finish_result(self.replica, self._through, self._index)
        if self._empty_result is None:
            since = self._state.history.since
            self._empty_result = EventsResult(
                through=self._through, index=self._index, since=since, leader=self.replica.leader
            )
        return self._empty_result

    def deliver_new_events(
        self, waiters: PrefixIndex[EventsCall], ready: dict[EventsCall, None]
    ) -> None:
        """Reads the partition's new events, and gives each waiting long poll those that it wants.

        Adds the polls that now have results to `ready`. `waiters` indexes the polls by key prefix.
        """
        state = self._state
        revision, index = state.revision, state.settled_index
        try:
            while self._through < revision:
                page = state.history.read(self._through, READ_BYTES)
                for data in page.records:
                    entry = EntryEvents(data)
                    self._deliver_unfiltered(entry, ready)
                    if self._filtered:
                        self._deliver_filtered(entry, waiters, ready)
                self._through = page.through if page.more else revision
        except HistoryGone:
            for call in self.calls():
                call.result_for(self._group).status = EventsStatus.GONE
                ready[call] = None
        except ResourceExhausted:
            for call in self.calls():  # the callers poll again for the rest
                call.truncate(self._group, self._through)
                ready[call] = None
        self._through, self._index, self._empty_result = revision, index, None

    def _deliver_unfiltered(self, entry: EntryEvents, ready: dict[EventsCall, None]) -> None:
        group, through = self._group, self._through
        for call in self._unfiltered:
            after = call.after[group]
            if after <= through or entry.matching(after, call.ranges):
                call.add_events(group, entry.data, through)
                ready[call] = None

    def _deliver_filtered(
        self, entry: EntryEvents, waiters: PrefixIndex[EventsCall], ready: dict[EventsCall, None]
    ) -> None:
        """Enforces invariant C1 of docs/internals/protocols.md."""
        group, filtered, keys = self._group, self._filtered, entry.events.keys
        wanted: dict[EventsCall, list[int]] = {}
        for position, revision in enumerate(entry.events.revisions):
            key = keys[position]
            for call in waiters.candidates(key) if revision else ():
                if call in filtered and revision > call.after[group] and call.ranges.has(key):
                    positions = wanted.setdefault(call, [])
                    if positions[-1:] != [position]:
                        positions.append(position)
        copies = self._copies
        for call, positions in wanted.items():
            if copies.used_bytes >= copies.bytes_max:
                call.truncate(group, self._through)
            else:
                before = entry.copied_bytes
                call.add_events(group, entry.encode_subset(positions, call), self._through)
                copies.charge(call, entry.copied_bytes - before)
            ready[call] = None
