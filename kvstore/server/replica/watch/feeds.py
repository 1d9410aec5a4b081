"""Serves long polls for watch events: at once if there are events, or else when one arrives.

```
 new poll ──▶ read the history after the caller's revisions ──▶ events or an error: answer
                                                           └──▶ no events: the poll waits
 entries applied ──▶ read the new events once for all waiting polls ──▶ answer those that match
 timeout, leader change, replica closed or node stopping ──▶ answer
```

New events are delivered only after the other responses from the same iteration of the host's
main loop. Every response states the revision up to which it is complete. An event causes work
only for the polls that want it. Work that affects all waiting polls is spread over several
event loop iterations or ticks.
"""

from collections.abc import Callable, Iterable
from functools import partial
from itertools import islice
from typing import Final

from kvstore.cluster.ids import GroupId
from kvstore.errors import InvariantViolation, ResourceExhausted
from kvstore.server.replica.context import HostContext
from kvstore.server.replica.disk.range_reads import RangeReads
from kvstore.server.replica.part import HostPart
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.watch import feed as partition_feed
from kvstore.server.replica.watch.events_call import EventsCall, EventsResult, EventsStatus
from kvstore.server.replica.watch.feed import CopyQuota, PartitionFeed
from kvstore.server.replica.watch.history import HistoryRetention
from kvstore.server.replica.watch.key_ranges import PrefixIndex
from kvstore.server.replica.watch.recent_changes import RecentChanges
from kvstore.server.storage.engine.engine import PAGE_S_MAX
from kvstore.server.storage.state.partition_state import PartitionState

FILTERED_READ_BYTES = 128 << 10
"""The approximate size of one history read for a filtered call, which examines every event. Other
calls use READ_BYTES. Not Final, because the simulation changes it.
"""
RESPONSES_PER_TURN: Final = 64
"""The number of parked calls that are answered in one turn of the event loop."""
REDIRECTS_PER_TICK = 16
"""After a leader change, this many parked calls per tick are answered, so that their callers switch
to the new leader. The others keep receiving events here. Not Final, because the simulation changes
it."""
WAIT_MS_MAX: Final = 50_000
"""The longest long-poll wait. Together with the call's timeout, it stays below the one-minute
timeout of many proxies."""
MANY_CALLS_MIN = 512
"""With this many parked calls, a node suggests longer waits. Not Final, because the simulation
changes it."""
WAIT_MS_PER_CALL = 8
"""The suggested wait grows by this much per parked call, up to WAIT_MS_MAX. Not Final, because the
simulation changes it."""
_WAITS_PER_HISTORY: Final = 4
"""The history is retained for at least this many suggested waits, so that a caller can resume at
another node."""
_COPIES_BYTES_DEFAULT: Final = 2 << 20
_PEAK_DECAY: Final = 256
"""The peak number of parked calls decays by about 1/_PEAK_DECAY per tick."""


class PartitionFeeds(HostPart):
    """Serves the long polls with which watchers ask this node for events.

    A partition costs nothing while no poll is waiting for its events.
    """

    def __init__(
        self,
        shared: HostContext,
        call_soon: Callable[[Callable[[], None]], object],
        catch_up: Callable[[GroupId], None],
        histories: HistoryRetention,
        ranges: RangeReads,
        keeps_up: Callable[[], bool],
    ) -> None:
        """Prepares to serve the long polls of watchers.

        `call_soon` runs a function later in this turn of the event loop, or in the next turn.
        `catch_up` applies a group's committed entries whose application was postponed.
        `keeps_up` returns whether the log and the engine make progress.
        """
        self._keeps_up = keeps_up
        self._replicas = shared.replicas
        self._guard = shared.guard
        self._call_soon = call_soon
        self._catch_up = catch_up
        self._histories = histories
        self._engine = shared.stores.engine
        self._ranges = ranges
        self._queued: dict[EventsCall, None] = {}
        """The calls that wait for their turn to read the history."""
        self.parked: Final[dict[GroupId, PartitionFeed]] = {}
        """The partitions with parked calls."""
        self._waiters: PrefixIndex[EventsCall] = PrefixIndex()
        self._updated: dict[GroupId, None] = {}
        """The partitions that have parked calls and have applied new entries."""
        self._ready: dict[EventsCall, None] = {}
        """The parked calls that have results and await their response."""
        self._redirected: dict[EventsCall, None] = {}
        """The parked calls that have yet to learn of a leader change."""
        self._redirects_left = REDIRECTS_PER_TICK
        self.recent: Final = RecentChanges(shared.replicas)
        self.copies: Final = CopyQuota(_COPIES_BYTES_DEFAULT)
        self._peak = 0
        """The recent peak in the number of parked calls. It stays high while clients are between
        polls."""
        self._is_responding = False
        self._ticks = 0
        self._is_closed = False
        # The parked calls, each with its deadline tick.
        self._expires: dict[EventsCall, int] = {}
        self._expiring: dict[int, dict[EventsCall, None]] = {}

    def __len__(self) -> int:
        """Returns the number of waiting long polls."""
        return len(self._expires)

    def limit_memory(self, bytes_max: int) -> None:
        """Divides `bytes_max` between copies of events and the index of recently changed keys."""
        self.copies.bytes_max = bytes_max // 8
        self.recent.bytes_max = bytes_max - self.copies.bytes_max

    def suggested_wait_ms(self, *, previous: bool) -> int:
        """Returns the timeout that watchers should give their long polls, so that renewing the
        polls does not keep this node busy.

        Returns 0 if there are too few watchers to matter. The result is a whole number of seconds,
        so it rarely changes.
        """
        if self._peak < MANY_CALLS_MIN:
            return 0
        safe_ms = self._histories.kept_ms(previous=previous) // _WAITS_PER_HISTORY
        return min(self._peak * WAIT_MS_PER_CALL, safe_ms, WAIT_MS_MAX) // 1000 * 1000

    # Arriving and departing calls

    def poll(self, call: EventsCall, wait_ticks: int) -> None:
        """Serves a watcher's long poll: at once if it has events, or else within `wait_ticks`."""
        if self._ranges.has_time:
            self._serve(call, wait_ticks)
        else:
            self._queued[call] = None
            self._ranges.defer(partial(self._serve_queued, call, wait_ticks))

    def _serve_queued(self, call: EventsCall, wait_ticks: int) -> None:
        if call in self._queued:
            del self._queued[call]
            self._serve(call, wait_ticks)

    def _serve(self, call: EventsCall, wait_ticks: int) -> None:
        if not self._is_closed:
            with self._guard:
                self._respond_or_park(call, wait_ticks)
        if self._is_closed and not call.response:
            call.settle([EventsResult(EventsStatus.ELSEWHERE) for _ in call.after])

    def revisions(self, groups: Iterable[GroupId]) -> dict[GroupId, int]:
        """Returns the local revision of each group; 0 for a group without a replica here."""
        found: dict[GroupId, int] = {}
        for group in groups:
            self._catch_up(group)
            _replica, state = self._local_replica(group)
            found[group] = 0 if state is None else state.revision
        return found

    def abandon(self, call: EventsCall) -> None:
        """Removes the waiting `call` without a response, because its caller has gone."""
        self._queued.pop(call, None)
        if call in self._expires:
            self._unpark(call)

    def _respond_or_park(self, call: EventsCall, wait_ticks: int) -> None:
        for group in call.after:
            self._catch_up(group)
        self._deliver()  # parked calls have all there is, and this one may join them
        budget = partition_feed.READ_BYTES if call.is_unfiltered else FILTERED_READ_BYTES
        until_s = self._engine.read_s + 2 * PAGE_S_MAX
        response: list[EventsResult | None] = []
        for group, after in call.after.items():
            feed = self.parked.get(group)
            if feed is not None and feed.can_park_at_once(after, self._ticks) and not call.previous:
                response.append(None)
                continue
            found, read_bytes = self._read_past_events(call, group, budget)
            budget = budget - read_bytes if self._engine.read_s < until_s else 0
            response.append(found)
        if wait_ticks > 0 and not any(found and found.needs_response for found in response):
            self._park(call, wait_ticks)
            return
        results = zip(call.after, response, strict=True)
        call.settle([found or self.parked[group].result_for(call) for group, found in results])

    def _read_past_events(
        self, call: EventsCall, group: GroupId, budget: int
    ) -> tuple[EventsResult, int]:
        """Collects the past events of `group` that the long poll `call` wants.

        Reads about `budget` bytes of history at most. Returns the result and the bytes read.
        """
        replica, state = self._local_replica(group)
        if replica is None or state is None:
            return EventsResult(EventsStatus.ELSEWHERE), 0
        after = call.after[group]
        try:
            if not call.ranges.has_all_keys:
                after = self.recent.skip(state, call.ranges.ranges, after)
            read_bytes = call.read(state, after, budget)
        except ResourceExhausted:
            return EventsResult(EventsStatus.ELSEWHERE), 0
        found = call.finish_result(replica, state.revision, state.settled_index)
        if not found.needs_response and self._may_miss_changes(replica):
            found.status = EventsStatus.ELSEWHERE
        if not self._histories.record_demand(replica, previous=call.previous):
            found.status = EventsStatus.GONE if replica.is_leader else EventsStatus.ELSEWHERE
        feed = self.parked.get(group)
        if feed is not None:
            feed.checked_ticks = self._ticks
        return found, read_bytes

    def _may_miss_changes(self, replica: Replica) -> bool:
        """Returns whether `replica` has no leader, or is a follower whose disk is hung or full."""
        return replica.leader is None or not (replica.is_leader or self._keeps_up())

    def _local_replica(self, group: GroupId) -> tuple[Replica, PartitionState] | tuple[None, None]:
        """Returns the local replica of `group` and its state, if the replica is still a member."""
        replica = self._replicas.get(group)
        if replica is None or replica.state is None or replica.me not in replica.members:
            return None, None
        return replica, replica.state

    def _park(self, call: EventsCall, wait_ticks: int) -> None:
        call.results = {}
        expires = self._ticks + wait_ticks
        self._expires[call] = expires
        self._expiring.setdefault(expires, {})[call] = None
        if not call.is_unfiltered:
            self._waiters.add(call, call.ranges.prefixes)
        for group in call.after:
            feed = self.parked.get(group)
            if feed is None:
                feed = self.parked[group] = self._open(group)
            feed.add(call)

    def _open(self, group: GroupId) -> PartitionFeed:
        replica, state = self._local_replica(group)
        if replica is None or state is None:
            raise InvariantViolation(f"calls wait for changes of group {group}, which is not here")
        replica.is_watched = True
        return PartitionFeed(replica, state, self._ticks, self.copies)

    def _unpark(self, call: EventsCall) -> None:
        expires = self._expires.pop(call)
        if expires > self._ticks:
            del self._expiring[expires][call]
        self.copies.release(call)
        self._ready.pop(call, None)
        self._redirected.pop(call, None)
        if not call.is_unfiltered:
            self._waiters.remove(call, call.ranges.prefixes)
        for group in call.after:
            feed = self.parked.get(group)
            if feed is None or not feed.has(call):
                continue  # its replica is closed
            feed.remove(call)
            if not len(feed):
                del self.parked[group]
                feed.replica.is_watched = False

    def _respond(self, calls: Iterable[EventsCall]) -> None:
        """Answers waiting long polls with their events and the revisions that they have reached."""
        for call in calls:
            response = [self._result_for(call, group) for group in call.after]
            self._unpark(call)
            call.settle(response)

    def _result_for(self, call: EventsCall, group: GroupId) -> EventsResult:
        """Returns the part of a waiting long poll's response for `group`, whose replica may have
        closed."""
        feed = self.parked.get(group)
        if feed is None or not feed.has(call):
            return EventsResult(EventsStatus.ELSEWHERE)
        return feed.result_for(call)

    # Notifications from the host

    def on_applied(self, replica: Replica) -> None:
        """Schedules delivery of new events after `replica` has applied entries or a snapshot."""
        if not self._updated:
            # A round's responses go out in the next turn of the event loop. Deliver after them.
            self._call_soon(self._deliver_next)
        self._updated[replica.group] = None

    def on_leader(self, replica: Replica) -> None:
        """Answers the long polls that wait on a partition, if its leader has changed or is gone.

        The watchers then look for the new leader, which sees changes first.
        """
        feed = self.parked[replica.group]
        if feed.update_leader():
            self._deliver()
            self._redirected.update(dict.fromkeys(feed.calls()))
            self._redirect_some()

    def _redirect_some(self) -> None:
        calls = list(islice(self._redirected, self._redirects_left))
        self._redirects_left -= len(calls)
        self._respond(calls)

    def drop(self, group: GroupId) -> None:
        """Answers the long polls that wait on `group`, whose replica has closed."""
        self._deliver()
        self.recent.drop(group)
        feed = self.parked.pop(group, None)
        if feed is not None:
            self._respond_soon(feed.calls())

    def tick(self) -> None:
        """Answers the long polls that have timed out.

        Also answers long polls whose partition has a new leader, but only a limited number of
        them per tick.
        """
        self._ticks += 1
        self._peak = max(len(self), self._peak - self._peak // _PEAK_DECAY - 1)
        self.recent.tick()
        if self._ticks in self._expiring:
            self._deliver()
            expired = self._expiring.pop(self._ticks)
            self._respond_soon([call for call in expired if call in self._expires])
        self._redirects_left = REDIRECTS_PER_TICK
        if self._redirected:
            self._redirect_some()

    def close(self) -> None:
        """Redirects all waiting and future long polls to other nodes, because this node is
        stopping."""
        self._is_closed = True
        self.parked.clear()
        self._respond(list(self._expires))

    # Delivery

    def _deliver_next(self) -> None:
        self._call_soon(self._deliver_soon)

    def _deliver_soon(self) -> None:
        if not self._is_closed:
            with self._guard:
                self._deliver()

    def _deliver(self) -> None:
        """Reads the newly applied events, and answers the waiting long polls that want them."""
        if not self._updated:
            return
        updated, self._updated = self._updated, {}
        for group in updated:
            feed = self.parked.get(group)
            if feed is not None:
                feed.deliver_new_events(self._waiters, self._ready)
        self._respond_to_batch()

    def _respond_soon(self, calls: list[EventsCall]) -> None:
        self._ready.update(dict.fromkeys(calls))
        self._respond_to_batch()

    def _respond_to_batch(self) -> None:
        """Answers up to RESPONSES_PER_TURN long polls, and leaves the rest to later turns of the
        event loop, so that a popular key cannot block the node."""
        self._respond(list(islice(self._ready, RESPONSES_PER_TURN)))
        if self._ready and not self._is_responding:
            self._is_responding = True
            self._call_soon(self._respond_to_next_batch)

    def _respond_to_next_batch(self) -> None:
        self._is_responding = False
        with self._guard:
            self._respond_to_batch()
