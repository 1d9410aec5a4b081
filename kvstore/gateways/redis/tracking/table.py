"""Decides which connection gets which invalidation, and when. Does no I/O and has no clock.

Clients cache what they read, and some also cache what they write. Either way, a client stores the
value when the reply arrives, so an invalidation that precedes the reply is lost. As in Redis:

- A write's invalidation follows its reply, on the writer's own connection and on all that track
  prefixes. Any of the latter may listen on behalf of the writer.
- A change that *overtakes* a request, by being announced while the request is still running, is
  announced again after the request's reply. Redis needs no such rule, because it runs one command
  at a time. Commands that write a key in one shared transaction overtake each other.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from kvstore.gateways.redis.core.layout import KeyLayout
from kvstore.gateways.redis.tracking.index import Index, delete_and_shrink
from kvstore.gateways.redis.tracking.options import TrackingOptions

TABLE_BYTES_MAX: Final = 128 << 20
"""The limit on the memory for the tracked keys of all users of a gateway."""
ENTRY_BYTES: Final = 640
"""The memory that a connection needs to track a key, without the key itself."""
_EVICTED_AT_ONCE: Final = 256

KeyRange = tuple[bytes, bytes]
Invalidation = list[bytes] | None
"""The names of Redis keys, or None for all keys."""


@dataclass(eq=False, slots=True)
class Tracker:
    """A connection that has turned tracking on."""

    options: TrackingOptions
    send: Callable[[Tracker, Invalidation], bool]
    """Sends an invalidation. Returns False if the client cannot receive it yet."""
    keys: dict[bytes, None] = field(default_factory=dict)
    """The stored keys that the client may have cached."""
    has_exception: bool = False
    """Whether CLIENT CACHING has made an exception from OPTIN or OPTOUT for the next command."""
    has_missed: bool = False
    """Whether the client may have missed an invalidation, and so has to drop all keys."""
    is_redirect_broken: bool = False


BYSTANDER: Final = Tracker(TrackingOptions(), lambda _tracker, _names: True)
"""Stands for the connections without tracking. A tracker of prefixes may cache what they read or
write."""


@dataclass(eq=False, slots=True)
class TrackedRequest:
    """A tracker's command, pipeline or transaction, from before it runs until after its reply."""

    table: TrackingTable
    tracker: Tracker
    expected: dict[bytes, bool]
    """The stored keys that the request may read, and whether each is known to be unchanged."""
    read: dict[bytes, None]
    """The stored keys to track after the reply."""
    writing: dict[bytes, bool] = field(default_factory=dict)
    """The stored keys that the request has begun to commit, and whether it is known to be the only
    writer of each since then."""
    tracked_writes: set[bytes] = field(default_factory=set)
    """The keys of `writing` that the request's own tracker was tracking then."""
    written: dict[bytes, None] = field(default_factory=dict)
    """The stored keys that the request has committed."""
    held: list[Invalidation] = field(default_factory=list)
    """The invalidations that the request's own tracker gets after the reply."""
    held_names: set[bytes] = field(default_factory=set)
    """The names that `held` has singly, for lookups: a pipeline may hold tens of thousands."""
    sent_early: set[bytes] = field(default_factory=set)
    """The names in `held` that were sent after the reply of their own command of a pipeline."""
    is_overdue: bool = False
    """Whether the other trackers have been told of `written` before the reply."""
    has_replied: bool = False

    def note_reads(self, keys: Iterable[bytes]) -> None:
        """Records that the reply may depend on the stored `keys`."""
        if self.expected:
            self.read.update(dict.fromkeys(keys))

    @property
    def may_invalidate(self) -> bool:
        """Whether the end of the request may cause an invalidation."""
        return bool(self.written or self.held) or not all(self.expected.values())


Writer = TrackedRequest | None
"""The request that has made a change; None if that is unknown, or is not tracked."""
Writers = Mapping[bytes, Iterable[Writer]]
"""The stored keys of a commit, each with the distinct requests that have written it."""


@dataclass(slots=True)
class TableBudget:
    """The memory that the tables of all users share."""

    free_bytes: int = TABLE_BYTES_MAX
    tables: dict[TrackingTable, None] = field(default_factory=dict)


class TrackingTable:
    """The keys and prefixes that the connections of one user track."""

    def __init__(self, layout: KeyLayout, budget: TableBudget) -> None:
        self.trackers: dict[Tracker, None] = {}
        self.readers = Index[Tracker]()
        """The trackers of each stored key, oldest key first."""
        self.prefixes = Index[Tracker]()
        self.readable: list[KeyRange] = []
        """The ranges of stored keys that trackers need, and that the user may read."""
        self.watched: set[KeyRange] = set()
        """The readable ranges whose changes a current watch reports."""
        self.keys_max = 1_000_000
        """The setting `tracking-table-max-keys`; 0 for no limit but the budget."""
        self.used_bytes = 0
        self._running = Index[TrackedRequest]()
        """The requests that may be reading each stored key."""
        self._writing = Index[TrackedRequest]()
        """The requests that have begun to commit each stored key, and have yet to reply."""
        self._layout = layout
        self._budget = budget

    def is_watched(self, key: bytes) -> bool:
        """Returns whether a current watch covers the stored `key`."""
        return any(start <= key < end for start, end in self.watched)

    def _is_readable(self, key: bytes) -> bool:
        return any(start <= key < end for start, end in self.readable)

    # --- trackers

    def add(self, tracker: Tracker) -> None:
        """Adds `tracker`, or only its new prefixes."""
        self.trackers[tracker] = None
        self._budget.tables[self] = None
        for prefix in tracker.options.prefixes:
            self.prefixes.add(prefix, tracker)

    def remove(self, tracker: Tracker) -> None:
        """Forgets `tracker` with its keys and prefixes."""
        self._forget_all(tracker)
        for prefix in tracker.options.prefixes:
            self.prefixes.remove(prefix, tracker)
        del self.trackers[tracker]
        if not self.trackers:
            del self._budget.tables[self]

    # --- requests

    def begin(self, request: TrackedRequest) -> None:
        """Notices the changes of the request's expected keys. Call it before they are read."""
        for key in request.expected:
            self._running.add(key, request)

    def begin_commit(self, writers: Writers) -> None:
        """Notices the changes that overtake the writers of a commit. Call it before the commit."""
        for key, requests in writers.items():
            for request in requests:
                if request is None or request.has_replied:
                    continue
                request.writing.setdefault(key, self.is_watched(key))
                self._writing.add(key, request)
                if key in request.tracker.keys:
                    request.tracked_writes.add(key)

    def end_commit(self, writers: Writers) -> None:
        """Announces a commit. The trackers of prefixes learn of it after its writers' replies."""
        unclaimed: list[bytes] = []
        for key, requests in writers.items():
            running = [each for each in requests if each is not None and not each.has_replied]
            for request in running:
                request.written[key] = None
                request.is_overdue = False
            if not running:
                unclaimed.append(key)
            self.invalidate([key], _only_writer(requests))
        self.broadcast(filter(self._is_readable, unclaimed))

    def end(self, request: TrackedRequest) -> None:
        """Sends the invalidations that had to wait for the reply of `request`, and tracks the keys
        that it has read. Call it right after the reply."""
        for key in request.expected:
            self._running.remove(key, request)
        for key in request.writing:
            self._writing.remove(key, request)
        written = list(filter(self._is_readable, request.written))
        self.broadcast(written, request)
        request.has_replied = True
        overtaken_writes = [key for key in written if not request.writing[key]]
        overtaken_reads = [key for key in request.read if not request.expected.get(key)]
        self.broadcast(overtaken_writes)
        if request.tracker is BYSTANDER:
            self.broadcast(key for key in overtaken_reads if key not in request.written)
        elif request.tracker in self.trackers:
            cached_writes = [key for key in overtaken_writes if key in request.tracked_writes]
            self._tell_own_tracker(request, overtaken_reads + cached_writes)
            if not request.tracker.options.prefixes:
                self._track_reads(request)

    def end_write(self, request: TrackedRequest, names: Iterable[bytes]) -> None:
        """Sends the held invalidations of `names`. Call it right after the reply of a write in a
        pipeline, because the client may read its cache before the other replies have arrived."""
        for name in names:
            if name in request.held_names:
                request.sent_early.add(name)
                self._send(request.tracker, [name])

    def _tell_own_tracker(self, request: TrackedRequest, overtaken: list[bytes]) -> None:
        told: set[bytes] = set()
        for names in request.held:
            if not (names and request.sent_early.issuperset(names)):
                self._send(request.tracker, names)
                told.update(names or ())
        for name in map(self._name, overtaken):
            if name not in told:
                self._send(request.tracker, [name])
                told.add(name)

    def _track_reads(self, request: TrackedRequest) -> None:
        tracker = request.tracker
        for key in request.read:
            if not request.expected.get(key) or key in tracker.keys:
                continue
            tracker.keys[key] = None
            self.readers.add(key, tracker)
            self._count(ENTRY_BYTES + len(key))
            if self._budget.free_bytes < 0:
                self.make_room()
        self.make_room()

    def announce_overdue(self) -> None:
        """Broadcasts the commits whose replies are still due, so that a writer who reads no replies
        cannot keep other caches stale. Call it regularly."""
        requests = {request: None for each in self._writing.values() for request in each}
        for request in requests:
            if not request.is_overdue:
                request.is_overdue = True
                self.broadcast(filter(self._is_readable, request.written), request)

    # --- changes

    def invalidate(self, keys: Iterable[bytes], writer: Writer = None) -> None:
        """Announces changes of the stored `keys` to those who have read them."""
        for key in keys:
            for request in self._running.get(key, ()):
                if not _is_loop(request.tracker, writer):
                    request.expected[key] = False
            for request in self._writing.get(key, ()):
                if request is not writer:
                    request.writing[key] = False
            for tracker in list(self.readers.get(key, ())):
                if not _is_loop(tracker, writer):
                    self._forget(tracker, key)
                    self._send(tracker, [self._name(key)], writer)

    def broadcast(self, keys: Iterable[bytes], writer: Writer = None) -> None:
        """Announces changes to the trackers of prefixes. The user must be allowed to read them."""
        if not self.prefixes:
            return
        lengths = sorted({len(prefix) for prefix in self.prefixes})
        names_by_prefix = defaultdict[bytes, list[bytes]](list)
        for name in map(self._name, keys):
            for prefix in [name[:length] for length in lengths if length <= len(name)]:
                if prefix in self.prefixes:
                    names_by_prefix[prefix].append(name)
        for prefix, names in names_by_prefix.items():
            for tracker in self.prefixes[prefix]:
                if not _is_loop(tracker, writer):
                    self._send(tracker, names, writer)

    def invalidate_all(self, writer: Writer = None) -> None:
        """Tells all trackers to empty their caches."""
        for key, requests in self._running.items():
            for request in requests:
                request.expected[key] = False
        for tracker in list(self.trackers):
            self._forget_all(tracker)
            self._send(tracker, None, writer)
        for key, requests in self._writing.items():
            for request in requests:
                if request is not writer:
                    request.writing[key] = False

    def settle_missed(self, *, includes_broadcasts: bool) -> None:
        """Empties the caches of the trackers that have missed an invalidation, and with
        `includes_broadcasts`, of all that track prefixes."""
        for tracker in list(self.trackers):
            is_included = includes_broadcasts and bool(tracker.options.prefixes)
            if tracker.has_missed or is_included:
                tracker.has_missed = not tracker.send(tracker, None)

    def _send(self, tracker: Tracker, names: Invalidation, writer: Writer = None) -> None:
        if writer is not None and writer.tracker is tracker and not writer.has_replied:
            writer.held.append(names)
            if names and len(names) == 1:
                writer.held_names.update(names)
        elif not tracker.send(tracker, names):
            tracker.has_missed = True

    # --- memory

    def make_room(self) -> None:
        """Invalidates the oldest keys beyond `keys_max`. Beyond the budget, invalidates those of
        the user who has most."""
        if 0 < self.keys_max < len(self.readers):
            self.evict(len(self.readers) - self.keys_max)
        while self._budget.free_bytes < 0:
            max(self._budget.tables, key=lambda each: each.used_bytes).evict(_EVICTED_AT_ONCE)

    def evict(self, count: int) -> None:
        """Invalidates the `count` oldest keys."""
        self.invalidate(list(islice(self.readers, count)))

    def _forget_all(self, tracker: Tracker) -> None:
        for key in list(tracker.keys):
            self._forget(tracker, key)

    def _forget(self, tracker: Tracker, key: bytes) -> None:
        delete_and_shrink(tracker.keys, key)
        self.readers.remove(key, tracker)
        self._count(-ENTRY_BYTES - len(key))

    def _count(self, size: int) -> None:
        self.used_bytes += size
        self._budget.free_bytes -= size

    def _name(self, key: bytes) -> bytes:
        return self._layout.name(self._layout.database_of(key), key)


def _only_writer(requests: Iterable[Writer]) -> Writer:
    """Returns the one request that has written a key, or None if there are several."""
    first, *others = requests
    return None if others else first


def _is_loop(tracker: Tracker, writer: Writer) -> bool:
    """Returns whether `tracker` has made a change itself, and has asked not to be told."""
    if writer is None or writer.tracker is not tracker:
        return False
    return b"noloop" in tracker.options.flags
