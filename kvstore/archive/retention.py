"""Deletes the files of an archive that no time within `--keep` needs."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, islice, takewhile
from typing import Final

from kvstore.archive import names
from kvstore.archive.names import Base
from kvstore.archive.reading import check_files
from kvstore.archive.timeline import Period, Timeline

_DELETES_AT_ONCE: Final = 1000


def oldest_needed_base(timeline: Timeline, now_ms: int, keep_ms: int) -> Base | None:
    """Returns the newest intact base that is older than `keep_ms`, if any file precedes it.

    Reads that base and its increments, so that the last good base always stays.
    """
    # A base from the future, or an old one after a recent one, shows that the clock was wrong.
    past = (base for base in timeline.bases if base.time_ms <= now_ms)
    old = list(takewhile(lambda base: base.time_ms <= now_ms - keep_ms, past))
    for base in reversed(old):
        if next(_superseded(timeline, base), None) is None:
            break
        if _is_intact(timeline, base):
            return base
    return None


def delete_before(timeline: Timeline, base: Base) -> int:
    """Deletes the files that precede `base`, and returns their number."""
    deleted, rest = 0, _superseded(timeline, base)
    while batch := list(islice(rest, _DELETES_AT_ONCE)):
        timeline.store.require_open()
        timeline.store.delete(batch)
        deleted += len(batch)
    return deleted


def _superseded(timeline: Timeline, base: Base) -> Iterator[str]:
    """Yields the files before `base`. Bases come first, so that none loses its increments."""
    yield from (each.name for each in timeline.bases if each.mark < base.mark)
    end = names.increment_stem(base.first)
    files = takewhile(lambda file: file.name < end, timeline.store.files(names.INCREMENTS))
    yield from (file.name for file in files if names.parse_increment(file.name))


def _is_intact(timeline: Timeline, base: Base) -> bool:
    if base.name in timeline.problems:
        return False
    increments = takewhile(lambda each: each.number <= base.mark, timeline.increments(base.first))
    check_files(timeline, chain([base], increments))
    return any(isinstance(each, Period) for each in timeline.spans([base], base.time_ms))
