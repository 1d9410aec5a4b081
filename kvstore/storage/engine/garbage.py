"""Estimates where deleted keys still take space in the engine's files, and what to compact next.

RocksDB compacts only when new data arrive, so deletes alone free no space. This module chooses
what to compact, and `reclaimer.py` runs the compactions. Deletes are counted per file of the
deepest level, because those files hold most of the data and cover disjoint key ranges.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from dataclasses import dataclass, replace
from math import ceil
from typing import Final

from kvstore.storage.engine.keys import is_data_key

REWRITE_RATIO_MAX: Final = 8
"""A compaction is profitable if it rewrites at most this many bytes per byte that it frees."""
OVERHEAD_BYTES: Final = 16 << 20
"""The fixed cost of a compaction, as bytes to rewrite. It keeps small compactions rare."""
TOMBSTONE_BYTES: Final = 64
"""The assumed minimum size of a deleted record together with its tombstone."""
TOMBSTONES_MIN: Final = 4096
"""The fewest tombstones of internal records that justify a compaction. Each write leaves one such
tombstone."""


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


@dataclass(frozen=True, slots=True)
class PendingDeletes:
    """The deletes in start ≤ key < end that no compaction has seen yet."""

    start: bytes
    end: bytes
    tombstones: int
    values: int
    """How many of the tombstones may hide a user's value, which can be of any size."""

    def merged(self, other: PendingDeletes) -> PendingDeletes:
        """Returns the deletes of this range and of `other` combined, in one range that
        covers both."""
        return PendingDeletes(
            min(self.start, other.start),
            max(self.end, other.end),
            self.tombstones + other.tombstones,
            self.values + other.values,
        )


_NO_FILE: Final = TableFile(level=0, first=b"", last=b"", size=0, entries=0, tombstones=0)


class GarbageTracker:
    """Tracks the deletes that await a compaction, and picks the next key range to compact.

    Keeps at most one range for each table file.
    """

    def __init__(self, files: Sequence[TableFile]) -> None:
        """Starts with the tombstones that an earlier process has left in `files`."""
        self._files: list[TableFile] = []
        self._firsts: list[bytes] = []
        self._deletes: dict[int, PendingDeletes] = {}
        """The pending deletes, by the position of their file in `_files`."""
        self._all_bytes = self._all_values = 0
        """Totals over the files of all levels."""
        self.set_files(files)
        for file in files:
            end = file.last + b"\0"
            if file.tombstones >= len(self._split_by_file(file.first, end)):
                self.add(PendingDeletes(file.first, end, file.tombstones, file.tombstones))

    def __len__(self) -> int:
        return len(self._deletes)

    def set_files(self, files: Sequence[TableFile]) -> None:
        """Updates the list of the engine's files, as after a flush or a compaction.

        Deleted keys are counted per file, so the counts move to the files that now cover the keys.
        """
        files = _with_entries(files)
        self._all_bytes = sum([file.size for file in files])
        self._all_values = sum([file.entries - file.tombstones for file in files])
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
        tombstones, values = (
            ceil(deletes.tombstones / len(parts)),
            ceil(deletes.values / len(parts)),
        )
        for start, end in parts:
            position, share = (
                self._file_position(start),
                PendingDeletes(start, end, tombstones, values),
            )
            known = self._deletes.get(position)
            self._deletes[position] = share if known is None else known.merged(share)

    def add_keys(self, deleted: Sequence[bytes]) -> None:
        """Attributes each of the `deleted` keys to the table file whose range contains it.

        An item of `deleted` may be just a prefix of the deleted key.
        """
        keys = sorted(deleted)
        at = 0
        while at < len(keys):
            following = self._file_position(keys[at]) + 1
            is_last = following == len(self._firsts)
            until = len(keys) if is_last else bisect_left(keys, self._firsts[following])
            values = sum(map(is_data_key, keys[at:until]))
            self.add(PendingDeletes(keys[at], keys[until - 1] + b"\xff", until - at, values))
            at = until

    def add_range(self, start: bytes, end: bytes) -> None:
        """Counts a deleted range. A file that the range covers only partly counts as one deleted
        value."""
        for low, high in self._split_by_file(start, end):
            file = self._files[self._file_position(low)]
            count = file.entries if low <= file.first and file.last < high else 1
            self.add(PendingDeletes(low, high, count, count))

    def take_profitable(self, bytes_max: int, *, needs_space: bool) -> PendingDeletes | None:
        """Removes and returns the next key range that is worth compacting, or None.

        The range covers adjacent table files that together hold at most about `bytes_max` of
        live data. If `needs_space` is true, or much of the engine's data is garbage, then even
        a single deleted value makes a file worth compacting.
        """
        takes_all = needs_space or self._is_full_compaction_profitable()
        taken: PendingDeletes | None = None
        kept_bytes = following = 0
        for position in sorted(self._deletes):
            size, freed = self._files[position].size, self._freed_bytes(position)
            is_needed = takes_all and self._deletes[position].values > 0
            kept = max(size - freed, size // REWRITE_RATIO_MAX)  # the estimate may be wrong
            fits = kept_bytes + kept <= bytes_max and (taken is None or position == following)
            if fits and (is_needed or _is_profitable(freed, size)):
                deletes = self._deletes.pop(position)
                taken = deletes if taken is None else taken.merged(deletes)
                kept_bytes, following = kept_bytes + kept, position + 1
            elif taken is not None:
                break
        return taken

    def take_largest(self) -> PendingDeletes | None:
        """Removes and returns the range with the most garbage; None if no range is worth
        compacting."""
        positions = [
            position
            for position, deletes in self._deletes.items()
            if deletes.values or deletes.tombstones >= TOMBSTONES_MIN
        ]
        return self._deletes.pop(max(positions, key=self._freed_bytes)) if positions else None

    def estimated_bytes(self, values: int) -> int:
        """Estimates the space of `values` values of the engine's average size."""
        return self._all_bytes * min(values, self._all_values) // max(1, self._all_values)

    def _is_full_compaction_profitable(self) -> bool:
        """Whether so much of the engine is garbage that compacting all of it would pay off.

        Deleted values count even if they have not reached the deepest level yet.
        """
        values = sum([deletes.values for deletes in self._deletes.values()])
        return _is_profitable(self.estimated_bytes(values), self._all_bytes)

    def _freed_bytes(self, position: int) -> int:
        """Estimates the space freed, assuming deleted values have their file's average size."""
        deletes, file = self._deletes[position], self._files[position]
        value_bytes = file.size // max(1, file.entries)
        return deletes.tombstones * TOMBSTONE_BYTES + deletes.values * value_bytes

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
    return freed_bytes * REWRITE_RATIO_MAX >= rewritten_bytes + OVERHEAD_BYTES
