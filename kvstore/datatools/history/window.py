"""Turns the times of an undo into its *window*: the marks before and after the mistake.

The window reaches at most 1.5 s beyond `--until`, and only while the mistake may still be running:
a good job often starts at just such a round time. An idle cluster gets no marks, and the files do
not record the interval, so a later mark may hold only good writes of the next day.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from kvstore.codec.record import Record
from kvstore.datatools.archive.names import Increment, format_time
from kvstore.datatools.archive.timeline import Gap, Period
from kvstore.datatools.history.differences import is_change
from kvstore.datatools.history.nearby import (
    PAUSE_MS_MIN,
    Changes,
    changes_at,
    read_following,
    shortened,
)
from kvstore.datatools.history.past import Past
from kvstore.datatools.history.selection import Selection
from kvstore.errors import ConfigurationError

_MARK_LAG_MS: Final = 50
"""A mark gets its time just after its snapshot, so it may lack the writes of the last moments."""
_NEXT_MARK_MS_MAX: Final = 1500
"""At the default interval, a write has its mark within this time. An idle cluster gets no marks, so
a later one may hold nothing but good writes, even of the next day."""
_WRITE_AGE_MS_MAX: Final = 10_000
"""At the default interval, a backup records a gap if a mark may have older writes than this."""
_EARLY_MARKS: Final = 2
"""How many marks of a window may have writes from before its start."""


class BeforeBackup(ConfigurationError):
    """An undo would begin before the backup does."""


class Window(NamedTuple):
    """An undo takes back the changes after the mark `before`, up to the mark `after`."""

    before: Increment
    after: Increment


class Edges(NamedTuple):
    """What is in doubt at the ends of a window."""

    preceding_ms: int | None
    """The last change just before the window, which may be a part of the mistake."""
    early_keys: set[bytes]
    late_keys: set[bytes]
    """The keys whose writes in the window may be from before --since, and from after --until."""
    doubtful_ms: int | None
    """The mark after the window, if it has changes that may be from before --until."""
    following_ms: int | None
    """The end of the changes that follow the window, which may be a part of the mistake."""


def find_window(
    past: Past, selection: Selection, since_ms: int, until_ms: int | None
) -> tuple[Window, Changes]:
    """Returns the window that covers the writes between two times, or up to the newest mark, and
    the changes around its ends.

    Raises ConfigurationError, with a time that works, if the backup does not cover one of them.
    """
    before = _mark_before(past, since_ms, until_ms)
    after = past.newest if until_ms is None else _mark_up_to(past, until_ms)
    early = min(before.number + _EARLY_MARKS, after.number)
    numbers, following = _numbers_between(past, since_ms - PAUSE_MS_MIN, early), []
    if until_ms is not None:
        numbers |= _numbers_between(past, until_ms - _NEXT_MARK_MS_MAX, after.number)
        following = read_following(past, selection, after, until_ms + _NEXT_MARK_MS_MAX)
    changes = changes_at(past, selection, numbers, following)
    if until_ms is not None and until_ms != after.time_ms:  # a time that `history` prints is exact
        after = _widened(past, changes, after, since_ms, until_ms)
    return Window(before, max(before, after, key=lambda each: each.number)), changes


def find_edges(
    past: Past,
    changes: Changes,
    window: Window,
    since_ms: int,
    until_ms: int | None,
    old_records: Mapping[bytes, Record | None],
) -> Edges:
    """Looks at both ends of `window`. `old_records` are the keys that its undo takes back."""
    changed = [each for each in changes if changes[each]]
    earlier = [each.time_ms for each in changed if each.number <= window.before.number]
    preceding_ms = max((at for at in earlier if at > since_ms - PAUSE_MS_MIN), default=None)
    early = _keys_before_since(past, changes, window, since_ms)
    if until_ms is None:
        return Edges(preceding_ms, early, set(), None, None)
    late = [e for e in changed if e.time_ms > until_ms and e.number <= window.after.number]
    following = sorted(
        each.time_ms
        for each in changed
        if each.number > window.after.number and not _is_return(changes[each], old_records)
    )
    doubtful = _doubtful_mark(past, window, until_ms)
    has_doubt = doubtful and (doubtful not in changes or doubtful.time_ms in following)
    doubtful_ms, end_ms = doubtful.time_ms if doubtful and has_doubt else None, None
    for time_ms in following:
        if time_ms == doubtful_ms or time_ms <= (end_ms or window.after.time_ms) + PAUSE_MS_MIN:
            end_ms = time_ms
    late_keys = {key for each in late for key in changes[each]}
    return Edges(preceding_ms, early, late_keys, doubtful_ms, end_ms)


def _numbers_between(past: Past, after_ms: int, last: int) -> set[int]:
    """Returns the number `last`, and those of the earlier marks after the time `after_ms`."""
    start = past.around(after_ms)[0]
    return {last, *range(start.number + 1 if start else past.timeline.bases[0].mark, last)}


def _is_return(
    records: Mapping[bytes, Record | None], old_records: Mapping[bytes, Record | None]
) -> bool:
    """Returns whether all keys have returned to `old_records`. That may be an earlier run of the
    undo, and undoing that would repeat the mistake."""
    return all(
        key in old_records and not is_change(shortened(old_records[key]), record)
        for key, record in records.items()
    )


def _doubtful_mark(past: Past, window: Window, until_ms: int) -> Increment | None:
    """Returns the mark after `window`, if it may have writes from before `until_ms`.

    The backup does not record whether a mark is late because the cluster was idle, or because the
    backup was slow or has a long interval.
    """
    end_ms = window.after.time_ms
    if end_ms == until_ms or end_ms >= until_ms + _MARK_LAG_MS:
        return None
    following = next(past.increments_after(window.after.number), None)
    return None if following is None or following.interruption else following


def _keys_before_since(past: Past, changes: Changes, window: Window, since_ms: int) -> set[bytes]:
    """Returns the keys whose writes in `window` may be from before `since_ms`."""
    first = next(past.increments_after(window.before.number), None)
    if first is None:
        return set()
    if (
        not max(window.before.time_ms + 1, first.time_ms - _WRITE_AGE_MS_MAX)
        < since_ms
        < first.time_ms
    ):
        return set()
    last = min(first.number + (first.time_ms < since_ms + _MARK_LAG_MS), window.after.number)
    return {key for e in changes if first.number <= e.number <= last for key in changes[e]}


def _mark_before(past: Past, since_ms: int, until_ms: int | None) -> Increment:
    oldest_ms = past.timeline.bases[0].time_ms
    if since_ms < oldest_ms:
        raise BeforeBackup(
            "--since is before the start of the backup. To undo ALL recorded changes of these keys,"
            f" give {_times_from(oldest_ms, until_ms)}"
        )
    if since_ms - 1 > past.end_ms:
        raise ConfigurationError(
            f"--since is after the end of the backup, which is {format_time(past.end_ms)}"
        )
    at_ms = max(oldest_ms, since_ms - 1)
    if (gap := _gap_at(past, at_ms)) is None:
        return past.increment_at(at_ms)
    if gap.start_ms is not None and since_ms == gap.end_ms:  # as `history` prints it
        return past.increment_at(gap.start_ms)
    advice = ""
    if gap.start_ms is not None and gap.end_ms is not None:
        advice = f". To undo all changes in the gap, give {_times_from(gap.end_ms, until_ms)}"
    raise ConfigurationError(f"--since is in the {gap}{advice}")


def _mark_up_to(past: Past, until_ms: int) -> Increment:
    if until_ms > past.end_ms:
        raise ConfigurationError(
            f"--until is after the end of the backup: give --until '{format_time(past.end_ms)}'"
        )
    if gap := _gap_at(past, until_ms):
        verb, at_ms = ("undo", gap.end_ms) if gap.end_ms else ("keep", gap.start_ms)
        advice = (
            at_ms and f". To {verb} all changes in the gap, give --until '{format_time(at_ms)}'"
        )
        raise ConfigurationError(f"--until is in the {gap}{advice or ''}")
    return past.increment_at(until_ms)


def _widened(
    past: Past, changes: Changes, last: Increment, since_ms: int, until_ms: int
) -> Increment:
    """Returns the mark that has the last writes before `until_ms`, if the mistake had just begun or
    the keys were still changing. Otherwise returns `last`, the mark before that time.

    Keys with a TTL prove nothing: a running application changes its counters all the time.
    """
    found, recent_ms = last, until_ms - _NEXT_MARK_MS_MAX
    for each in past.increments_after(last.number):
        is_next = each.number == found.number + 1 and not each.interruption
        is_needed = found.time_ms < until_ms + _MARK_LAG_MS
        if not (is_next and is_needed and each.time_ms <= until_ms + _NEXT_MARK_MS_MAX):
            break
        found = each
    recent = (each for each in changes if each.time_ms > recent_ms and each.number <= last.number)
    records = (record for each in recent for record in changes[each].values())
    is_running = since_ms >= recent_ms or any(not (new and new.expiry_ms) for new in records)
    return found if is_running else last


def _times_from(since_ms: int, until_ms: int | None) -> str:
    """Returns the options that begin a window at `since_ms`, and do not end it earlier."""
    time, ends_earlier = format_time(since_ms), until_ms is not None and until_ms < since_ms
    return f"--since '{time}'" + f" --until '{time}'" * ends_earlier


def _gap_at(past: Past, at_ms: int) -> Gap | None:
    # If the clock was set back, a time can lie in both a gap and a period.
    if any(isinstance(p, Period) and p.start_ms <= at_ms <= p.end_ms for p in past.spans):
        return None
    around = (g for g in past.gaps if (g.start_ms or 0) < at_ms < (g.end_ms or at_ms + 1))
    return next(around, None)
