"""The history of a partition: the events of its latest log entries, for watches.

```
keyspace prefix                                             the head (codec/watch/history.py)
keyspace prefix | u64 revision | u64 bytes, big-endian      the events of one log entry
```

All engine keys of a history begin with its keyspace prefix. The head record says where the
history starts and where it can be trimmed. In the key of an event record, `revision` is the log
entry's last revision, and `bytes` is the total size of all earlier events.

Both kinds of record are written when log entries are applied, so the history is the same on all
replicas and is part of snapshots. The leader decides how much history is kept, and replicates
that decision through the log (replica/watch/history.py).
"""

from dataclasses import dataclass
from struct import Struct
from typing import Final

from kvstore.cluster.ids import GroupId
from kvstore.codec.byteslist import CodecError
from kvstore.codec.watch.history import (
    HistoryHead,
    HistoryPoint,
    RetentionCommand,
    decode_head,
    encode_head,
)
from kvstore.errors import CorruptionError, HistoryGone
from kvstore.server.storage.engine.engine import Engine, WriteBatch
from kvstore.server.storage.engine.keys import Keyspace, keyspace_end, keyspace_prefix

RECORDS_MAX = 4096
"""The limit on records per read. Not Final, because the simulation changes it."""
LATEST_BYTES_MAX: Final = 64 << 10
"""The last batch's events are cached up to this size, since watchers will read them next."""
POINTS_MAX: Final = 256
"""The limit on trim points, the recorded positions at which a history can be trimmed. Leaders trim
long before this limit is reached."""

_REVISION: Final = Struct(">Q")
_KEY_SUFFIX: Final = Struct(">QQ")


@dataclass(frozen=True, slots=True)
class HistoryPage:
    """Consecutive events, and the revision up to which they are complete."""

    records: list[bytes]
    """The encoded events of each log entry (codec/watch/events.py). The first item may include
    events before the requested revision."""
    through: int
    """With these records, the reader has all locally applied events up to this revision."""
    more: bool
    """Whether later events follow."""


class ChangeHistory:
    """A partition's stored history of changes (events), from which watches are served."""

    def __init__(self, engine: Engine, group: GroupId, generation: int) -> None:
        """Reads the head record; raises CorruptionError if it is invalid."""
        self._engine = engine
        self.prefix: Final = keyspace_prefix(group, generation, Keyspace.EVENTS)
        self.end: Final = keyspace_end(group, generation, Keyspace.EVENTS)
        (stored,) = engine.get_many([self.prefix])
        try:
            self.head = None if stored is None else decode_head(stored)
        except CodecError as problem:
            raise CorruptionError(f"the history of group {group} is unreadable") from problem
        self.bytes = self._bytes()
        """The size of all events since recording last started, including trimmed ones."""
        self._latest: list[tuple[int, bytes]] = []
        """The cached latest records, each with its revision."""
        self._latest_after = 0
        """The cache has all records after this revision."""

    @property
    def since(self) -> int | None:
        """The revision after which events are kept; None if there is no history."""
        return None if self.head is None else self.head.since

    def read(self, after: int, bytes_max: int) -> HistoryPage:
        """Returns the events after revision `after`, up to `bytes_max` but at least one record.

        Raises HistoryGone if some of the requested events are no longer kept.
        """
        since = self.since
        if since is None or after < since:
            raise HistoryGone(_gone_message(after, since))
        if self._latest and self._latest_after <= after and bytes_max >= LATEST_BYTES_MAX:
            latest = [events for revision, events in self._latest if revision > after]
            return HistoryPage(latest, max(after, self._latest[-1][0]), more=False)
        page = self._engine.scan(
            self.prefix + _REVISION.pack(after + 1),
            self.end,
            limit=RECORDS_MAX,
            bytes_max=bytes_max,
        )
        through = self._decode_key(page.keys[-1])[0] if page.keys else after
        return HistoryPage(page.values, through, page.more)

    def commit(self, changes: HistoryChanges) -> None:
        """Updates the in-memory state with `changes`, after the engine write has succeeded."""
        added = changes.bytes - self.bytes
        self.head, self.bytes = changes.head, changes.bytes
        if changes.added:
            self._latest = changes.added if 0 < added <= LATEST_BYTES_MAX else []
            self._latest_after = changes.added_after

    def _bytes(self) -> int:
        if self.head is None:
            return 0
        start = self.prefix + b"\0"
        last = self._engine.scan(start, self.end, limit=1, bytes_max=1, reverse=True)
        if not last.keys:
            return self.head.points[0].bytes
        return self._decode_key(last.keys[0])[1] + len(last.values[0])

    def _decode_key(self, key: bytes) -> tuple[int, int]:
        """Decodes the revision and the byte offset from a record's key."""
        if len(key) != len(self.prefix) + _KEY_SUFFIX.size:
            raise CorruptionError(f"the events under engine key {key!r} are unreadable")
        revision, before = _KEY_SUFFIX.unpack_from(key, len(self.prefix))
        return revision, before


class HistoryChanges:
    """The changes that a batch of log entries makes to a partition's watch history.

    They go into the same engine write as the entries' changes to the keys.
    """

    __slots__ = ("_batch", "_end", "_prefix", "added", "added_after", "bytes", "head")

    def __init__(self, history: ChangeHistory, batch: WriteBatch) -> None:
        self._batch = batch
        self._prefix = history.prefix
        self._end = history.end
        self.head = history.head
        """The history's metadata record; None if no events are kept."""
        self.bytes = history.bytes
        self.added: list[tuple[int, bytes]] = []
        """The new records, each with its revision."""
        self.added_after = 0
        """The revision before the first new record."""

    def add(self, before: int, revision: int, events: bytes) -> None:
        """Stores the events of one entry, whose revisions are in (before, revision].

        `events` is empty if the entry only skipped these revisions.
        """
        if not events:
            return
        if not self.added:
            self.added_after = before
        self.added.append((revision, events))
        self._batch.put(self._prefix + _KEY_SUFFIX.pack(revision, self.bytes), events)
        self.bytes += len(events)

    def apply_retention(self, retention: RetentionCommand, revision: int, clock_ms: int) -> None:
        """Applies a leader's retention command, with the partition at `revision` and `clock_ms`."""
        if not retention.is_enabled:
            trimmed_bytes = 0 if self.head is None else self.head.points[0].bytes
            self._batch.delete_range(self._prefix, self._end, self.bytes - trimmed_bytes)
            self.head, self.bytes = None, 0
            return
        here = HistoryPoint(clock_ms, revision, self.bytes)
        if self.head is None:
            points: tuple[HistoryPoint, ...] = (here,)
        else:
            points = self._trimmed(self.head.points, retention.trim_through)
            if revision > points[-1].revision and len(points) < POINTS_MAX:
                points += (here,)
        self.head = HistoryHead(points, retention.previous)
        self._batch.put(self._prefix, encode_head(self.head))

    def _trimmed(self, points: tuple[HistoryPoint, ...], through: int) -> tuple[HistoryPoint, ...]:
        """Deletes the events up to revision `through`, if that revision is one of `points`.

        `points` are the recorded positions at which the history can be trimmed. Returns the
        points that remain.
        """
        for position, point in enumerate(points):
            if position and point.revision == through:
                # Start where the last trim ended: RocksDB's cost of reading is quadratic in the
                # number of deleted ranges that overlap.
                start = self._prefix + _REVISION.pack(points[0].revision + 1)
                end = self._prefix + _REVISION.pack(through + 1)
                self._batch.delete_range(start, end, point.bytes - points[0].bytes)
                return points[position:]
        return points


def _gone_message(after: int, since: int | None) -> str:
    what = "no changes" if since is None else f"only the changes after revision {since}"
    return f"revision {after} was requested, but {what} are kept: start again with a snapshot"
