"""Calls for events: answered at once if there are any, else parked until apply brings one.

```
 ask ──▶ read the history after the caller's revisions ──▶ events, or no use to wait: answer
                                                      └──▶ none: parked
 applied ──▶ after the round's other answers: read once for all parked calls ──▶ answer who wants it
 time is over, another leader, the replica goes, the node stops ──▶ answer
```

Every answer says how far it is complete.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final

from kvstore.cluster.ids import GroupId
from kvstore.errors import InvariantViolation
from kvstore.replica.context import Shared
from kvstore.replica.replica import Replica
from kvstore.replica.watch.events_call import EventsCall, EventsStatus, FoundEvents
from kvstore.replica.watch.feed import READ_BYTES, Feed
from kvstore.replica.watch.history import Histories
from kvstore.replica.watch.key_ranges import Wishes
from kvstore.storage.state.partition_state import PartitionState

SIFTED_BYTES = 128 << 10
"""About so many bytes of history are read at once for a call that wants some keys only: each event
is looked at. For others: READ_BYTES. Simulation changes it, so it is not Final."""
ANSWERS_AT_ONCE: Final = 64
"""So many parked calls are answered in one turn of the event loop."""


class Feeds:
    """See the module. Partitions without parked calls cost nothing."""

    def __init__(
        self,
        shared: Shared,
        call_soon: Callable[[Callable[[], None]], object],
        catch_up: Callable[[GroupId], None],
        histories: Histories,
    ) -> None:
        """`call_soon` runs a function later in this turn of the event loop, or in the next one.
        `catch_up` applies committed entries that were delayed."""
        self._replicas = shared.replicas
        self._participation = shared.participation
        self._call_soon = call_soon
        self._catch_up = catch_up
        self._histories = histories
        self.parked: Final[dict[GroupId, Feed]] = {}
        """The partitions with parked calls."""
        self._wishes: Wishes[EventsCall] = Wishes()
        self._news: dict[GroupId, None] = {}
        """Partitions with parked calls where something was applied."""
        self._told: dict[EventsCall, None] = {}
        """Parked calls that have got something, and are to be answered."""
        self._is_answering = False
        self._ticks = 0
        self._is_closed = False
        # Parked calls, and the tick at which their time is over.
        self._expires: dict[EventsCall, int] = {}
        self._expiring: dict[int, dict[EventsCall, None]] = {}

    def __len__(self) -> int:
        """How many calls are parked."""
        return len(self._expires)

    # Calls come and go

    def ask(self, call: EventsCall, wait_ticks: int) -> None:
        """Answers `call` at once, or within so many ticks."""
        if not self._is_closed:
            with self._participation:
                self._take(call, wait_ticks)
        if self._is_closed and not call.answer:
            call.settle([FoundEvents(EventsStatus.ELSEWHERE) for _ in call.after])

    def revisions(self, groups: Iterable[GroupId]) -> dict[GroupId, int]:
        """Where each partition stands here; 0 where none is."""
        found: dict[GroupId, int] = {}
        for group in groups:
            self._catch_up(group)
            _replica, state = self._here(group)
            found[group] = 0 if state is None else state.revision
        return found

    def abandon(self, call: EventsCall) -> None:
        """Nobody waits for `call` any more."""
        if call in self._expires:
            self._leave(call)

    def _take(self, call: EventsCall, wait_ticks: int) -> None:
        for group in call.after:
            self._catch_up(group)
        self._deliver()  # parked calls have all there is, and this one may join them
        room = READ_BYTES if call.takes_all else SIFTED_BYTES
        answer: list[FoundEvents | None] = []
        for group, after in call.after.items():
            feed = self.parked.get(group)
            if feed is not None and feed.is_known(after, self._ticks) and not call.previous:
                answer.append(None)
                continue
            found, read_bytes = self._look(call, group, room)
            room -= read_bytes
            answer.append(found)
        if wait_ticks > 0 and not any(found and found.is_worth_telling for found in answer):
            self._park(call, wait_ticks)
            return
        told = zip(call.after, answer, strict=True)
        call.settle([found or self._told_of(call, group) for group, found in told])

    def _look(self, call: EventsCall, group: GroupId, room: int) -> tuple[FoundEvents, int]:
        """What there is for `call` in a partition, and how many bytes of about `room` were read."""
        replica, state = self._here(group)
        if replica is None or state is None:
            return FoundEvents(EventsStatus.ELSEWHERE), 0
        read_bytes = call.read(state, room)
        found = call.completed(replica, state.revision, state.settled_index)
        if replica.leader is None and not found.is_worth_telling:
            found.status = EventsStatus.ELSEWHERE  # there may be news, and none comes here
        if not self._histories.ask(replica, previous=call.previous):
            found.status = EventsStatus.GONE if replica.is_leader else EventsStatus.ELSEWHERE
        feed = self.parked.get(group)
        if feed is not None:
            feed.looked_ticks = self._ticks
        return found, read_bytes

    def _here(self, group: GroupId) -> tuple[Replica, PartitionState] | tuple[None, None]:
        """The replica of `group` here that hears what is committed, and its state."""
        replica = self._replicas.get(group)
        if replica is None or replica.state is None or replica.me not in replica.members:
            return None, None
        return replica, replica.state

    def _park(self, call: EventsCall, wait_ticks: int) -> None:
        call.found = {}
        expires = self._ticks + wait_ticks
        self._expires[call] = expires
        self._expiring.setdefault(expires, {})[call] = None
        if not call.takes_all:
            self._wishes.add(call, call.ranges.beginnings)
        for group in call.after:
            feed = self.parked.get(group)
            if feed is None:
                feed = self.parked[group] = self._open(group)
            feed.add(call)

    def _open(self, group: GroupId) -> Feed:
        replica, state = self._here(group)
        if replica is None or state is None:
            raise InvariantViolation(f"calls wait for changes of group {group}, which is not here")
        replica.is_watched = True
        return Feed(replica, state, self._ticks)

    def _leave(self, call: EventsCall) -> None:
        self._expiring[self._expires.pop(call)].pop(call, None)
        self._told.pop(call, None)
        if not call.takes_all:
            self._wishes.remove(call, call.ranges.beginnings)
        for group in call.after:
            feed = self.parked.get(group)
            if feed is None:
                continue  # its replica is closed
            feed.remove(call)
            if not len(feed):
                del self.parked[group]
                feed.replica.is_watched = False

    def _answer(self, calls: Iterable[EventsCall]) -> None:
        """Answers parked calls with what they have got, and says how far that is all."""
        for call in calls:
            answer = [self._told_of(call, group) for group in call.after]
            self._leave(call)
            call.settle(answer)

    def _told_of(self, call: EventsCall, group: GroupId) -> FoundEvents:
        """What `call` gets of a partition with parked calls; it may be closed by now."""
        feed = self.parked.get(group)
        return FoundEvents(EventsStatus.ELSEWHERE) if feed is None else feed.told_of(call)

    # What happens

    def on_applied(self, replica: Replica) -> None:
        """Entries were applied in a partition with parked calls, or it has another state."""
        if not self._news:
            # The answers of a round leave in the turn after it: these calls are the next.
            self._call_soon(self._deliver_next)
        self._news[replica.group] = None

    def on_leader(self, replica: Replica) -> None:
        """The leader of a partition with parked calls may be another one, or gone. Callers look for
        the new one: it hears of changes first."""
        if self.parked[replica.group].leader != replica.leader:
            self._deliver()
            feed = self.parked.get(replica.group)
            if feed is not None:
                self._answer(feed.calls())

    def drop(self, group: GroupId) -> None:
        """The replica of `group` is closed."""
        self._deliver()
        feed = self.parked.pop(group, None)
        if feed is not None:
            self._answer(feed.calls())

    def tick(self) -> None:
        """Time passes: answers the calls that have waited for long enough."""
        self._ticks += 1
        if self._ticks in self._expiring:
            self._deliver()
            self._answer(list(self._expiring[self._ticks]))
            del self._expiring[self._ticks]

    def close(self) -> None:
        """The node stops: those who wait, and all who ask from now on, are to ask others."""
        self._is_closed = True
        self.parked.clear()
        self._answer(list(self._expires))

    # News

    def _deliver_next(self) -> None:
        self._call_soon(self._deliver_soon)

    def _deliver_soon(self) -> None:
        if not self._is_closed:
            with self._participation:
                self._deliver()

    def _deliver(self) -> None:
        """Reads what was applied since calls were parked, and answers those that want it."""
        if not self._news:
            return
        news, self._news = self._news, {}
        for group in news:
            feed = self.parked.get(group)
            if feed is not None:
                feed.read_on(self._wishes, self._told)
        self._answer_some()

    def _answer_some(self) -> None:
        """Many may wait for one key: whatever else the node does has its turns between them."""
        self._answer(list(islice(self._told, ANSWERS_AT_ONCE)))
        if self._told and not self._is_answering:
            self._is_answering = True
            self._call_soon(self._answer_more)

    def _answer_more(self) -> None:
        self._is_answering = False
        with self._participation:
            self._answer_some()
