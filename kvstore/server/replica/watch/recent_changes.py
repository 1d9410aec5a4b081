"""An index of recently changed keys, which lets a watcher skip history that has none of its keys.

An idle watcher's position advances only when it gets a response, so the position may be old.
When a node fails, all its watchers ask other nodes for the changes since their positions.
Without the index, each of these requests would decode every event after its position.

The index is only a cache of the history. A partition has an index only while watchers keep
asking for the same events. So the index costs almost nothing if a busy partition has only a few
watchers.
"""

from bisect import bisect_left, insort
from collections.abc import Sequence, Sized
from typing import Final

from kvstore.cluster.ids import GroupId
from kvstore.codec.key_ranges import KeyRange
from kvstore.codec.watch.events import decode_events
from kvstore.server.storage.state.partition_state import PartitionState

REVISIONS = 1 << 16
"""How many of the latest revisions are indexed at most, over all partitions of a node. An index may
exceed its share by a quarter before it is pruned. Not Final, because the simulation changes it."""
_REVISION_BYTES: Final = 250
"""The memory that is reserved per revision: an entry with the longest key, and a quarter more."""
KEY_BYTES_MAX: Final = 64
"""Longer keys are truncated to this length in the index."""
DEMAND_PER_REVISION: Final = 4
"""Calls must request this many revisions of history for each revision that is indexed."""
TICK_BYTES: Final = 256 << 10
"""About this much history is indexed per tick."""
UNUSED_TICKS: Final = 1200
"""An index that no call has needed for this long is discarded."""
_ENTRIES_PER_REVISION: Final = 16
"""Examining this many entries of the index costs less than decoding one event."""


class _ChangedKeys:
    """The keys that changed in one partition at the revisions in (start, through]."""

    __slots__ = ("changes", "demand", "start", "through", "used_ticks")

    def __init__(self) -> None:
        self.changes: list[tuple[bytes, int]] = []
        """The sorted pairs of key and revision."""
        self.start = 0
        self.through = 0
        self.demand = 0
        """The credit for indexing: the revisions that calls have requested, minus
        DEMAND_PER_REVISION for each revision indexed."""
        self.used_ticks = 0

    def forget_through(self, revision: int) -> None:
        """Removes the changes up to `revision`, which must be above `start`."""
        self.changes = [each for each in self.changes if each[1] > revision]
        self.start, self.through = revision, max(self.through, revision)

    def extend(self, state: PartitionState, budget: int) -> int:
        """Indexes about `budget` bytes of history, and returns the bytes read."""
        page = state.history.read(self.through, budget)
        for data in page.records:
            events = decode_events(data)
            for position, revision in enumerate(events.revisions):
                if revision > self.through:
                    insort(self.changes, (events.keys[position][:KEY_BYTES_MAX], revision))
        through = page.through if page.more else state.revision
        self.demand -= DEMAND_PER_REVISION * (through - self.through)
        self.through = through
        return sum(map(len, page.records))

    def unchanged_through(self, ranges: Sequence[KeyRange], after: int) -> int:
        """Returns a revision R such that no key in `ranges` changed in (`after`, R]."""
        if not self.start <= after < self.through:
            return after
        changes, through = self.changes, self.through
        entries_left = (through - after) * _ENTRIES_PER_REVISION
        for start, end in ranges:
            first = bisect_left(changes, (start[:KEY_BYTES_MAX], 0))
            last = len(changes) if end is None else bisect_left(changes, (end, 0))
            entries_left -= 1 + last - first
            if entries_left < 0:
                return after
            for _key, revision in changes[first:last]:
                if after < revision <= through:
                    through = revision - 1
        return through


class RecentChanges:
    """Indexes each partition's recently changed keys, so that watchers can skip other changes."""

    def __init__(self, replicas: Sized) -> None:
        """Starts with no indexes of changed keys.

        `replicas` holds the node's replicas. The memory for the indexes is divided equally
        among them.
        """
        self._replicas = replicas
        self._indexes: dict[GroupId, _ChangedKeys] = {}
        self._ticks = 0
        self._budget = TICK_BYTES
        self.bytes_max = REVISIONS * _REVISION_BYTES
        """The memory limit of all indexes together."""

    def __len__(self) -> int:
        """Returns the number of indexed changes."""
        return sum([len(index.changes) for index in self._indexes.values()])

    def skip(self, state: PartitionState, ranges: Sequence[KeyRange], after: int) -> int:
        """Returns how far a watcher of `ranges` at revision `after` can skip ahead in the history.

        None of its keys has changed between `after` and the returned revision.
        """
        since, revision = state.history.since, state.revision
        if since is None or not since <= after < revision:
            return after
        index = self._indexes.get(state.group)
        if index is None:
            index = self._indexes[state.group] = _ChangedKeys()
        index.used_ticks = self._ticks
        share = max(1, min(REVISIONS, self.bytes_max // _REVISION_BYTES) // len(self._replicas))
        oldest = max(since, revision - share)
        if index.through < oldest or index.start < oldest - share // 4:
            index.forget_through(oldest)
        index.demand = min(index.demand + revision - after, DEMAND_PER_REVISION * share)
        if (
            self._budget > 0
            and 0 < DEMAND_PER_REVISION * (revision - index.through) <= index.demand
        ):
            self._budget -= index.extend(state, self._budget)
        return index.unchanged_through(ranges, after)

    def tick(self) -> None:
        """Resets the limit on history indexed per tick, and discards unused indexes."""
        self._ticks += 1
        self._budget = TICK_BYTES
        if self._ticks % UNUSED_TICKS == 0:
            for group, index in list(self._indexes.items()):
                if self._ticks - index.used_ticks >= UNUSED_TICKS:
                    del self._indexes[group]

    def drop(self, group: GroupId) -> None:
        """Discards the index of `group`, whose replica has closed."""
        self._indexes.pop(group, None)
