"""Reads a continuous backup from one mark backwards. Everything here blocks.

An increment has whole records, so the first record of a key that such a walk meets is the key's
state at the mark where the walk began. If the walk ends without one, the key was absent.
"""

from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import takewhile
from typing import Final, NamedTuple

from kvstore.backup.increment_file import KeyChange, StoredMark
from kvstore.codec.record import Record, decode_record, is_expired
from kvstore.codec.routing import partition_for
from kvstore.datatools.archive.names import Base, Increment, format_time, increment_stem
from kvstore.datatools.archive.reading import (
    DamagedFile,
    KeptFiles,
    open_file,
    prefetched,
    read_increment,
)
from kvstore.datatools.archive.rebuild import advance_clocks, read_base
from kvstore.datatools.archive.store import Store
from kvstore.datatools.archive.timeline import Gap, Period, Timeline
from kvstore.datatools.history.selection import Selection
from kvstore.errors import ConfigurationError, CorruptionError

_LISTED_AT_ONCE: Final = 4000


class BrokenChain(ConfigurationError):
    """The changes that led to the mark `number` are unknown. The message says why."""

    def __init__(self, message: str, number: int = 0) -> None:
        super().__init__(message)
        self.number = number


class Layer(NamedTuple):
    """Some of the selected rows of one file."""

    increment: Increment | None
    """None for a base."""
    rows: list[KeyChange]
    mark: StoredMark


class Past:
    """The states that a continuous backup has of a cluster."""

    def __init__(
        self,
        store: Store,
        warn: Callable[[str], None],
        present_ms: int = 0,
        revisions: Mapping[int, int] | None = None,
    ) -> None:
        """Lists the backup. Raises ConfigurationError if it has no state.

        `warn` gets a sentence about each damaged file that an older one can stand in for.
        `present_ms` is a time up to which the backup is known to have all writes, and `revisions`
        are those of the partitions at that time, if known.
        """
        self.timeline = timeline = Timeline(store)
        if not timeline.bases:
            raise ConfigurationError(timeline.explain_refusal(None))
        for problem in timeline.problems.values():
            warn(problem)
        claimed, head = timeline.newest_number, timeline.head
        self.newest_number = max((e.number for e in timeline.increments(claimed)), default=claimed)
        newest = next(self.increments(self.newest_number), None)
        if newest is None:
            raise ConfigurationError(f"the increments of {store.root} are missing")
        self.newest = newest
        """The newest increment that is there. Later ones may be missing."""
        confirmed_ms = head.confirmed_ms if head and head.increment == newest.name else 0
        is_whole = newest.number == self.newest_number
        self.end_ms = max(newest.time_ms, confirmed_ms, present_ms if is_whole else 0)
        """The last time that the backup covers."""
        self.is_current = bool(present_ms) and is_whole
        """Whether the backup has all writes from before the command began."""
        self.revisions = revisions if self.is_current else None
        self.is_idle = confirmed_ms > newest.time_ms
        """Whether no write followed the newest mark at once."""
        self.advance: Callable[[int], None] = lambda _files: None
        """Called with the number of files that have been read."""
        self.kept: KeptFiles | None = None
        """Set by a caller that reads the same increments again."""
        self._warn = warn
        self._files = 0

    @cached_property
    def spans(self) -> list[Period | Gap]:
        """The periods and gaps that the names of the files show. Lists the whole backup."""
        return list(self.timeline.spans(sized_from=self.newest_number))

    @property
    def gaps(self) -> list[Gap]:
        """The gaps among `spans`."""
        return [each for each in self.spans if isinstance(each, Gap)]

    def increments_after(self, number: int) -> Iterator[Increment]:
        """Yields the increments after the mark `number`, in ascending order."""
        listed = self.timeline.increments(number + 1)
        return takewhile(lambda each: each.number <= self.newest_number, listed)

    def increments(self, top: int) -> Iterator[Increment]:
        """Yields the increments from the number `top` down to the first of the oldest base."""
        oldest = self.timeline.bases[0].first
        while top >= oldest:
            first = max(oldest, top - top % _LISTED_AT_ONCE)
            listed = takewhile(lambda each: each.number <= top, self.timeline.increments(first))  # noqa: B023
            yield from reversed(list(listed))
            top = first - 1

    def around(self, at_ms: int) -> tuple[Increment | None, Increment | None]:
        """Returns the increment of the last mark up to `at_ms`, and the next one that is there."""
        later = takewhile(lambda base: base.time_ms > at_ms, reversed(self.timeline.bases))
        following = None
        for each in self.increments(min((base.mark for base in later), default=self.newest_number)):
            if each.time_ms <= at_ms:
                return each, following
            following = each
        return None, following

    def increment_at(self, at_ms: int) -> Increment:
        """Returns the increment of the last mark up to `at_ms`. Raises ConfigurationError unless
        the backup covers that time."""
        found, following = self.around(at_ms)
        oldest = self.timeline.bases[0]
        if found is None or found.number < oldest.mark:
            reason = f"it begins at {format_time(oldest.time_ms)}"
        elif at_ms == found.time_ms or (found == self.newest and at_ms <= self.end_ms):
            return found
        elif found == self.newest:
            reason = f"it ends at {format_time(self.end_ms)}"
        elif following is None or following.number != found.number + 1:
            reason = str(self._missing(found.number + 1))
        elif (gap := following.interruption) and at_ms > gap.since_ms:
            span = f"from {format_time(gap.since_ms)} to {format_time(following.time_ms)}"
            reason = f"{span}, {gap.cause.explanation}"
        else:
            return found
        raise ConfigurationError(f"the backup does not cover {format_time(at_ms)}: {reason}")

    def mark_of(self, increment: Increment) -> StoredMark:
        """Reads the mark of `increment`. Raises DamagedFile."""
        store = self.timeline.store
        data = self.kept.read(store, increment) if self.kept else None
        with open_file(store, increment, data) as file:
            return read_increment(store, increment, file).mark

    def records_at(self, keys: Sequence[bytes], at_ms: int) -> dict[bytes, Record]:
        """Returns the records that `keys` had at the last mark up to `at_ms`, without the keys that
        were absent. Raises ConfigurationError or CorruptionError if that is unknown."""
        increment, selection = self.increment_at(at_ms), Selection.of_keys(keys)
        mark = advance_clocks(self.timeline, increment.number, self.mark_of(increment), at_ms)
        found: dict[bytes, bytes | None] = {}
        for layer in self.layers(selection, increment.number, increment.number):
            found = dict(layer.rows) | found
            if len(found) == len(selection.keys):
                break
        alive = {key: unexpired(key, found.get(key), mark) for key in keys}
        return {key: decode_record(record) for key, record in alive.items() if record}

    def layers(self, selection: Selection, top: int, bottom: int) -> Iterator[Layer]:
        """Yields the increments from the number `top` down, each in at least one layer, and then a
        base. Together they give the states at the marks from `bottom` to `top`.

        Raises BrokenChain on reaching a gap in the changes, or a file that is damaged or missing.
        """
        bases = [base for base in self.timeline.bases if base.mark <= bottom]
        number, later, marks = top, None, dict.fromkeys(base.mark for base in bases)
        for increment, data in prefetched(self.timeline.store, self.increments(top), self.kept):
            if increment.number != number:
                break
            later = yield from self._read_increment(selection, increment, data, later)
            if number in marks:
                marks[number] = later
            if bases and bases[-1].first == number:
                base = bases.pop()
                try:
                    yield from self._read_base(selection, base, marks[base.mark] or later)
                    return
                except DamagedFile as problem:
                    if not bases:
                        raise self._broken(str(problem), number - 1) from problem
                    self._warn(str(problem))
            number -= 1
        raise self._missing(number)

    def layers_after(self, selection: Selection, number: int) -> Iterator[Layer | None]:
        """Yields the increments after the mark `number`, in ascending order, and None wherever
        changes are unknown."""
        for increment, data in prefetched(
            self.timeline.store, self.increments_after(number), self.kept
        ):
            if increment.number != number + 1:
                yield None
            number = increment.number
            try:
                yield from self._read_increment(selection, increment, data, None)
            except BrokenChain:
                yield None

    def _read_increment(
        self,
        selection: Selection,
        increment: Increment,
        data: bytes | None,
        later: StoredMark | None,
    ) -> Generator[Layer, None, StoredMark]:
        """Yields the rows of the increment before the mark `later`, and returns its own mark."""
        store, head = self.timeline.store, self.timeline.head
        if increment.interruption and increment.begins_chain:
            why, when = increment.interruption.cause.explanation, format_time(increment.time_ms)
            raise BrokenChain(f"changes before {when} are unknown: {why}", increment.number)
        self._files += 1
        self.advance(self._files)
        try:
            with open_file(store, increment, data) as file:
                reader = read_increment(store, increment, file)
                is_foreign = head is not None and head.cluster_id != reader.mark.cluster_id
                if is_foreign or (later is not None and later.follows != reader.fingerprint):
                    path = store.describe(increment.name)
                    raise CorruptionError(f"{path} does not belong to the files after it")
                for rows in selection.in_increment(reader):
                    yield Layer(increment, rows, reader.mark)
        except DamagedFile as problem:
            raise self._broken(str(problem), increment.number) from problem
        yield Layer(increment, [], reader.mark)
        return reader.mark

    def _read_base(self, selection: Selection, base: Base, mark: StoredMark) -> Iterator[Layer]:
        path = self.timeline.store.describe(base.name)
        with open_file(self.timeline.store, base) as file:
            reader = read_base(file, path, mark)
            if base.name in self.timeline.problems or mark.time_ms != base.time_ms:
                raise CorruptionError(f"{path} is damaged, or is not a base of these increments")
            for rows in selection.in_base(reader):
                self.advance(self._files + 1)
                yield Layer(None, rows, mark)

    def _missing(self, number: int) -> BrokenChain:
        path = self.timeline.store.describe(increment_stem(number))
        return self._broken(f"{path}-*.increment is missing", number)

    def _broken(self, problem: str, number: int) -> BrokenChain:
        kept = Timeline(self.timeline.store).bases
        if kept and kept[0] != self.timeline.bases[0] and number < kept[0].first:
            problem = "the backup has just deleted its oldest files (--keep)"
        return BrokenChain(problem, number)


def clock_of(key: bytes, mark: StoredMark) -> int:
    """Returns the time at `mark` on the clock of the key's partition, by which TTLs end."""
    return mark.clocks_ms[partition_for(key, len(mark.clocks_ms))]


def unexpired(key: bytes, record: bytes | None, mark: StoredMark) -> bytes | None:
    """Returns `record`, or None if its TTL has ended at `mark`."""
    return None if record is None or is_expired(record, clock_of(key, mark)) else record
