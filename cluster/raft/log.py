"""The core's view of the log: the entries in the host's storage, followed by the unstable entries
that no `Ready` has passed to the host yet.

```
   first_index …             persisted …          _offset …        last_index
   ├──── in LogStorage, persisted ──┼── in flight ──┼── unstable ────┤
                     commit ≤ last_index;  applying ≤ min(commit, persisted)
```

A snapshot (dissertation 5.3) replaces the whole log. The log then starts after the snapshot's
index, and counts as persisted up to that index once the snapshot is installed.

Entries that were passed to the host may be overwritten while the disk is still writing them. The
index that each `Ready` confirms is therefore recorded, and lowered when the log is truncated.
Otherwise the completion of an old write would confirm the entries that have since replaced the
written ones.
"""

from collections import deque
from collections.abc import Sequence

from kvstore.cluster.errors import CommittedEntriesDiffer, InvariantViolation
from kvstore.cluster.ids import Index, Term
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.configuration_format import encode_configuration
from kvstore.cluster.raft.configurations import ConfigurationHistory
from kvstore.cluster.raft.messages import Entry, EntryKind
from kvstore.cluster.raft.snapshot import SnapshotMeta
from kvstore.cluster.raft.storage import LogStorage


class RaftLog:
    """One replica's log, with its commit, applied and persisted indexes and its configurations.

    `configuration` is the configuration as of `applied`. The constructor raises InvariantViolation
    if the log is inconsistent with `commit` or `applied`.
    """

    __slots__ = (
        "_in_flight",
        "_installed",
        "_installs",
        "_offset",
        "_storage",
        "applied",
        "applying",
        "commit",
        "configurations",
        "last_index",
        "last_term",
        "persisted",
        "snapshot",
        "unstable",
    )

    def __init__(
        self, storage: LogStorage, *, commit: Index, applied: Index, configuration: Configuration
    ) -> None:
        first, last = storage.first_index(), storage.last_index()
        if not first - 1 <= applied <= last:
            raise InvariantViolation(f"applied up to {applied}, but the log is [{first}, {last}]")
        if commit > last:
            raise InvariantViolation(f"commit index {commit} is beyond the last index {last}")
        self._storage = storage
        self.unstable: list[Entry] = []
        self._offset = last + 1
        """The index of the first unstable entry, or of the next entry if there is none."""
        self._in_flight: deque[list[int]] = deque()
        """For each `Ready` still being persisted: [its number, the last index that it confirms]."""
        self.snapshot: SnapshotMeta | None = None
        """An accepted snapshot that has not been passed to the host yet."""
        self._installs: deque[tuple[int, Index]] = deque()
        """For each `Ready` whose snapshot is being installed: (its number, the snapshot index)."""
        self._installed = Index(0)
        """The index of the last snapshot installed since startup."""
        self.last_index = last
        self.last_term = storage.term(last)
        self.commit = Index(max(commit, applied))
        self.applying = applied
        """The index of the last committed entry that was passed to the host to apply."""
        self.applied = applied
        self.persisted = last
        """The last index up to which the current log matches stable storage."""
        self.configurations = ConfigurationHistory(applied, configuration)
        self.configurations.add_from_entries(
            storage.membership_entries(Index(applied + 1), Index(last + 1))
        )

    def first_index(self) -> Index:
        """Returns the first available index. Earlier entries were compacted."""
        snapshot = self.snapshot
        return self._storage.first_index() if snapshot is None else Index(snapshot.index + 1)

    def term(self, index: int) -> Term:
        """Returns the term at `index`. Raises IndexError outside [first_index - 1, last_index]."""
        if index == self.last_index:
            return self.last_term
        if index >= self._offset:
            return self.unstable[index - self._offset].term
        snapshot = self.snapshot
        if snapshot is not None:  # the host's storage still holds the old log
            if index != snapshot.index:
                raise IndexError(f"index {index} is below the snapshot at {snapshot.index}")
            return snapshot.term
        return self._storage.term(Index(index))

    def matches(self, index: int, term: int) -> bool:
        """Returns whether the log has an entry with `term` at `index`."""
        return index <= self.last_index and self.term(index) == term

    def is_up_to_date(self, last_index: int, last_term: int) -> bool:
        """Returns whether a log with this last entry is at least as up to date as ours (3.6.1)."""
        return (last_term, last_index) >= (self.last_term, self.last_index)

    def entries(self, low: int, bytes_max: int) -> tuple[Entry, ...]:
        """Returns the entries from `low` on that fit in `bytes_max` of payload, at least one."""
        if low >= self._offset:
            return _limit_size(self.unstable, low - self._offset, bytes_max)
        stored = self._storage.entries(Index(low), Index(self._offset), bytes_max)
        if not self.unstable or stored[-1].index + 1 < self._offset:
            return tuple(stored)
        left = bytes_max - sum(len(entry.data) for entry in stored)
        if len(self.unstable[0].data) > left:
            return tuple(stored)
        return (*stored, *_limit_size(self.unstable, 0, left))

    def find_conflict_by_term(self, index: int, term: int, matched: int) -> int:
        """Returns the last index at which this log could match another log, which has `term` at
        `index`.

        That is the highest index ≤ `index` whose term is at most `term` (3.5). The result is never
        below `matched`, an index that is known to match.
        """
        high = min(index, self.last_index)
        low = max(matched, self.first_index() - 1)
        if high <= low:
            return max(high, matched)
        if self.term(low) > term:
            return max(low - 1, matched)
        while low < high:  # terms never decrease along a log
            middle = (low + high + 1) // 2
            if self.term(middle) <= term:
                low = middle
            else:
                high = middle - 1
        return low

    def append(self, entry: Entry) -> None:
        """Appends one entry. Use `append_configuration` for membership entries."""
        self.unstable.append(entry)
        self.last_index = entry.index
        self.last_term = entry.term

    def append_configuration(self, term: Term, configuration: Configuration) -> Entry:
        """Appends and returns an entry for `configuration`, which takes effect immediately."""
        payload = encode_configuration(configuration)
        entry = Entry(Index(self.last_index + 1), term, EntryKind.MEMBERSHIP, payload)
        self.append(entry)
        self.configurations.add(entry.index, configuration)
        return entry

    def merge(self, entries: Sequence[Entry]) -> None:
        """Merges the leader's `entries`, whose preceding entry is known to match.

        Only a conflict truncates the log. Matching entries and their successors are kept, so a
        delayed request does no harm (3.5).
        """
        if not entries:
            return
        new = 0
        if entries[0].index <= self.last_index:
            count = len(entries)
            while new < count and self.matches(entries[new].index, entries[new].term):
                new += 1
            if new == count:
                return
            entries = entries[new:]
            if entries[0].index <= self.last_index:
                self._truncate(entries[0].index)
        if entries[0].index != self.last_index + 1:
            raise InvariantViolation(f"entry {entries[0].index} does not follow {self.last_index}")
        self.unstable.extend(entries)
        self.last_index = entries[-1].index
        self.last_term = entries[-1].term
        self.configurations.add_from_entries(entries)

    def _truncate(self, first: int) -> None:
        """Truncates the log from `first` on. The next `Ready` overwrites any stored entries."""
        if first <= self.commit:
            raise CommittedEntriesDiffer(
                f"cut at {first}, but all up to {self.commit} is committed"
            )
        keep = first - 1
        if first >= self._offset:
            del self.unstable[first - self._offset :]
        else:
            self.unstable.clear()
            self._offset = first
            self.persisted = Index(min(self.persisted, keep))
            for record in self._in_flight:
                record[1] = min(record[1], keep)
        self.last_index = Index(keep)
        if first <= self.configurations.current_index:
            self.configurations.truncate(first)

    def restore(self, snapshot: SnapshotMeta) -> None:
        """Discards the log and restarts it after `snapshot`, which must be beyond the commit index
        and must not match an existing entry (5.3)."""
        if snapshot.index <= self.commit:
            raise InvariantViolation(
                f"a snapshot of {snapshot.index} would undo the commit of {self.commit}"
            )
        # The log matched up to the commit index, so that part remains validly persisted.
        self.persisted = min(self.persisted, self.commit)
        for record in self._in_flight:
            record[1] = min(record[1], self.commit)
        self.unstable.clear()
        self._offset = snapshot.index + 1
        self.snapshot = snapshot
        self.last_index = self.commit = self.applying = snapshot.index
        self.last_term = snapshot.term
        self.configurations.reset(snapshot.index, snapshot.configuration)

    def commit_to(self, index: Index) -> None:
        """Moves the commit index forward; it never moves back."""
        if index > self.last_index:
            raise InvariantViolation(f"commit of {index}, but the log ends at {self.last_index}")
        self.commit = max(self.commit, index)

    @property
    def has_committed(self) -> bool:
        """Whether there are committed entries to pass to the host."""
        return self.applying < self.commit and self.applying < self.persisted

    @property
    def is_installing(self) -> bool:
        """Whether a snapshot has been accepted but not yet installed."""
        return self.snapshot is not None or bool(self._installs)

    def take_snapshot(self, number: int) -> SnapshotMeta | None:
        """Hands over the pending snapshot, if any, for inclusion in the `Ready` with `number`.

        From then on, the log that the host stores starts after the snapshot. Call this method
        before `take_unstable`.
        """
        snapshot = self.snapshot
        if snapshot is not None:
            self.snapshot = None
            self._installs.append((number, snapshot.index))
            self._in_flight.append([number, snapshot.index])
        return snapshot

    def take_unstable(self, number: int) -> tuple[Entry, ...]:
        """Returns the entries that the host has yet to persist, and marks them as in flight.

        `number` identifies the `Ready` that passes these entries to the host.
        """
        if not self.unstable:
            return ()
        entries = tuple(self.unstable)
        self.unstable.clear()
        self._offset = self.last_index + 1
        self._in_flight.append([number, self.last_index])
        return entries

    def take_committed(self, bytes_max: int) -> tuple[Entry, ...]:
        """Returns the next committed and persisted entries that fit in `bytes_max`, and at least
        one if there are any."""
        low = self.applying + 1
        high = min(self.commit, self.persisted) + 1
        if low >= high:
            return ()
        entries = tuple(self._storage.entries(Index(low), Index(high), bytes_max))
        self.applying = entries[-1].index
        return entries

    def on_persisted(self, number: int) -> None:
        """Records that each `Ready` up to `number` is persisted and its snapshot installed."""
        in_flight = self._in_flight
        while in_flight and in_flight[0][0] <= number:
            self.persisted = Index(max(self.persisted, in_flight.popleft()[1]))
        while self._installs and self._installs[0][0] <= number:
            self.applied = self._installed = self._installs.popleft()[1]

    def on_applied(self, index: Index) -> None:
        """Records that all entries up to `index` were applied."""
        if not self.applied <= index <= self.applying:
            if index <= self._installed:
                return
            raise InvariantViolation(
                f"applied {index} after {self.applied}, of {self.applying} handed out"
            )
        self.applied = index
        if self.configurations.has_older:
            self.configurations.release(index)


def _limit_size(entries: list[Entry], start: int, bytes_max: int) -> tuple[Entry, ...]:
    """Returns the entries from position `start` on that fit in `bytes_max`, at least one."""
    size = 0
    end = start
    for end in range(start, len(entries)):
        size += len(entries[end].data)
        if size > bytes_max and end > start:
            return tuple(entries[start:end])
    return tuple(entries[start:])
