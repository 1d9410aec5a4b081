"""A partition with parked calls: reads what is new once for all of them, and hands it out.

The calls have all that they want up to one revision, where the next read begins. So progress is
never ahead of events.
"""

from __future__ import annotations

from typing import Final

from kvstore.errors import HistoryGone
from kvstore.replica.replica import Replica
from kvstore.replica.watch.events_call import EntryEvents, EventsCall, EventsStatus, FoundEvents
from kvstore.replica.watch.key_ranges import Wishes
from kvstore.storage.state.partition_state import PartitionState

READ_BYTES = 1 << 20
"""About so many bytes of history are read at a time. Simulation changes it, so it is not Final."""
LOOK_TICKS: Final = 20
"""After so long, a call that joins the others has a look for all of them."""


class Feed:
    """See the module."""

    __slots__ = (
        *("_group", "_index", "_nothing", "_pickers", "_state", "_takers", "_through"),
        *("leader", "looked_ticks", "replica"),
    )

    def __init__(self, replica: Replica, state: PartitionState, ticks: int) -> None:
        self.replica = replica
        self.leader = replica.leader
        self.looked_ticks = ticks
        """When it was last made sure that calls may wait here."""
        self._group = replica.group
        self._state = state
        # Calls that take all events as they are kept, and all others.
        self._takers: dict[EventsCall, None] = {}
        self._pickers: dict[EventsCall, None] = {}
        self._through = state.revision
        self._index = state.settled_index
        self._nothing: FoundEvents | None = None

    def __len__(self) -> int:
        """How many calls are parked."""
        return len(self._takers) + len(self._pickers)

    def calls(self) -> list[EventsCall]:
        """All of them."""
        return [*self._takers, *self._pickers]

    def add(self, call: EventsCall) -> None:
        """Parks a call that has all that it wants by now."""
        (self._takers if call.takes_all else self._pickers)[call] = None

    def remove(self, call: EventsCall) -> None:
        """It waits no longer."""
        del (self._takers if call.takes_all else self._pickers)[call]

    def is_known(self, after: int, ticks: int) -> bool:
        """Whether a call that has all up to revision `after` may join the others without a look:
        callers are many, and come back after each event."""
        return after >= self._through and ticks - self.looked_ticks < LOOK_TICKS

    def told_of(self, call: EventsCall) -> FoundEvents:
        """What `call` has got, and how far that is all. Those that have got nothing share that."""
        if self._group in call.found or call.after[self._group] > self._through:
            return call.completed(self.replica, self._through, self._index)
        if self._nothing is None:
            since = self._state.history.since
            self._nothing = FoundEvents(
                through=self._through, index=self._index, since=since, leader=self.replica.leader
            )
        return self._nothing

    def read_on(self, wishes: Wishes[EventsCall], told: dict[EventsCall, None]) -> None:
        """Gives the calls what they want of all that is new; those that get something are `told`.
        By `wishes`, a key finds who may want it."""
        state = self._state
        revision, index = state.revision, state.settled_index
        try:
            while self._through < revision:
                page = state.history.read(self._through, READ_BYTES)
                for data in page.records:
                    entry = EntryEvents(data)
                    self._give_whole(entry, told)
                    if self._pickers:
                        self._give_some(entry, wishes, told)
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
        self, entry: EntryEvents, wishes: Wishes[EventsCall], told: dict[EventsCall, None]
    ) -> None:
        group, pickers, keys = self._group, self._pickers, entry.events.keys
        wanted: dict[EventsCall, list[int]] = {}
        for place, revision in enumerate(entry.events.revisions):
            key = keys[place]
            for call in wishes.of(key) if revision else ():
                if call in pickers and revision > call.after[group] and call.ranges.has(key):
                    places = wanted.setdefault(call, [])
                    if places[-1:] != [place]:
                        places.append(place)
        for call, places in wanted.items():
            call.give(group, entry.some(places, call), self._through)
            told[call] = None
