"""Estimates where deleted keys still take space in the engine's files, and what to compact next.

RocksDB compacts only when new data arrive, so deletes alone free no space. This module chooses
what to compact, and `reclaimer.py` runs the compactions. Deletes are counted per file of the
deepest level, because those files hold most of the data and cover disjoint key ranges.

Overwrites bring new data, so they are left to RocksDB, unless they shrink the live data by a third.
Then a *sweep* compacts all files, in key order.

Deletes count by the size of their values, or a lock would weigh as much as the large values beside
it. Tombstones have no sizes, so the estimates are saved. RocksDB's own trigger for deletes would
fire on the tombstone that each write leaves among the records of its client session.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import reduce
from itertools import pairwise
from math import ceil, inf
from operator import itemgetter
from typing import Final

REWRITE_RATIO_MAX: Final = 8
"""A compaction is profitable if it rewrites at most this many bytes per byte that it frees."""
OVERHEAD_BYTES: Final = 16 << 20
"""The fixed cost of a compaction, as bytes to rewrite. It keeps small compactions rare."""
SPARE_TIME_OVERHEAD_BYTES: Final = 2 << 20
"""The fixed cost of a compaction that runs in spare time."""
TOMBSTONE_BYTES: Final = 64
"""The assumed size of a deleted key together with its tombstone."""
NEEDED_BYTES_MIN: Final = 4096
"""Deleted values of less than a disk block do not justify a compaction, even on a full disk."""
SWEEP_BYTES_MIN: Final = 8 << 20
"""Overwrites that free less than this cause no sweep."""
KEYS_END: Final = b"\xff"
"""All keys of the engine are below this one."""
_UNKNOWN_RANGE_SHARE: Final = 4
"""A deleted range of unknown size is assumed to fill 1/4 of each file that it covers in part."""


@dataclass(frozen=True, slots=True)
class TableFile:
    """One of RocksDB's SST files. `first` and `last` are its lowest and highest key."""

    level: int
    first: bytes
    last: bytes
    size: int
    entries: int
    """The number of values and tombstones; 0 if unknown. RocksDB reads this count from only a few
    files at a time, so after a restart most files of a large engine lack it."""
    tombstones: int
    written_s: float
    """When the file was written, in seconds since the epoch."""


@dataclass(frozen=True, slots=True)
class PendingDeletes:
    """The deletes in start ≤ key < end that no compaction has seen yet."""

    start: bytes
    end: bytes
    tombstones: int
    value_bytes: int
    """The estimated size of the deleted values."""

    @property
    def freed_bytes(self) -> int:
        """The estimated space that a compaction of the range would free."""
        return self.tombstones * TOMBSTONE_BYTES + self.value_bytes

    def merged(self, other: PendingDeletes) -> PendingDeletes:
        """Returns the deletes of this range and of `other` combined, in one range that
        covers both."""
        return PendingDeletes(
            min(self.start, other.start),
            max(self.end, other.end),
            self.tombstones + other.tombstones,
            self.value_bytes + other.value_bytes,
        )


NO_DELETES: Final = PendingDeletes(b"", b"\0", 0, 0)
"""Saved while no deletes are pending, because a missing estimate says nothing about them."""


class Shrinkage:
    """How far overwrites have brought the live data below their peak, in bytes.

    Growth cancels shrinkage, so values of varying sizes add up to nothing, and so do new values
    that are soon replaced by small ones.
    """

    def __init__(self, size: int) -> None:
        self.size = self._below_peak = size
        self.lowest = 0
        """The lowest `size` since the caller last set this attribute."""
        self.growth = 0
        """The net growth of the live data since the last sweep."""

    def add(self, growth: int, by_overwrites: int) -> None:
        """Counts one write, with the arguments of `WriteBatch.count_growth`."""
        if growth or by_overwrites:
            self.growth += growth
            self._below_peak = max(0, self._below_peak - growth)
            self.size = min(self._below_peak, max(0, self.size - by_overwrites))
            self.lowest = min(self.lowest, self.size)


_NO_FILE: Final = TableFile(0, b"", b"", size=0, entries=0, tombstones=0, written_s=inf)


class GarbageTracker:
    """Tracks the deletes that await a compaction, and picks the next key range to compact.

    Keeps at most one range for each table file.
    """

    def __init__(self, files: Sequence[TableFile], saved: Sequence[PendingDeletes] = ()) -> None:
        """Starts with an earlier process's `saved` deletes, or its tombstones if they are more.

        Most tombstones are those of tiny session records. So they stand for values of average size
        only if nothing was saved, not even NO_DELETES.
        """
        self._files: list[TableFile] = []
        self._firsts: list[bytes] = []
        self._deletes: dict[int, PendingDeletes] = {}
        """The pending deletes, by the position of their file in `_files`."""
        self._all_bytes = self._all_values = 0
        """Totals over the files of all levels."""
        self._swept_bytes = 0
        """The lowest `_all_bytes` since the last sweep began; 0 before the first."""
        self._top_bytes = 0
        """The size of the first level below level 0, or of level 0 if there is no other. Compacting
        any range merges the latest flushes into that level, and they may overlap all of it."""
        self.set_files(files)
        for file in files:
            if file.tombstones:
                value_bytes = 0 if saved else file.tombstones * self._average_bytes
                self.add(
                    PendingDeletes(file.first, file.last + b"\0", file.tombstones, value_bytes)
                )
        guessed, self._deletes = self._deletes, {}
        for deletes in saved:
            if deletes != NO_DELETES:
                self.add(deletes)
        for position, guess in guessed.items():
            known = self._deletes.get(position, guess)
            larger = guess if guess.freed_bytes > known.freed_bytes else known
            both = guess.merged(known)
            self._deletes[position] = replace(larger, start=both.start, end=both.end)

    @property
    def pending(self) -> list[PendingDeletes]:
        """The deletes that await a compaction."""
        return list(self._deletes.values())

    def begin_sweep(self, freed_bytes: int, growth: int) -> bool:
        """Returns whether a sweep would pay, and if so, records that one begins.

        `freed_bytes` must be a third of the data, not counting the copies in level 0. But values
        that grow and shrink in turn may never reach a file. So the growth of the files since the
        last sweep, and the `growth` of the live data, must also allow that half is garbage.
        """
        data_bytes = sum([file.size for file in self._files if file.level])
        garbage_bytes_max = self._all_bytes - self._swept_bytes + max(0, -growth)
        if 3 * freed_bytes < data_bytes or 2 * garbage_bytes_max < self._all_bytes:
            return False
        self._swept_bytes = self._all_bytes
        return True

    def next_of_sweep(self, start: bytes, bytes_max: int) -> PendingDeletes:
        """Returns a range from `start` with about `bytes_max` of files, and at least one file."""
        files = [file for file in self._files if file.level and file.last >= start]
        for file, following in pairwise(files):
            bytes_max -= file.size
            if following.size > bytes_max:
                return PendingDeletes(start, file.last + b"\0", 0, 0)
        return PendingDeletes(start, KEYS_END, 0, 0)

    def set_files(self, files: Sequence[TableFile]) -> None:
        """Updates the list of the engine's files, as after a flush or a compaction.

        Deleted keys are counted per file, so the counts move to the files that now cover the keys.
        """
        files = _with_entries(files)
        self._all_bytes = sum([file.size for file in files])
        self._swept_bytes = min(self._swept_bytes, self._all_bytes)
        self._all_values = sum([file.entries - file.tombstones for file in files])
        top = min([file.level for file in files if file.level], default=0)
        self._top_bytes = sum([file.size for file in files if file.level == top])
        level = max([file.level for file in files], default=0)
        deepest = [file for file in files if file.level == level]
        self._files = sorted(deepest, key=lambda file: file.first) or [_NO_FILE]
        self._firsts = [file.first for file in self._files]
        known, self._deletes = self._deletes, {}
        for deletes in known.values():
            self.add(deletes)

    def add(self, deletes: PendingDeletes) -> None:
        """Records `deletes`, divided equally among the table files that their range overlaps."""
        parts = self._split_by_file(deletes.start, deletes.end)
        tombstones = ceil(deletes.tombstones / len(parts))
        value_bytes = ceil(deletes.value_bytes / len(parts))
        for start, end in parts:
            position = self._file_position(start)
            share = PendingDeletes(start, end, tombstones, value_bytes)
            known = self._deletes.get(position)
            self._deletes[position] = share if known is None else known.merged(share)

    def add_keys(self, deleted: Sequence[tuple[bytes, int | None]]) -> int:
        """Attributes each deleted key to the table file whose range contains it.

        An item of `deleted` is a key or a prefix of it, and the size of its value. A size of None
        counts as the file's average. Returns the total size of the values.
        """
        items = sorted(deleted, key=itemgetter(0))
        keys = [key for key, _ in items]
        at = total = 0
        while at < len(keys):
            position = self._file_position(keys[at])
            is_last = position + 1 == len(self._firsts)
            until = len(keys) if is_last else bisect_left(keys, self._firsts[position + 1])
            file = self._files[position]
            average = file.size // max(1, file.entries)
            value_bytes = sum([average if size is None else size for _, size in items[at:until]])
            self.add(PendingDeletes(keys[at], keys[until - 1] + b"\xff", until - at, value_bytes))
            at, total = until, total + value_bytes
        return total

    def add_range(self, start: bytes, end: bytes, size: int | None) -> None:
        """Counts a deleted range that held `size` bytes. None means much, but an unknown amount."""
        if size is not None:
            self.add(PendingDeletes(start, end, 1, size))
            return
        for low, high in self._split_by_file(start, end):
            file = self._files[self._file_position(low)]
            is_whole = low <= file.first and file.last < high
            share = file.size if is_whole else (file.size + OVERHEAD_BYTES) // _UNKNOWN_RANGE_SHARE
            self.add(PendingDeletes(low, high, 1, share))

    def take_profitable(self, bytes_max: int, *, needs_space: bool) -> PendingDeletes | None:
        """Removes and returns the next key range that is worth compacting, or None.

        The range covers adjacent table files that together hold at most about `bytes_max` of
        live data. If `needs_space` is true, or much of the engine's data is garbage, then
        NEEDED_BYTES_MIN of deleted values make a file worth compacting.
        """
        takes_all = needs_space or self._is_full_compaction_profitable()
        taken: PendingDeletes | None = None
        kept_bytes = following = 0
        for position in sorted(self._deletes):
            size, freed = self._files[position].size, self._deletes[position].freed_bytes
            is_needed = takes_all and self._deletes[position].value_bytes >= NEEDED_BYTES_MIN
            kept = max(size - freed, size // REWRITE_RATIO_MAX)  # the estimate may be wrong
            fits = kept_bytes + kept <= bytes_max and (taken is None or position == following)
            # Even for a small file, a compaction first merges the latest flushes into their level.
            rewritten = max(size + OVERHEAD_BYTES, min(self._top_bytes, bytes_max))
            if fits and (is_needed or _is_profitable(freed, rewritten)):
                deletes = self._deletes.pop(position)
                taken = deletes if taken is None else taken.merged(deletes)
                kept_bytes, following = kept_bytes + kept, position + 1
            elif taken is not None:
                break
        return taken

    def take_for_spare_time(self) -> PendingDeletes | None:
        """Removes and returns the range of the file with the most garbage, if that garbage pays for
        a rewrite in spare time."""
        freed: dict[int, int] = {}
        for position, deletes in self._deletes.items():
            rewritten = max(self._files[position].size, self._top_bytes)
            if _is_profitable(deletes.freed_bytes, rewritten + SPARE_TIME_OVERHEAD_BYTES):
                freed[position] = deletes.freed_bytes
        return self._deletes.pop(max(freed, key=freed.__getitem__)) if freed else None

    def take_next_file(self, start: bytes) -> PendingDeletes:
        """Removes and returns the range from `start` to the end of the next file."""
        taken = self.next_of_sweep(start, 0)
        within = [at for at, each in self._deletes.items() if start <= each.start < taken.end]
        return reduce(PendingDeletes.merged, map(self._deletes.pop, within), taken)

    @property
    def _average_bytes(self) -> int:
        return self._all_bytes // max(1, self._all_values)

    def _is_full_compaction_profitable(self) -> bool:
        """Whether so much of the engine is garbage that compacting all of it would pay off.

        Deleted values count even if they have not reached the deepest level yet.
        """
        value_bytes = sum([deletes.value_bytes for deletes in self._deletes.values()])
        return _is_profitable(value_bytes, self._all_bytes + OVERHEAD_BYTES)

    def _file_position(self, key: bytes) -> int:
        """Returns the position of the file with `key`, or else of the nearest file below it."""
        return max(0, bisect_right(self._firsts, key) - 1)

    def _split_by_file(self, start: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
        """Splits a range at the boundaries between files."""
        cuts = self._firsts[self._file_position(start) + 1 : bisect_left(self._firsts, end)]
        return list(zip([start, *cuts], [*cuts, end], strict=True))


def _with_entries(files: Sequence[TableFile]) -> list[TableFile]:
    """Returns `files`, with each unknown number of entries estimated from the other files."""
    known = [file for file in files if file.entries]
    entries = sum([file.entries for file in known])
    entry_bytes = sum([file.size for file in known]) / entries if entries else TOMBSTONE_BYTES
    return [
        file if file.entries else replace(file, entries=ceil(file.size / entry_bytes))
        for file in files
    ]


def _is_profitable(freed_bytes: int, rewritten_bytes: int) -> bool:
    return freed_bytes * REWRITE_RATIO_MAX >= rewritten_bytes
