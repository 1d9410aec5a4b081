"""One group's Raft log: recent entries in memory, all of it in the commit log.

The log begins after its *bounds*: index and term of the last entry that was compacted (dissertation
5.1), or that a snapshot covers.

The core reads through it (`LogStorage`). Entries are visible as soon as the host has taken them,
before they are persisted; until their place on disk is known they stay in memory.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Sequence
from typing import Protocol

from kvstore.cluster.ids import Index, Term
from kvstore.cluster.raft.messages import Entry, EntryKind
from kvstore.commitlog.commit_log import Position
from kvstore.errors import CorruptionError, InvariantViolation
from kvstore.replica.log.log_records import Bounds, decode_entries, decode_entry_heads
from kvstore.replica.log.run_index import RunIndex


class RecordReader(Protocol):
    """Reads one record's payload back."""

    def read(self, position: Position) -> bytes:
        """Raises CorruptionError where the bytes are not what was written."""


class LogStore:
    """See the module."""

    def __init__(self, cache_bytes_max: int) -> None:
        self.reader: RecordReader | None = None
        """From where records that are not in memory are read."""
        self.cached_bytes_max = cache_bytes_max
        """`trim` keeps about so many bytes in memory."""
        self.bounds = Bounds()
        """The last entry before the log."""
        self._first_index = Index(1)
        self._last_index = Index(0)
        # Runs of entries of one term: the index where each begins, and its term.
        self._term_firsts: list[int] = []
        self._terms: list[Term] = []
        # Where changes of membership stand: few, and looked for at every start.
        self._memberships: list[Index] = []
        self._runs = RunIndex()
        # The latest entries, without a gap, up to the last.
        self._cache: deque[Entry] = deque()
        self.cached_bytes = 0
        """Payload of the entries in memory."""

    @property
    def first_segment(self) -> int | None:
        """The first segment with an entry of this log, as far as places are known."""
        return self._runs.first_segment

    def holds(self, bounds: Bounds) -> bool:
        """Whether the entry of that index and term is held."""
        held = self._first_index <= bounds.index <= self._last_index
        return held and self.term(bounds.index) == bounds.term

    def last_before(self, segment: int) -> Index:
        """The last entry that stands before `segment`, as do all entries below it. At least the one
        in the bounds; the last of all if none is known to stand in `segment` or later."""
        first = self._runs.first_from(segment)
        if first is None:
            return self._last_index
        return Index(max(first - 1, self.bounds.index))

    # Recovery

    def recover(self, payload: bytes, position: Position) -> None:
        """Takes an entries record of the commit log, in the order of writing.

        The first record may begin far above the bounds that are known by then. Later bounds may
        explain the gap (`end_recovery`).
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
            self._cut(first)
        for index in range(first, last + 1):
            from_end = index - last - 1  # entries at or below the bounds are passed over
            term, kind = terms[from_end], kinds[from_end]
            if not self._terms or self._terms[-1] != term:
                self._term_firsts.append(index)
                self._terms.append(Term(term))
            if kind == EntryKind.MEMBERSHIP:
                self._memberships.append(Index(index))
        self._last_index = last
        self._runs.add(first, position)

    def recover_bounds(self, bounds: Bounds) -> None:
        """Takes a bounds record of the commit log, in the order of writing. Records may repeat."""
        if bounds.index <= self.bounds.index:
            return
        if bounds.index < self._first_index - 1:
            self.bounds = bounds  # not the last, or the log has a gap
        elif bounds.index == self._first_index - 1 or self.holds(bounds):
            self._drop_through(bounds)
        else:
            self.install(bounds)

    def end_recovery(self) -> None:
        """Raises CorruptionError when there is a gap between the bounds and the first entry."""
        if self._first_index != self.bounds.index + 1:
            raise CorruptionError(
                f"the commit log's entries begin at {self._first_index}, but it was compacted only"
                f" up to {self.bounds.index}: records between them are missing"
            )

    # The host writes

    def append(self, entries: Sequence[Entry]) -> None:
        """Puts `entries` at their indexes, replacing what stood there and after."""
        first = entries[0].index
        if not self._first_index <= first <= self._last_index + 1:
            raise InvariantViolation(
                f"entries appended at {first} to a log of [{self._first_index}, {self._last_index}]"
            )
        if first <= self._last_index:
            self._cut(first)
        for entry in entries:
            if not self._terms or self._terms[-1] != entry.term:
                self._term_firsts.append(entry.index)
                self._terms.append(entry.term)
            self.cached_bytes += len(entry.data)
            if entry.kind is EntryKind.MEMBERSHIP:
                self._memberships.append(entry.index)
        self._cache.extend(entries)
        self._last_index = entries[-1].index

    def persisted(self, entries: Sequence[Entry], position: Position) -> None:
        """Notes the place of `entries` in the commit log, in the order of writing.

        Passes over a record whose first entry was replaced meanwhile, since the rest of it was
        replaced, too. If only its end was replaced, the run that replaced it follows.
        """
        first = entries[0].index
        if self._first_index <= first <= self._last_index and self.term(first) == entries[0].term:
            self._runs.add(first, position)

    def trim(self, applied: Index) -> None:
        """Forgets the oldest entries in memory beyond the limit, once applied and on disk."""
        cache = self._cache
        if self.cached_bytes <= self.cached_bytes_max:
            return
        # Only the entries below the last known record's start are certainly on disk.
        keep_from = min(applied + 1, self._runs.last_first)
        while cache and self.cached_bytes > self.cached_bytes_max and cache[0].index < keep_from:
            self.cached_bytes -= len(cache.popleft().data)

    def compact(self, through: Index) -> None:
        """Drops the entries up to `through`, which is held, applied and on disk."""
        if not self._first_index <= through <= self._last_index:
            raise InvariantViolation(
                f"a log of [{self._first_index}, {self._last_index}] compacted through {through}"
            )
        self._drop_through(Bounds(through, self.term(through)))

    def install(self, bounds: Bounds) -> None:
        """Begins anew after `bounds`, the last entry that a snapshot covers (5.3)."""
        self._begin_at(Index(bounds.index + 1))
        self.bounds = bounds

    # LogStorage

    def first_index(self) -> Index:
        """See LogStorage."""
        return self._first_index

    def last_index(self) -> Index:
        """See LogStorage."""
        return self._last_index

    def glance(self) -> tuple[Index, Term]:
        """The last index and the term there, for who looks often."""
        last, bounds = self._last_index, self.bounds
        return last, bounds.term if last == bounds.index else self._terms[-1]

    def term(self, index: Index) -> Term:
        """See LogStorage."""
        if index == self.bounds.index:
            return self.bounds.term
        if not self._first_index <= index <= self._last_index:
            raise IndexError(f"index {index} is not in [{self._first_index}, {self._last_index}]")
        firsts = self._term_firsts
        if index >= firsts[-1]:  # as a rule
            return self._terms[-1]
        return self._terms[bisect_right(firsts, index) - 1]

    def entries(self, low: Index, high: Index, bytes_max: int) -> Sequence[Entry]:
        """See LogStorage."""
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
        """See LogStorage."""
        return [
            self.entries(index, Index(index + 1), 0)[0]
            for index in self._memberships
            if low <= index < high
        ]

    def _read(self, index: int, high: int) -> list[Entry]:
        """Entries from `index` on and below `high`, those of one record, from the disk. It is not
        asked for those in memory: the end of their run may have been replaced since."""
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

    def _cut(self, first: int) -> None:
        """Forgets everything from `first` on, which is there."""
        while self._term_firsts and self._term_firsts[-1] >= first:
            self._term_firsts.pop()
            self._terms.pop()
        while self._memberships and self._memberships[-1] >= first:
            self._memberships.pop()
        self._runs.cut(first)
        while self._cache and self._cache[-1].index >= first:
            self.cached_bytes -= len(self._cache.pop().data)
        self._last_index = Index(first - 1)

    def _begin_at(self, first: Index) -> None:
        """Forgets everything; what comes next is `first`."""
        self._cut(self._first_index)
        self._runs.clear()
        self._first_index = first
        self._last_index = Index(first - 1)

    def _drop_through(self, bounds: Bounds) -> None:
        """Forgets everything up to `bounds`; all that is held, at the most."""
        through = bounds.index
        if through == self._last_index:
            self.install(bounds)
            return
        self.bounds = bounds
        self._first_index = Index(through + 1)
        runs = bisect_right(self._term_firsts, through + 1) - 1
        del self._term_firsts[:runs], self._terms[:runs]
        del self._memberships[: bisect_right(self._memberships, through)]
        self._runs.drop(through)
        while self._cache and self._cache[0].index <= through:
            self.cached_bytes -= len(self._cache.popleft().data)
