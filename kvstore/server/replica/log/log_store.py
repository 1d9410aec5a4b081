"""One group's Raft log: recent entries in memory, all entries in the commit log.

The log begins after its *bounds*: the index and term of the last entry that was compacted (Raft
dissertation, 5.1) or that a snapshot covers.

Entries are visible to the core as soon as the host appends them, before they are persisted. They
stay in memory at least until their position on disk is known.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final, Protocol

from kvstore.cluster.ids import Index, Term
from kvstore.cluster.raft.messages import Entry, EntryKind
from kvstore.errors import CorruptionError, InvariantViolation
from kvstore.server.commitlog.commit_log import LogPosition
from kvstore.server.replica.log.log_records import Bounds, decode_entries, decode_entry_heads
from kvstore.server.replica.log.run_index import RunIndex

_ENTRY_BYTES: Final = 160
"""The memory of a cached entry besides its payload. That is most of a small entry's memory."""


class RecordReader(Protocol):
    """Reads records back from the commit log on disk."""

    def read(self, position: LogPosition) -> bytes:
        """Returns the payload at `position`. Raises CorruptionError if it is damaged."""


class LogStore:
    """One group's Raft log. Implements `LogStorage`, through which the core reads it."""

    def __init__(self, cache_bytes_max: int) -> None:
        self.reader: RecordReader | None = None
        """Reads the records that are no longer in memory."""
        self.cached_bytes_max = cache_bytes_max
        """`trim` keeps about this many bytes in memory."""
        self.bounds = Bounds()
        """The compaction point: the index and term of the entry just before the log's first."""
        self._first_index = Index(1)
        self._last_index = Index(0)
        # Runs of entries of one term: the index where each begins, and its term.
        self._term_firsts: list[int] = []
        self._terms: list[Term] = []
        # The indexes of membership entries, which are few and are needed at every start.
        self._memberships: list[Index] = []
        self._runs = RunIndex()
        # The latest entries, without a gap, up to the last.
        self._cache: deque[Entry] = deque()
        self.cached_bytes = 0
        """The payload size of the entries in memory."""

    @property
    def first_segment(self) -> int | None:
        """The first segment known to contain an entry of this log."""
        return self._runs.first_segment

    def contains(self, bounds: Bounds) -> bool:
        """Whether the log contains an entry with the index and term of `bounds`."""
        held = self._first_index <= bounds.index <= self._last_index
        return held and self.term(bounds.index) == bounds.term

    def last_index_before(self, segment: int) -> Index:
        """Returns the index up to which the log must be compacted to free the segments before
        `segment`.

        The result is at least the last compacted index. It is the log's last index if no entry is
        known to be in `segment` or later.
        """
        first = self._runs.first_index_from(segment)
        if first is None:
            return self._last_index
        return Index(max(first - 1, self.bounds.index))

    # Recovery

    def recover(self, payload: bytes, position: LogPosition) -> None:
        """Replays an entries record. Records must arrive in the order in which they were written.

        The first record may begin far above the compaction point known so far. A later compaction
        point may explain the gap, which `end_recovery` checks.
        """
        first, terms, kinds = decode_entry_heads(payload)
        last = Index(first + len(terms) - 1)
        first = Index(max(first, self.bounds.index + 1))
        if last < first:
            return
        if self._last_index < self._first_index or first < self._first_index:
            self._begin_at(first)
        if first > self._last_index + 1:
            raise CorruptionError(
                f"the commit log goes from index {self._last_index} to {first} of one group:"
                " records between them are missing"
            )
        if first <= self._last_index:
            self._truncate_from(first)
        for index in range(first, last + 1):
            from_end = index - last - 1  # skips entries at or below the bounds
            term, kind = terms[from_end], kinds[from_end]
            if not self._terms or self._terms[-1] != term:
                self._term_firsts.append(index)
                self._terms.append(Term(term))
            if kind == EntryKind.MEMBERSHIP:
                self._memberships.append(Index(index))
        self._last_index = last
        self._runs.add(first, position)

    def recover_bounds(self, bounds: Bounds) -> None:
        """Replays a compaction point. Records must arrive in write order, and may repeat."""
        if bounds.index <= self.bounds.index:
            return
        if bounds.index < self._first_index - 1:
            self.bounds = bounds  # later bounds must follow, or the log has a gap
        elif bounds.index == self._first_index - 1 or self.contains(bounds):
            self._drop_through(bounds)
        else:
            self.install(bounds)

    def end_recovery(self) -> None:
        """Raises CorruptionError if there is a gap between the compaction point and the first
        entry."""
        if self._first_index != self.bounds.index + 1:
            raise CorruptionError(
                f"the commit log's entries begin at {self._first_index}, but it was compacted only"
                f" up to {self.bounds.index}: records between them are missing"
            )

    # Writes by the host

    def append(self, entries: Sequence[Entry]) -> None:
        """Appends `entries`, replacing any existing entries from their first index on."""
        first = entries[0].index
        if not self._first_index <= first <= self._last_index + 1:
            raise InvariantViolation(
                f"entries appended at {first} to a log of [{self._first_index}, {self._last_index}]"
            )
        if first <= self._last_index:
            self._truncate_from(first)
        for entry in entries:
            if not self._terms or self._terms[-1] != entry.term:
                self._term_firsts.append(entry.index)
                self._terms.append(entry.term)
            self.cached_bytes += len(entry.data)
            if entry.kind is EntryKind.MEMBERSHIP:
                self._memberships.append(entry.index)
        self._cache.extend(entries)
        self._last_index = entries[-1].index

    def on_persisted(self, entries: Sequence[Entry], position: LogPosition) -> None:
        """Records where in the commit log the record with `entries` was written.

        Calls must be made in write order. The record is ignored if its first entry has since
        been overwritten, because then all its other entries were overwritten too. If only its
        last entries were overwritten, a later call reports the record that replaces them.
        """
        first = entries[0].index
        if self._first_index <= first <= self._last_index and self.term(first) == entries[0].term:
            self._runs.add(first, position)

    def trim(self, applied: Index) -> None:
        """Evicts the oldest applied and persisted entries while the cache is over its limit."""
        cache = self._cache
        # Only the entries below the last known record's start are certainly on disk.
        keep_from = min(applied + 1, self._runs.last_run_start)
        while (
            self.cached_bytes + len(cache) * _ENTRY_BYTES > self.cached_bytes_max
            and cache[0].index < keep_from
        ):
            self.cached_bytes -= len(cache.popleft().data)

    def excess_bytes(self, applied: Index) -> int:
        """Returns the payload size of the entries in memory after `applied`, or 0 if the cache is
        within its limit. The last record stays in memory after it is applied, and is left out."""
        if self.cached_bytes <= self.cached_bytes_max:
            return 0
        size = self.cached_bytes
        for entry in self._cache:
            if entry.index > applied:
                break
            size -= len(entry.data)
        return size

    def compact(self, through: Index) -> None:
        """Drops the entries up to `through`, which must be in the log, applied and persisted."""
        if not self._first_index <= through <= self._last_index:
            raise InvariantViolation(
                f"a log of [{self._first_index}, {self._last_index}] compacted through {through}"
            )
        self._drop_through(Bounds(through, self.term(through)))

    def install(self, bounds: Bounds) -> None:
        """Empties the log, and restarts it after a snapshot at `bounds` (dissertation, 5.3)."""
        self._begin_at(Index(bounds.index + 1))
        self.bounds = bounds

    # LogStorage

    def first_index(self) -> Index:
        """Returns the index of the first entry; `last_index() + 1` if the log is empty."""
        return self._first_index

    def last_index(self) -> Index:
        """Returns the index of the last entry, or the last compacted index if the log is empty."""
        return self._last_index

    def last_index_and_term(self) -> tuple[Index, Term]:
        """Returns the last index and its term in one call, for hot paths."""
        last, bounds = self._last_index, self.bounds
        return last, bounds.term if last == bounds.index else self._terms[-1]

    def term(self, index: Index) -> Term:
        """Returns the term at `index`. Raises IndexError unless that entry is in the log or is the
        last compacted entry."""
        if index == self.bounds.index:
            return self.bounds.term
        if not self._first_index <= index <= self._last_index:
            raise IndexError(f"index {index} is not in [{self._first_index}, {self._last_index}]")
        firsts = self._term_firsts
        if index >= firsts[-1]:  # the common case
            return self._terms[-1]
        return self._terms[bisect_right(firsts, index) - 1]

    def entries(self, low: Index, high: Index, bytes_max: int) -> Sequence[Entry]:
        """Returns the entries in [low, high) that fit in `bytes_max`, but at least one."""
        if not self._first_index <= low < high <= self._last_index + 1:
            raise IndexError(f"[{low}, {high}) is not in [{self._first_index}, {self._last_index}]")
        taken: list[Entry] = []
        size = 0
        index, cache = int(low), self._cache
        cached_from = cache[0].index if cache else high
        on_disk: Sequence[Entry] = ()
        while index < high:
            if index >= cached_from:
                entry = cache[index - cached_from]
            else:
                if not on_disk or on_disk[-1].index < index:
                    on_disk = self._read(index, min(high, cached_from))
                entry = on_disk[index - on_disk[0].index]
            size += len(entry.data)
            if taken and size > bytes_max:
                break
            taken.append(entry)
            index += 1
        return taken

    def membership_entries(self, low: Index, high: Index) -> Sequence[Entry]:
        """Returns the membership entries in [low, high)."""
        return [
            self.entries(index, Index(index + 1), 0)[0]
            for index in self._memberships
            if low <= index < high
        ]

    def _read(self, index: int, high: int) -> list[Entry]:
        """Reads from disk the record that contains `index`, and returns its entries in
        [index, high).

        The range must exclude the entries cached in memory, whose copies on disk may be outdated.
        """
        run = self._runs.find(index)
        if run is None or self.reader is None:
            raise InvariantViolation(f"entry {index} is neither in memory nor on disk")
        position, next_run = run
        end = high if next_run is None else min(high, next_run)
        record = decode_entries(self.reader.read(position))
        found = [entry for entry in record if index <= entry.index < end]
        if not found or found[0].index != index or found[0].term != self.term(found[0].index):
            raise CorruptionError(f"the commit log's record for entry {index} holds other entries")
        return found

    def _truncate_from(self, first: int) -> None:
        """Truncates the log from index `first` on."""
        while self._term_firsts and self._term_firsts[-1] >= first:
            self._term_firsts.pop()
            self._terms.pop()
        while self._memberships and self._memberships[-1] >= first:
            self._memberships.pop()
        self._runs.truncate_from(first)
        while self._cache and self._cache[-1].index >= first:
            self.cached_bytes -= len(self._cache.pop().data)
        self._last_index = Index(first - 1)

    def _begin_at(self, first: Index) -> None:
        """Empties the log, so that the next entry has index `first`."""
        self._truncate_from(self._first_index)
        self._runs.clear()
        self._first_index = first
        self._last_index = Index(first - 1)

    def _drop_through(self, bounds: Bounds) -> None:
        """Drops the entries up to `bounds`, which must not be past the last index."""
        through = bounds.index
        if through == self._last_index:
            self.install(bounds)
            return
        self.bounds = bounds
        self._first_index = Index(through + 1)
        runs = bisect_right(self._term_firsts, through + 1) - 1
        del self._term_firsts[:runs], self._terms[:runs]
        del self._memberships[: bisect_right(self._memberships, through)]
        self._runs.drop_through(through)
        while self._cache and self._cache[0].index <= through:
            self.cached_bytes -= len(self._cache.popleft().data)


def entries_after(log: LogStore, index: int) -> Iterator[list[Entry]]:
    """Yields all entries of `log` after `index`, about a megabyte at a time."""
    first, end = index + 1, Index(log.last_index() + 1)
    while first < end:
        entries = list(log.entries(Index(first), end, 1 << 20))
        yield entries
        first += len(entries)
