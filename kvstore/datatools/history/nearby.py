"""Finds the changes around the ends of an undo's window, in one walk. Everything here blocks.

Changes just outside the window may belong to the mistake. An increment also has rows that are no
changes: for renewals, for expiries, and for keys that were written just after its mark. So the walk
goes backwards, and a row waits for the key's previous record, unless its revision settles that.

A suggested window never begins after a key's first bad write, because the undo would then restore a
bad value. So after `--yes`, the rest of a mistake gets a window of its own only if it has changed
other keys. Otherwise the suggestion keeps `--since`, and needs `--skip-changed` for the keys that
are already restored.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from kvstore.backup.increment_file import StoredMark
from kvstore.codec.record import Record, decode_record
from kvstore.codec.routing import partition_for
from kvstore.codec.steps import LARGE_KEYS_MAX
from kvstore.datatools.archive.names import Increment
from kvstore.datatools.bulk.special_keys import is_internal
from kvstore.datatools.history.differences import has_expired, is_change
from kvstore.datatools.history.past import BrokenChain, Layer, Past, clock_of
from kvstore.datatools.history.selection import Selection

PAUSE_MS_MIN: Final = 10_000
"""Changes that follow each other more closely may come from one job."""
_FOLLOWED_MARKS_MAX: Final = 3600

_INTERNAL: Final = Record(b"", 0, 0, 0)
"""Stands for the record of a key that holds no data, such as a lock."""

Changes = dict[Increment, dict[bytes, Record | None]]
"""For each mark, up to LARGE_KEYS_MAX of the changed keys, with their records (`shortened`)."""


class DecodedLayer(NamedTuple):
    """A layer whose records are decoded and `shortened`."""

    increment: Increment | None
    rows: list[tuple[bytes, Record | None]]
    mark: StoredMark


def shortened(record: Record | None) -> Record | None:
    """Replaces the value by its hash, to save memory."""
    return record and replace(record, value=b"%d" % hash(record.value))


def changes_at(
    past: Past, selection: Selection, numbers: set[int], following: Sequence[DecodedLayer]
) -> Changes:
    """Returns the changes at the marks `numbers`, and at the marks that `following` has read,
    which come right after the last of these."""
    walk = _Walk()
    for layer in reversed(following):
        walk.take(layer, is_wanted=True)
    wanted = {each for each in numbers if each > past.timeline.bases[0].mark}
    top = max(numbers)
    while wanted or walk.waiting:
        top = walk.read(past, selection, top if walk.waiting else max(wanted), wanted)
        wanted = {each for each in wanted if each <= top}
    return walk.changes


def read_following(
    past: Past, selection: Selection, last: Increment, known_ms: int
) -> list[DecodedLayer]:
    """Reads the marks after `last`: up to the first from `known_ms` on, and then until a pause."""
    found: list[DecodedLayer] = []
    rows, row_ms, newest = 0, known_ms, last
    for layer in filter(None, past.layers_after(selection, last.number)):
        if layer.increment and layer.increment != newest:
            is_pause = newest.time_ms >= known_ms and layer.mark.time_ms > row_ms + PAUSE_MS_MIN
            if is_pause or (newest := layer.increment).number > last.number + _FOLLOWED_MARKS_MAX:
                break
        if (rows := rows + len(layer.rows)) > LARGE_KEYS_MAX:
            break
        row_ms = max(row_ms, layer.mark.time_ms) if layer.rows else row_ms
        found.append(_decoded(layer))
    return found


class _Walk:
    """Takes layers from the newest to the oldest, and collects their changes."""

    def __init__(self) -> None:
        self.changes: Changes = {}
        self.waiting: dict[bytes, tuple[Increment, Record | None, StoredMark]] = {}
        """The rows that wait for the previous record of their key."""
        self._increment: Increment | None = None
        self._fresh: list[bytes] = []
        """The keys of `_increment` that have begun to wait."""

    def read(self, past: Past, selection: Selection, top: int, wanted: set[int]) -> int:
        """Reads from the mark `top` down, for as long as that is of use. Returns the number of the
        first mark that is left."""
        try:
            for layer in past.layers(selection, top, min(wanted, default=top + 1) - 1):
                number = layer.increment.number if layer.increment else 0
                if number not in wanted:
                    layer.rows[:] = [row for row in layer.rows if row[0] in self.waiting]
                self.take(_decoded(layer), is_wanted=number in wanted)
                if not (self.waiting or number in wanted):
                    return number
        except BrokenChain as broken:  # in doubt, a row is a change
            for key in list(self.waiting):
                self._count(key)
            return min(top, broken.number) - 1
        for key in list(self.waiting):
            self._compare(key, None)
        return 0

    def take(self, layer: DecodedLayer, *, is_wanted: bool) -> None:
        """Decides the rows that wait for `layer`. If `is_wanted`, its own rows wait next."""
        increment, rows, mark = layer
        if increment != self._increment:
            for key in self._fresh:
                if key in self.waiting and _is_written_after(key, self.waiting[key][1], mark):
                    self._count(key)
            self._increment, self._fresh = increment, []
        for key, record in rows:
            if key in self.waiting:
                self._compare(key, record)
        if increment and is_wanted:
            self.changes.setdefault(increment, {})
            for key, record in rows[: LARGE_KEYS_MAX - len(self._fresh)]:
                if record is not _INTERNAL:
                    self.waiting[key] = increment, record, mark
                    self._fresh.append(key)

    def _compare(self, key: bytes, old: Record | None) -> None:
        _increment, new, mark = self.waiting[key]
        is_expiry = new is None and has_expired(old, clock_of(key, mark))
        if old is _INTERNAL or is_expiry or not is_change(old, new):
            del self.waiting[key]
        else:
            self._count(key)

    def _count(self, key: bytes) -> None:
        increment, record, _mark = self.waiting.pop(key)
        self.changes[increment][key] = record


def _decoded(layer: Layer) -> DecodedLayer:
    records = ((key, decode_record(data) if data else None) for key, data in layer.rows)
    rows = [(key, _INTERNAL if is_internal(key, new) else shortened(new)) for key, new in records]
    return DecodedLayer(layer.increment, rows, layer.mark)


def _is_written_after(key: bytes, record: Record | None, mark: StoredMark) -> bool:
    """Returns whether `record` proves a write after `mark` that is no renewal."""
    if record is None:
        return False
    revision = record.create_revision if record.expiry_ms else record.mod_revision
    return revision > mark.revisions[partition_for(key, len(mark.revisions))]
