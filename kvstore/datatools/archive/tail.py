"""The end of an archive, where a continuous backup adds its next files."""

from contextlib import suppress
from dataclasses import dataclass, field
from itertools import chain
from typing import Final, Self

from kvstore.backup.increment_file import StoredMark
from kvstore.backup.reader import BackupReader
from kvstore.client.admin.following.positions import Position
from kvstore.datatools.archive import names
from kvstore.datatools.archive.head import BASES_MAX, Head
from kvstore.datatools.archive.marks import position_after
from kvstore.datatools.archive.names import Base, Cause, Increment, Interruption
from kvstore.datatools.archive.reading import (
    SAMPLE_FILES_MAX,
    DamagedFile,
    check_newest_files,
    open_file,
    verify_increment,
)
from kvstore.datatools.archive.timeline import Period, Timeline

CLOCK_STEP_MS_MAX: Final = 10_000
"""How far the clock may step back within a chain. The marks' times stand still meanwhile."""
BASE_AGE_MS_MAX: Final = 86_400_000
"""Even an idle cluster gets a new base this often, so that no restore depends on one old file."""
_FILES_MIN: Final = 3600
_COST_BYTES_MIN: Final = 225 << 20
"""Increments below both of these limits are restored quickly, however small their base is."""


@dataclass(slots=True)
class Tail:
    """What the writer of an archive knows about the newest files. Only `load` does I/O."""

    cluster_id: str = ""
    writer: int = 1
    increment: Increment | None = None
    mark: StoredMark | None = None
    """The mark of `increment`; None if it is unreadable."""
    position: Position | None = None
    """Where the next increment starts, unless it begins a new chain. Even then, the position shows
    whether the cluster has lost writes."""
    confirmed_ms: int = 0
    """The last time at which that mark was known to be the cluster's state."""
    chain: int = 0
    base: Base | None = None
    """The newest base."""
    kept_bases: list[int] = field(default_factory=list)
    """The marks of all bases that must exist, in ascending order."""
    is_restorable: bool = False
    """Whether a base and its increments lead to the newest mark."""
    broken_by: Cause | None = Cause.FIRST
    """Why the next mark begins a new chain, if it does."""
    cost_bytes: int = 0
    """The work of restoring the increments after `base`."""
    file_cost_bytes: int = 0
    """The least that one increment adds to `cost_bytes`."""
    latest_ms: int = 0
    """The latest time that the chain has used, even for a file that failed."""

    @classmethod
    def load(cls, timeline: Timeline) -> Self:
        """Reads the end of an archive. Blocks."""
        head, base = timeline.head, timeline.bases[-1] if timeline.bases else None
        tail = cls(_cluster_id(timeline), base=base, chain=base.chain if base else 0)
        tail.file_cost_bytes = timeline.store.file_cost_bytes
        kept = {each.mark for each in timeline.bases}.union(head.kept_bases if head else ())
        tail.kept_bases = sorted(kept)
        for increment in timeline.increments(base.mark if base else 0):
            tail._follow(increment)
        claimed = names.parse_increment(head.increment) if head else None
        is_lost = claimed is not None and claimed.number > tail.number
        tail.increment = claimed if is_lost else tail.increment
        # The writer of an idle cluster adds files of users, but no increment.
        users = (names.parse_users(name) for name, _size in timeline.store.files(names.USERS))
        writers = (each.writer for each in chain([head, tail.increment], users) if each)
        tail.writer = 1 + max(writers, default=0)
        if tail.increment is not None:
            confirmed_ms = head.confirmed_ms if head and claimed == tail.increment else 0
            tail.confirmed_ms = tail.latest_ms = max(tail.increment.time_ms, confirmed_ms)
            try:
                reader = verify_increment(timeline.store, tail.increment)
                tail.mark, tail.broken_by = reader.mark, None
                tail.position = position_after(reader)
            except DamagedFile as problem:
                timeline.report(problem.name, str(problem))
                tail.broken_by = Cause.DAMAGE
                tail.position = _last_readable_position(timeline, tail.increment.number)
        check_newest_files(timeline)
        tail.is_restorable = tail.broken_by is None and reaches_newest_mark(timeline)
        return tail

    @property
    def number(self) -> int:
        """The number of the newest mark; 0 if there is none."""
        return max(
            self.increment.number if self.increment else 0, self.base.mark if self.base else 0
        )

    @property
    def head(self) -> Head:
        """The head that describes this tail."""
        base, increment = (each.name if each else "" for each in (self.base, self.increment))
        return Head(
            self.cluster_id,
            self.writer,
            base=base,
            increment=increment,
            confirmed_ms=self.confirmed_ms,
            kept_bases=self.kept_bases[:BASES_MAX],
        )

    def needs_base(self, now_ms: int, age_ms_max: int) -> bool:
        """Returns whether no base serves the newest mark, or the base is older than `age_ms_max`,
        or its increments have outgrown it."""
        if self.base is None or not self.is_restorable:
            return self.broken_by is None
        is_idle = self.number == self.base.mark
        is_old = now_ms - self.base.time_ms >= (BASE_AGE_MS_MAX if is_idle else age_ms_max)
        are_many = self.number - self.base.mark >= _FILES_MIN or self.cost_bytes >= _COST_BYTES_MIN
        return is_old or (are_many and self.cost_bytes >= self.base.size)

    def has_clock_gone_back(self, now_ms: int) -> bool:
        """Returns whether the times of the current chain are too far ahead of `now_ms`."""
        return self.broken_by is None and now_ms < self.latest_ms - CLOCK_STEP_MS_MAX

    def break_chain(self, cause: Cause) -> None:
        """Makes the next mark begin a new chain. A loss takes precedence over any other cause."""
        self.broken_by, self.is_restorable = self.broken_by or cause, False
        if cause.is_loss:
            self.broken_by, self.position = cause, None

    def next_time_ms(self, now_ms: int) -> int:
        """Returns the time for a mark that was taken before `now_ms`. Times ascend in a chain."""
        if self.broken_by is not None and now_ms < self.latest_ms - CLOCK_STEP_MS_MAX:
            self.latest_ms = 0
        self.latest_ms = max(now_ms, self.latest_ms + 1)
        return self.latest_ms

    def next_increment(self, time_ms: int, size: int, stall_ms: int, idle_ms: int) -> Increment:
        """Names the next increment. More than `stall_ms` without news count as a gap.

        `idle_ms` is a time up to which no key has changed, or 0.
        """
        known_ms = max(self.confirmed_ms, idle_ms)
        cause = self.broken_by or (Cause.STALL if time_ms - known_ms > stall_ms else None)
        interruption = Interruption(cause, known_ms or time_ms) if cause else None
        return Increment(self.number + 1, self.writer, time_ms, size, interruption)

    def add_increment(self, increment: Increment, mark: StoredMark, position: Position) -> None:
        """Records that `increment` is stored."""
        self._follow(increment)
        self.mark, self.position = mark, position
        self.confirmed_ms, self.broken_by = increment.time_ms, None

    def add_base(self, base: Base) -> None:
        """Records that `base` is stored."""
        self.base, self.cost_bytes = base, 0
        self.kept_bases.append(base.mark)
        self.is_restorable = base.chain == self.chain and self.broken_by is None

    def give_up_before(self, base: Base) -> None:
        """Records that the bases before `base` are about to be deleted."""
        self.kept_bases = [mark for mark in self.kept_bases if mark >= base.mark]

    def confirm(self, now_ms: int) -> None:
        """Records that the newest mark was still the cluster's state at `now_ms`."""
        self.confirmed_ms = max(self.confirmed_ms, now_ms)
        self.latest_ms = max(self.latest_ms, now_ms)

    def _follow(self, increment: Increment) -> None:
        self.increment = increment
        self.cost_bytes += max(increment.size, self.file_cost_bytes)
        if increment.begins_chain:
            self.chain = increment.number


def reaches_newest_mark(timeline: Timeline) -> bool:
    """Returns whether the newest base, and every increment since, is there and not known to be
    damaged. Blocks."""
    spans = list(timeline.spans(timeline.bases[-1:])) if timeline.bases else []
    is_base_lost = timeline.head is not None and timeline.head.base in timeline.problems
    return bool(spans) and isinstance(spans[-1], Period) and not is_base_lost


def unprotected_since_ms(timeline: Timeline) -> int:
    """Returns the last time that the newest base restores, or else that of the oldest mark, or 0.
    Blocks."""
    ends = [each.end_ms for each in timeline.spans(timeline.bases[-1:]) if isinstance(each, Period)]
    oldest = next(timeline.increments(), None)
    return max(ends, default=oldest.time_ms if oldest else 0)


def _last_readable_position(timeline: Timeline, number: int) -> Position | None:
    """Returns the position after the newest intact increment, if one is close to `number`."""
    for each in reversed(list(timeline.increments(max(0, number - SAMPLE_FILES_MAX)))):
        with suppress(DamagedFile):
            return position_after(verify_increment(timeline.store, each))
    return None


def _cluster_id(timeline: Timeline) -> str:
    """Returns the id of the archive's cluster, or "" if no file tells."""
    if timeline.head is not None and timeline.head.increment:
        return timeline.head.cluster_id
    for base in reversed(timeline.bases):
        try:
            with open_file(timeline.store, base) as file:
                return BackupReader(file, timeline.store.describe(base.name)).header.cluster_id
        except DamagedFile as problem:
            timeline.report(base.name, str(problem))
    return ""
