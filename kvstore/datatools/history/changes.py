"""Lists the changes of keys in a continuous backup, newest first, in bounded memory.

A row of an increment need not be a change: it may only renew a TTL, or repeat the state of a
key that was written just after the mark. So each row waits for the key's previous state. The backup
is read from base to base, so that no row waits for longer than up to the next base. Where
a gap has needed a new base, the changes are the differences between the states on its two sides.
"""

import sqlite3
from collections import Counter
from collections.abc import Generator, Iterable, Iterator
from enum import StrEnum, unique
from itertools import count, groupby, pairwise
from typing import Final, NamedTuple

from kvstore.backup.increment_file import KeyChange, StoredMark
from kvstore.codec.record import Record, decode_record
from kvstore.datatools.archive.names import Increment
from kvstore.datatools.archive.reading import DamagedFile
from kvstore.datatools.archive.timeline import Gap
from kvstore.datatools.bulk.scratch import scratch_database
from kvstore.datatools.history.differences import differences, has_expired, is_change
from kvstore.datatools.history.past import BrokenChain, Past, clock_of, unexpired
from kvstore.datatools.history.selection import Selection

LOOKAHEAD_FILES: Final = 500
"""After this many files, a row of a single key stops waiting if it is certainly a write."""
_SCHEMA: Final = """
CREATE TABLE waiting (
    place INTEGER PRIMARY KEY, time INTEGER, key BLOB UNIQUE, record BLOB, clock INTEGER
);
CREATE TABLE decided (place INTEGER PRIMARY KEY, time INTEGER, key BLOB, record BLOB, kind TEXT);
CREATE TABLE earlier (key BLOB PRIMARY KEY, record BLOB);
CREATE TABLE later (key BLOB PRIMARY KEY, record BLOB);
"""
"""`waiting` and `decided` queue the output. `earlier` and `later` hold the states at the two ends
of the span that is being read."""
_GAP: Final = "gap"


@unique
class Kind(StrEnum):
    """What happened to a key at a mark."""

    ADDED = "added"
    CHANGED = "changed"
    DELETED = "deleted"
    EXPIRED = "expired"
    WAS = "was"
    """The key had this state. How it got there is before the listed times, or in a gap."""


class Version(NamedTuple):
    """The state of a key at a mark."""

    time_ms: int
    kind: Kind
    key: bytes
    record: Record | None


def list_versions(
    past: Past, selection: Selection, since_ms: int | None, *, is_limited: bool = False
) -> Generator[Version | Gap]:
    """Yields the changes and gaps from the newest back to `since_ms`, and then the states that the
    keys had before.

    `is_limited` says that the caller wants only the first rows, and soon. The expiry of a key whose
    last write lies over LOOKAHEAD_FILES back is then listed as a delete.
    """
    with scratch_database(_SCHEMA) as database:
        queue = _Queue(database, releases_deletes=is_limited)
        yield from _Listing(past, selection, queue, with_states=True).run(since_ms)


def count_changes(
    past: Past, selection: Selection, since_ms: int | None
) -> Generator[tuple[int, Counter[Kind]] | Gap]:
    """Yields the gaps, and each time at which keys changed, with their number for each kind."""
    with scratch_database(_SCHEMA) as database:
        found = _Listing(past, selection, _Queue(database), with_states=False).run(since_ms)
        for time_ms, run in groupby(found, lambda row: None if isinstance(row, Gap) else row[0]):
            if isinstance(time_ms, int):
                yield time_ms, Counter(row.kind for row in run if isinstance(row, Version))
            else:
                yield from (row for row in run if isinstance(row, Gap))


class _Listing:
    """One walk through the backup, in spans that each end at a base or at a gap."""

    def __init__(
        self, past: Past, selection: Selection, queue: _Queue, *, with_states: bool
    ) -> None:
        self._past = past
        self._selection = selection
        self._queue = queue
        self._with_states = with_states
        self._oldest: Increment | None = None
        """The oldest increment that has been read since the last gap, within the listed times."""

    def run(self, since_ms: int | None) -> Iterator[Version | Gap]:
        past, top = self._past, self._past.newest_number
        marks = [base.mark for base in past.timeline.bases]
        before = None if since_ms is None else past.around(since_ms - 1)[0]
        end = max(marks[0], before.number if before else 0)
        while top >= end:
            if top > end and (beyond := (yield from self._cross_gap(top))):
                top, end = beyond, min(end, beyond)
                continue
            bottom = max(end, *(mark for mark in [0, *marks] if mark < top))
            try:
                if top > bottom and self._oldest is None and self._gap_before(top):
                    yield from self._read_span(top, top)  # only its own base has this state
                yield from self._read_span(top, bottom)
            except BrokenChain as broken:
                yield from self._end_run()
                older = next(past.increments(broken.number - 1), None)
                until_ms = self._oldest.time_ms if self._oldest else None
                yield Gap(older.time_ms if older else None, until_ms, str(broken))
                top, self._oldest = older.number if older else 0, None
            else:
                if bottom == end:
                    yield from self._end_run()
                    return
                top = bottom

    def _gap_before(self, top: int) -> Gap | None:
        """Returns the gap that ends at the mark `top`, if that mark has a base."""
        times = [base.time_ms for base in self._past.timeline.bases if base.mark == top]
        return next((gap for at in times for gap in self._past.gaps if gap.end_ms == at), None)

    def _cross_gap(self, top: int) -> Generator[Version | Gap, None, int]:
        """If the mark `top` has the first base of a chain, yields how it differs from the last
        state before that chain, and returns the number of that state's mark. Otherwise returns 0.
        """
        past = self._past
        chains = [
            b.chain for a, b in pairwise(past.timeline.bases) if a.mark < b.chain <= b.mark == top
        ]
        if not chains or (gap := self._gap_before(top)) is None or gap.start_ms is None:
            return 0
        after = next(past.increments(top))
        before = next(
            (e for e in past.increments(chains[0] - 1) if e.time_ms <= gap.start_ms), None
        )
        if before is None:
            return 0
        try:
            mark = past.mark_of(after)
            for key, old, new in differences(past, self._selection, before, after):
                if kind := _kind_of(old, new, clock_of(key, mark)):
                    yield Version(after.time_ms, kind, key, new)
        except BrokenChain, DamagedFile:
            return 0  # the walk through the increments names the file
        yield gap
        self._queue.forget_states()
        self._oldest = None
        return before.number

    def _read_span(self, top: int, bottom: int) -> Iterator[Version | Gap]:
        """Yields the changes after the mark `bottom`, up to `top`. Raises BrokenChain."""
        queue, is_one_key = self._queue, len(self._selection.keys) == 1
        # A row that only repeats a state is always followed by a row in the next increment.
        last_row = 0 if top == self._past.newest_number and self._past.is_idle else top + 1
        release_at = -1
        for increment, rows, mark in self._past.layers(self._selection, top, bottom):
            number = increment.number if increment else 0
            if increment and number > bottom:
                if rows:
                    queue.add(mark, rows)
                    release_at = number - LOOKAHEAD_FILES if last_row != number + 1 else -1
                    last_row = number
            elif rows:
                queue.add_earlier(rows)
            if increment and number >= bottom:
                self._oldest = increment
            if increment and increment.interruption and number > bottom:
                queue.note_stall(increment)
            if increment and number == release_at and is_one_key and self._with_states:
                queue.release_writes()
            yield from queue.take()
            if number <= bottom and (
                queue.is_empty if not self._with_states else is_one_key and rows
            ):
                break
        queue.end_span()
        yield from queue.take()

    def _end_run(self) -> Iterator[Version | Gap]:
        """Yields the oldest known state of each key, where the backup reaches no further back."""
        if self._oldest is not None:
            self._queue.add_states(
                self._past.mark_of(self._oldest), with_unchanged=self._with_states
            )
        yield from self._queue.take()


class _Queue:
    """The output of a listing, in which a row holds up all older ones until its kind is known."""

    def __init__(self, database: sqlite3.Connection, *, releases_deletes: bool = False) -> None:
        self._releases_deletes = releases_deletes
        self._execute, self._execute_many = database.execute, database.executemany
        self._places = count(1)
        self._has_news = False
        self._stall: Increment | None = None
        """An increment after a gap, which is queued once all rows of the increment are."""

    @property
    def is_empty(self) -> bool:
        return self._execute("SELECT 1 FROM waiting LIMIT 1").fetchone() is None

    def add(self, mark: StoredMark, rows: list[KeyChange]) -> None:
        """Adds the rows of an increment, which are also the previous states of waiting rows."""
        if self._stall and self._stall.time_ms != mark.time_ms:
            self._queue_stall()
        self._decide(rows)
        placed = [
            (next(self._places), mark.time_ms, key, record, 0 if record else clock_of(key, mark))
            for key, record in sorted(rows)
        ]
        self._execute_many("INSERT INTO waiting VALUES (?, ?, ?, ?, ?)", placed)

    def add_earlier(self, rows: list[KeyChange]) -> None:
        """Adds states from before the span."""
        self._decide(rows)
        self._execute_many("INSERT OR IGNORE INTO earlier VALUES (?, ?)", rows)

    def note_stall(self, increment: Increment) -> None:
        if increment != self._stall:
            self._queue_stall()
            self._stall = increment

    def release_writes(self) -> None:
        """Decides the waiting rows that cannot be a mere renewal of a TTL."""
        for place, time_ms, key, data, _clock in self._execute("SELECT * FROM waiting").fetchall():
            if data is None and not self._releases_deletes:
                continue
            record = data and decode_record(data)
            if not (record and record.expiry_ms and record.create_revision != record.mod_revision):
                self._queue([(place, time_ms, key, data, Kind.CHANGED if data else Kind.DELETED)])
                self._execute("DELETE FROM waiting WHERE place = ?", (place,))
                self._execute("DELETE FROM later WHERE key = ?", (key,))

    def end_span(self) -> None:
        """Decides the rows that still wait: their keys were absent before."""
        self._execute("DELETE FROM waiting WHERE record IS NULL")
        self._decide_all(Kind.ADDED)
        self._execute("INSERT INTO later SELECT * FROM earlier")
        self._execute("DELETE FROM earlier")

    def forget_states(self) -> None:
        """Forgets the states at the end of the last span, because the next is not adjacent."""
        self._execute("DELETE FROM later")

    def add_states(self, mark: StoredMark, *, with_unchanged: bool) -> None:
        """Gives up on the rows that still wait, and adds the other keys' states at `mark`."""
        self._queue_stall()
        self._execute("DELETE FROM later WHERE key IN (SELECT key FROM waiting)")
        self._execute("REPLACE INTO later SELECT * FROM earlier")
        if with_unchanged:
            states = self._execute("SELECT * FROM later ORDER BY key")
            alive = ((key, record) for key, record in states if unexpired(key, record, mark))
            self._queue((next(self._places), mark.time_ms, *each, Kind.WAS) for each in alive)
        self._decide_all(Kind.WAS)
        self._execute("DELETE FROM earlier")

    def take(self) -> Iterator[Version | Gap]:
        """Removes and yields the decided rows that no waiting row holds up."""
        if not self._has_news:
            return
        self._has_news = False
        end = self._execute("SELECT ifnull(min(place), 1 << 62) FROM waiting").fetchone()
        ready = self._execute("SELECT * FROM decided WHERE place < ? ORDER BY place", end)
        for _place, time_ms, key, record, kind in ready:
            if kind == _GAP:
                yield Gap(record, time_ms, key)
            else:
                yield Version(time_ms, Kind(kind), key, record and decode_record(record))
        self._execute("DELETE FROM decided WHERE place < ?", end)

    def _decide(self, rows: list[KeyChange]) -> None:
        """Decides the rows that wait for the previous states in `rows`."""
        found = [
            (*waiting, _kind_of(_decoded(previous), _decoded(waiting[3]), clock_ms))
            for key, previous in rows
            for *waiting, clock_ms in self._execute("SELECT * FROM waiting WHERE key = ?", (key,))
        ]
        self._execute_many("DELETE FROM waiting WHERE place = ?", [each[:1] for each in found])
        self._queue(each for each in found if each[-1])

    def _decide_all(self, kind: Kind) -> None:
        self._queue_stall()
        self._execute(
            "INSERT INTO decided SELECT place, time, key, record, ? FROM waiting", (kind,)
        )
        self._execute("DELETE FROM waiting")
        self._execute("DELETE FROM later")
        self._has_news = True

    def _queue_stall(self) -> None:
        if self._stall and (gap := self._stall.interruption):
            row = self._stall.time_ms, gap.cause.explanation, gap.since_ms, _GAP
            self._queue([(next(self._places), *row)])
        self._stall = None

    def _queue(self, rows: Iterable[tuple[object, ...]]) -> None:
        self._execute_many("INSERT INTO decided VALUES (?, ?, ?, ?, ?)", rows)
        self._has_news = True


def _decoded(data: bytes | None) -> Record | None:
    return decode_record(data) if data else None


def _kind_of(old: Record | None, new: Record | None, clock_ms: int) -> Kind | None:
    """Returns the change between two records of a key, or None if at most its TTL was renewed.

    `clock_ms` is the time of `new` on the clock of the key's partition.
    """
    if old is None:
        return None if new is None else Kind.ADDED
    if new is None:
        return Kind.EXPIRED if has_expired(old, clock_ms) else Kind.DELETED
    is_rewritten = old.mod_revision != new.mod_revision and not new.expiry_ms
    is_recreated = old.create_revision != new.create_revision
    return Kind.CHANGED if is_rewritten or is_recreated or is_change(old, new) else None
