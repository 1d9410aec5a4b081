"""Looks at the marks around the ends of an undo's window. Everything here blocks.

Changes just outside the window may belong to the mistake. Renewals of TTLs and expiries are no
changes, but an increment has rows for them too. So each row is compared with the key's previous
record.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import takewhile
from typing import Final

from kvstore.backup.increment_file import StoredMark
from kvstore.codec.record import Record, decode_record
from kvstore.codec.steps import LARGE_KEYS_MAX
from kvstore.datatools.archive.names import Increment
from kvstore.datatools.history.differences import has_expired, is_change
from kvstore.datatools.history.past import BrokenChain, Layer, Past, clock_of
from kvstore.datatools.history.selection import Selection
from kvstore.datatools.history.special_keys import is_internal

PAUSE_MS_MIN: Final = 10_000
"""Changes that follow each other more closely may come from one job."""
_FOLLOWED_MARKS_MAX: Final = 3600

Counts = Callable[[bytes, Record | None], bool]
"""Decides whether a change of a key to a record is of interest."""


def written_keys(
    past: Past, selection: Selection, first: int, last: int, wanted: Container[bytes]
) -> set[bytes]:
    """Returns the `wanted` keys that have rows in the increments from `first` to `last`."""
    layers = _layers_between(past, selection, first - 1, last)
    return {key for layer in layers for key, _data in layer.rows if key in wanted}


def last_change(
    past: Past, selection: Selection, after_ms: int, last: Increment, counts: Counts
) -> int | None:
    """Returns the time of the last change after `after_ms`, up to the mark `last`, or None."""
    if last.time_ms <= after_ms:
        return None
    earlier = past.around(after_ms)[0]
    start = max(past.timeline.bases[0].mark, earlier.number if earlier else 0)
    layers = _layers_between(past, selection, start, last.number)
    changed = _changed_marks(past, start, layers, counts)
    return max(filter(changed.get, changed), default=None)


def following_changes(
    past: Past,
    selection: Selection,
    after: Increment,
    doubtful: Increment | None,
    old_records: Mapping[bytes, Record | None],
) -> tuple[int | None, bool]:
    """Returns the time until which the keys went on changing right after the mark `after`, or None.
    Also returns whether the mark `doubtful`, which counts however late it is, may have changes.

    A return to `old_records` does not count: it may be an earlier run of the undo, and undoing that
    would repeat the mistake.
    """

    def counts(key: bytes, record: Record | None) -> bool:
        return key not in old_records or is_change(old_records[key], record)

    def follows(time_ms: int, previous_ms: int) -> bool:
        return time_ms <= previous_ms + PAUSE_MS_MIN or time_ms == doubtful_ms

    def layers_until_a_pause() -> Iterator[Layer]:
        row_ms = after.time_ms
        for layer in _layers_between(
            past, selection, after.number, after.number + _FOLLOWED_MARKS_MAX
        ):
            if not follows(layer.mark.time_ms, row_ms):
                return
            row_ms = layer.mark.time_ms if layer.rows else row_ms
            yield layer

    doubtful_ms, end_ms = doubtful.time_ms if doubtful else None, None
    changed = _changed_marks(past, after.number, layers_until_a_pause(), counts)
    for time_ms in filter(changed.get, changed):
        if not follows(time_ms, end_ms or after.time_ms):
            break
        end_ms = time_ms
    return end_ms, doubtful_ms is not None and changed.get(doubtful_ms, True)


def _layers_between(past: Past, selection: Selection, start: int, last: int) -> Iterator[Layer]:
    """Yields the intact increments after the mark `start`, up to `last`."""
    layers = filter(None, past.layers_after(selection, start) if start < last else ())
    return takewhile(lambda each: bool(each.increment and each.increment.number <= last), layers)


def _changed_marks(
    past: Past, start: int, layers: Iterable[Layer], counts: Counts
) -> dict[int, bool]:
    """Returns, by time, whether each of `layers` has a change. They follow the mark `start`.

    A row counts as a change if its key's previous record is unknown, or there are too many keys.
    """
    changed: dict[int, bool] = {}
    latest: dict[bytes, Record | None] = {}
    first_rows: dict[bytes, tuple[Record | None, StoredMark]] = {}
    for _increment, rows, mark in layers:
        changed.setdefault(mark.time_ms, False)
        for key, data in rows:
            record = decode_record(data) if data else None
            if is_internal(key, record):
                continue
            is_wanted, record = counts(key, record), _with_short_value(record)
            if key in latest:
                changed[mark.time_ms] |= is_wanted and _differs(key, latest[key], record, mark)
            elif len(latest) == LARGE_KEYS_MAX:
                changed[mark.time_ms] |= is_wanted
                continue
            elif is_wanted:
                first_rows[key] = record, mark
            latest[key] = record
    undecided = {key: row for key, row in first_rows.items() if not changed[row[1].time_ms]}
    try:
        for key, old in _records_at(past, start, list(undecided)):
            record, mark = undecided.pop(key)
            if not is_internal(key, old):
                changed[mark.time_ms] |= _differs(key, _with_short_value(old), record, mark)
    except BrokenChain:
        changed.update((mark.time_ms, True) for _record, mark in undecided.values())
    return changed


def _records_at(past: Past, mark: int, keys: list[bytes]) -> Iterator[tuple[bytes, Record | None]]:
    """Yields each of `keys` with its last record up to `mark`. Raises BrokenChain."""
    unknown = set(keys)
    for layer in past.layers(Selection.of_keys(keys), mark, mark) if keys else ():
        for key, data in layer.rows:
            if key in unknown:
                unknown.remove(key)
                yield key, decode_record(data) if data else None
        if not unknown:
            break
    yield from ((key, None) for key in unknown)


def _differs(key: bytes, old: Record | None, new: Record | None, mark: StoredMark) -> bool:
    return is_change(old, new) and not (new is None and has_expired(old, clock_of(key, mark)))


def _with_short_value(record: Record | None) -> Record | None:
    """Replaces the value by its hash, to save memory."""
    return record and replace(record, value=b"%d" % hash(record.value))
