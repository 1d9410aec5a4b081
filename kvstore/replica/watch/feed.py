"""Reads a partition's new events once, and distributes them to all waiting (parked) long polls.

All parked calls have received the events up to the same revision, where the next read begins. So
reported progress is never ahead of the events.
"""

from __future__ import annotations

from typing import Final

from kvstore.errors import HistoryGone
from kvstore.replica.replica import Replica
from kvstore.replica.watch.events_call import EntryEvents, EventsCall, EventsStatus, FoundEvents
from kvstore.replica.watch.key_ranges import PrefixIndex
from kvstore.storage.state.partition_state import PartitionState

READ_BYTES = 1 << 20
"""The approximate size of one history read. Not Final, because the simulation changes it."""
LOOK_TICKS: Final = 20
"""After this many ticks, the next arriving call rechecks that the replica can serve
waiting calls."""


class PartitionFeed:
    """The long polls that wait (are parked) on one partition, and the revision that they have
    reached."""

    __slots__ = (
        *("_group", "_index", "_nothing", "_pickers", "_state", "_takers", "_through"),
        *("_leader", "looked_ticks", "replica"),
    )

    def __init__(self, replica: Replica, state: PartitionState, ticks: int) -> None:
        self.replica = replica
        self._leader = replica.leader
        self.looked_ticks = ticks
        """The tick of the last check that this replica can serve parked calls."""
        self._group = replica.group
        self._state = state
        # The calls that want all events as stored, and the calls that need filtering.
        self._takers: dict[EventsCall, None] = {}
        self._pickers: dict[EventsCall, None] = {}
        self._through = state.revision
        self._index = state.settled_index
        self._nothing: FoundEvents | None = None

    def __len__(self) -> int:
        """Returns the number of waiting long polls."""
        return len(self._takers) + len(self._pickers)

    def has(self, call: EventsCall) -> bool:
        """Returns whether the long poll `call` waits on this partition."""
        return call in self._pickers or call in self._takers

    def calls(self) -> list[EventsCall]:
        """Returns all long polls that wait on this partition."""
        return [*self._takers, *self._pickers]

    def add(self, call: EventsCall) -> None:
        """Makes the long poll `call` wait for new events. It must have all events so far."""
        (self._takers if call.takes_all else self._pickers)[call] = None

    def remove(self, call: EventsCall) -> None:
        """Removes `call` from the waiting calls."""
        del (self._takers if call.takes_all else self._pickers)[call]

    def note_leader(self) -> bool:
        """Records the replica's current leader, and returns whether that has changed."""
        if self._leader == self.replica.leader:
            return False
        self._leader, self._nothing = self.replica.leader, None
        return True

    def is_known(self, after: int, ticks: int) -> bool:
        """Whether a long poll for events after revision `after` can start waiting right away,
        without reading the partition's history.

        This shortcut matters because there are many watchers, and each polls again after every
        event.
        """
        is_recent = ticks - self.looked_ticks < LOOK_TICKS
        return after >= self._through and is_recent and self._leader is not None

    def told_of(self, call: EventsCall) -> FoundEvents:
        """Returns this partition's part of the response to `call`: its events, and the revision
        reached.

        All long polls without events share one result object.
        """
        if self._group in call.found or call.after[self._group] > self._through:
            return call.completed(self.replica, self._through, self._index)
        if self._nothing is None:
            since = self._state.history.since
            self._nothing = FoundEvents(
                through=self._through, index=self._index, since=since, leader=self.replica.leader
            )
        return self._nothing

    def read_on(self, waiters: PrefixIndex[EventsCall], told: dict[EventsCall, None]) -> None:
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
                    self._give_whole(entry, told)
                    if self._pickers:
                        self._give_some(entry, waiters, told)
                self._through = page.through if page.more else revision
        except HistoryGone:
            for call in self.calls():
                call.of(self._group).status = EventsStatus.GONE
                told[call] = None
        self._through, self._index, self._nothing = revision, index, None

    def _give_whole(self, entry: EntryEvents, told: dict[EventsCall, None]) -> None:
        group, through = self._group, self._through
        for call in self._takers:
            after = call.after[group]
            if after <= through or entry.wanted(after, call.ranges):
                call.give(group, entry.data, through)
                told[call] = None

    def _give_some(
        self, entry: EntryEvents, waiters: PrefixIndex[EventsCall], told: dict[EventsCall, None]
    ) -> None:
        group, pickers, keys = self._group, self._pickers, entry.events.keys
        wanted: dict[EventsCall, list[int]] = {}
        for place, revision in enumerate(entry.events.revisions):
            key = keys[place]
            for call in waiters.of(key) if revision else ():
                if call in pickers and revision > call.after[group] and call.ranges.has(key):
                    places = wanted.setdefault(call, [])
                    if places[-1:] != [place]:
                        places.append(place)
        for call, places in wanted.items():
            call.give(group, entry.some(places, call), self._through)
            told[call] = None
