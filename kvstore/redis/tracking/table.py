"""Decides which connection gets which invalidation, and when. Does no I/O and has no clock."""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from itertools import islice
from typing import Final, TypeVar

from kvstore.redis.core.layout import KeyLayout
from kvstore.redis.tracking.options import TrackingOptions

TABLE_BYTES_MAX: Final = 128 << 20
"""The limit on the memory for the tracked keys of all users of a gateway."""
ENTRY_BYTES: Final = 640
"""The memory that a connection needs to track a key, without the key itself."""
_EVICTED_AT_ONCE: Final = 256
_SPARSE_BYTES: Final = 128
"""The memory for each entry beyond which a dict is rebuilt. A new dict takes under 80."""

_T = TypeVar("_T")
_V = TypeVar("_V")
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
"""Stands for the connections without tracking. A tracker of prefixes may cache what they read."""


@dataclass(eq=False, slots=True)
class TrackedRequest:
    """A tracker's command, pipeline or transaction, from before it runs until after its reply."""

    table: TrackingTable
    tracker: Tracker
    expected: dict[bytes, bool]
    """The stored keys that the request may read, and whether each is known to be unchanged."""
    read: dict[bytes, None]
    """The stored keys to track after the reply."""
    after_reply: list[Invalidation] | None = field(default_factory=list)
    """The invalidations for the request's own writes; None once it has replied."""

    def note_reads(self, keys: Iterable[bytes]) -> None:
        """Records that the reply may depend on the stored `keys`."""
        if self.expected:
            self.read.update(dict.fromkeys(keys))


Writer = TrackedRequest | None
"""The request that has made a change; None if that is unknown, or was not a tracker's."""


@dataclass(slots=True)
class TableBudget:
    """The memory that the tables of all users share."""

    free_bytes: int = TABLE_BYTES_MAX
    tables: dict[TrackingTable, None] = field(default_factory=dict)


class TrackingTable:
    """The keys and prefixes that the connections of one user track."""

    def __init__(self, layout: KeyLayout, budget: TableBudget) -> None:
        self.trackers: dict[Tracker, None] = {}
        self.readers: dict[bytes, dict[Tracker, None]] = {}
        """The trackers of each stored key, oldest key first."""
        self.prefixes: dict[bytes, dict[Tracker, None]] = {}
        self.keys_max = 1_000_000
        """The setting `tracking-table-max-keys`; 0 for no limit but the budget."""
        self.used_bytes = 0
        self._running: dict[bytes, dict[TrackedRequest, None]] = {}
        """The requests that may be reading each stored key."""
        self._layout = layout
        self._budget = budget

    def add(self, tracker: Tracker) -> None:
        """Adds `tracker`, or only its new prefixes."""
        self.trackers[tracker] = self._budget.tables[self] = None
        for prefix in tracker.options.prefixes:
            self.prefixes.setdefault(prefix, {})[tracker] = None

    def remove(self, tracker: Tracker) -> None:
        """Forgets `tracker` with its keys and prefixes."""
        self._forget_all(tracker)
        for prefix in tracker.options.prefixes:
            _discard(self.prefixes, prefix, tracker)
        del self.trackers[tracker]
        if not self.trackers:
            del self._budget.tables[self]

    def begin(self, request: TrackedRequest) -> None:
        """Notices the changes of the request's expected keys. Call it before they are read."""
        for key in request.expected:
            self._running.setdefault(key, {})[request] = None

    def end(self, request: TrackedRequest) -> None:
        """Tracks the keys that `request` has read, or invalidates those that may have changed
        meanwhile. Call it right after the reply."""
        tracker, held, request.after_reply = request.tracker, request.after_reply, None
        for key in request.expected:
            _discard(self._running, key, request)
        if tracker is BYSTANDER:
            self.broadcast({key: None for key in request.read if not request.expected.get(key)})
        if tracker not in self.trackers:
            return
        own = {name for each in held or () for name in each or ()}
        for each in held or ():
            self._send(tracker, each)
        for key in request.read:
            if not request.expected.get(key):
                if (name := self._name(key)) not in own:
                    self._send(tracker, [name])
            elif key not in tracker.keys and not tracker.options.prefixes:
                tracker.keys[key] = self.readers.setdefault(key, {})[tracker] = None
                self._count(ENTRY_BYTES + len(key))
                if self._budget.free_bytes < 0:
                    self.make_room()
        self.make_room()

    def make_room(self) -> None:
        """Invalidates the oldest keys beyond `keys_max`. Beyond the budget, invalidates those of
        the user who has most."""
        if 0 < self.keys_max < len(self.readers):
            self.evict(len(self.readers) - self.keys_max)
        while self._budget.free_bytes < 0:
            max(self._budget.tables, key=lambda each: each.used_bytes).evict(_EVICTED_AT_ONCE)

    def invalidate(self, writers: Mapping[bytes, Writer]) -> None:
        """Announces changes. `writers` has the stored keys, each with its only writer."""
        for key, writer in writers.items():
            for request in self._running.get(key, ()):
                if not _is_loop(request.tracker, writer):
                    request.expected[key] = False
            for tracker in list(self.readers.get(key, ())):
                if not _is_loop(tracker, writer):
                    self._forget(tracker, key)
                    self._send(tracker, [self._name(key)], writer)

    def broadcast(self, writers: Mapping[bytes, Writer]) -> None:
        """Announces changes to the trackers of prefixes. The user must be allowed to read them."""
        lengths = sorted({len(prefix) for prefix in self.prefixes})
        found = defaultdict[tuple[Tracker, bytes, Writer], list[bytes]](list)
        for key, writer in writers.items() if lengths else ():
            name = self._name(key)
            for prefix in [name[:length] for length in lengths if length <= len(name)]:
                for tracker in self.prefixes.get(prefix, ()):
                    if not _is_loop(tracker, writer):
                        found[tracker, prefix, writer].append(name)
        for (tracker, _prefix, writer), names in found.items():
            self._send(tracker, names, writer)

    def invalidate_all(self, writer: Writer = None) -> None:
        """Tells all trackers to empty their caches."""
        for key, requests in self._running.items():
            for request in requests:
                request.expected[key] = False
        for tracker in list(self.trackers):
            self._forget_all(tracker)
            self._send(tracker, None, writer)

    def settle_missed(self, *, includes_broadcasts: bool) -> None:
        """Empties the caches of the trackers that have missed an invalidation, and with
        `includes_broadcasts`, of all that track prefixes."""
        for tracker in list(self.trackers):
            if tracker.has_missed or (includes_broadcasts and tracker.options.prefixes):
                tracker.has_missed = not tracker.send(tracker, None)

    def _send(self, tracker: Tracker, names: Invalidation, writer: Writer = None) -> None:
        if writer is not None and writer.tracker is tracker and writer.after_reply is not None:
            writer.after_reply.append(names)
        elif not tracker.send(tracker, names):
            tracker.has_missed = True

    def evict(self, count: int) -> None:
        """Invalidates the `count` oldest keys."""
        self.invalidate(dict.fromkeys(islice(self.readers, count)))

    def _forget_all(self, tracker: Tracker) -> None:
        for key in list(tracker.keys):
            self._forget(tracker, key)

    def _forget(self, tracker: Tracker, key: bytes) -> None:
        _delete(tracker.keys, key)
        _discard(self.readers, key, tracker)
        self._count(-ENTRY_BYTES - len(key))

    def _count(self, size: int) -> None:
        self.used_bytes += size
        self._budget.free_bytes -= size

    def _name(self, key: bytes) -> bytes:
        return self._layout.name(self._layout.database_of(key), key)


def _is_loop(tracker: Tracker, writer: Writer) -> bool:
    """Returns whether `tracker` has made a change itself, and has asked not to be told."""
    return writer is not None and writer.tracker is tracker and b"noloop" in tracker.options.flags


def _discard(index: dict[bytes, dict[_T, None]], key: bytes, member: _T) -> None:
    _delete(index[key], member)
    if not index[key]:
        _delete(index, key)


def _delete(entries: dict[_T, _V], key: _T) -> None:
    """Deletes `key`. Rebuilds a sparse dict, because a deletion never shrinks a dict."""
    del entries[key]
    if sys.getsizeof(entries) > _SPARSE_BYTES * (len(entries) + 2):
        kept = list(entries.items())
        entries.clear()
        entries.update(kept)
