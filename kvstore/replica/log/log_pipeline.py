"""Writes to the commit log, one at a time.

While the log thread writes and syncs, the bundles of further rounds gather here. They are the next
write, so batching needs no timer.

If the disk has no room for a write, the log stays as it was. The bundles go back to the head of the
queue, and a later try writes them first. So the log never has a gap, and nobody is told that
anything is persisted before it is.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from kvstore.cluster.ids import GroupId, MemberId, Term
from kvstore.cluster.raft.messages import Entry, Message
from kvstore.cluster.raft.ready import Ready
from kvstore.commitlog.commit_log import Position, Record
from kvstore.errors import ResourceExhausted
from kvstore.replica.log.log_records import (
    Bounds,
    RecordKind,
    encode_bounds,
    encode_entries,
    encode_hard_state,
)
from kvstore.system.environment import Worker


class AppendLog(Protocol):
    """The part of the commit log that is written through here."""

    def append(self, records: Sequence[Record]) -> list[Position]:
        """Writes and syncs. Raises ResourceExhausted when there is no room: then nothing was
        written. Raises CommitLogFailed when the write or the sync fails, and from then on."""


RECORD_BYTES_AIM: Final = 4 << 20
"""A record has about so many bytes of entries; a larger entry has a record of its own."""
WRITE_BYTES_AIM: Final = 32 << 20
"""A write has about so many bytes, and may exceed that by the last bundle."""
RETRY_TICKS: Final = 10
"""Ticks between two tries of a write that the disk has no room for."""
MESSAGES_MAX: Final = 64
"""A bundle keeps its latest messages while it waits: a disk may take for ever."""


class Pending:
    """A bundle of one group on its way to the disk, and later ones that add nothing to it."""

    __slots__ = ("group", "messages", "number", "positions", "records", "runs")

    def __init__(
        self,
        group: GroupId,
        number: int,
        messages: tuple[Message, ...],
        records: Sequence[Record],
        runs: Sequence[tuple[Entry, ...] | None],
    ) -> None:
        self.group = group
        self.number = number
        """The last bundle's number."""
        self.messages = messages
        """To be sent once it is persisted."""
        self.records = records
        self.runs = runs
        """Parallel to `records`: the entries in each; None for a hard state or bounds."""
        self.positions: Sequence[Position] = ()
        """Parallel to `records`, once it is persisted."""


@dataclass(slots=True)
class PendingRecords:
    """Records that are not of a bundle, on their way to the disk."""

    records: list[Record]
    on_persisted: Callable[[], None]
    positions: Sequence[Position] = ()


class LogPipeline:
    """See the module. `on_persisted` gets bundles in the order in which they were added."""

    def __init__(
        self,
        log: AppendLog,
        worker: Worker,
        on_persisted: Callable[[Sequence[Pending]], None],
        on_failure: Callable[[BaseException], None],
    ) -> None:
        self._log = log
        self._worker = worker
        self._on_persisted = on_persisted
        self._on_failure = on_failure
        self._pending: list[Pending | PendingRecords] = []
        self._writing: list[Pending | PendingRecords] = []
        # The bundles of groups whose turn has to wait.
        self._held: dict[GroupId, list[Pending | PendingRecords]] = {}
        # The last bundle of each group that is on its way. An empty one must not overtake it, and
        # is settled with it.
        self._last: dict[GroupId, Pending] = {}
        # Since when there was no room for what stands at the head; None: it was not tried.
        self._refused_ticks: int | None = None
        self._bytes_aim = WRITE_BYTES_AIM
        # Term and vote as last handed to the log: else only the commit index changed.
        self._votes: dict[GroupId, tuple[Term, MemberId | None]] = {}
        self.syncs = 0

    @property
    def is_busy(self) -> bool:
        """Whether a write is under way, or waits for room."""
        return bool(self._writing) or self.is_refused

    @property
    def is_refused(self) -> bool:
        """Whether the last write found no room, and none has succeeded since."""
        return self._refused_ticks is not None

    @property
    def write_under_way(self) -> int | None:
        """The number of the write under way; None without one."""
        return self.syncs if self._writing else None

    @property
    def waiting(self) -> int:
        """How many bundles are on their way to the disk."""
        waiting = len(self._pending) + len(self._writing)
        return waiting + sum(map(len, self._held.values())) if self._held else waiting

    def add(self, group: GroupId, ready: Ready) -> Pending | None:
        """Takes what `ready` has to persist; returns the bundle if it need not wait.

        A change of the commit index alone is not written: it is only a hint, and would cost a sync.
        """
        if not ready.must_sync:
            last = self._last.get(group)
            if last is None:
                return Pending(group, ready.number, ready.messages_after_persist, (), ())
            last.number = ready.number
            last.messages = (*last.messages, *ready.messages_after_persist)[-MESSAGES_MAX:]
            return None
        records: list[Record] = []
        runs: list[tuple[Entry, ...] | None] = []
        pending = Pending(group, ready.number, ready.messages_after_persist, records, runs)
        self._last[group] = pending
        self._held.get(group, self._pending).append(pending)
        snapshot = ready.snapshot
        if snapshot is not None:
            payload = encode_bounds(Bounds(snapshot.index, snapshot.term))
            records.append(Record(group, RecordKind.BOUNDS, payload))
            runs.append(None)
        hard_state = ready.hard_state
        if hard_state is not None:
            vote = (hard_state.term, hard_state.vote)
            if self._votes.get(group) != vote:
                self._votes[group] = vote
                payload = encode_hard_state(hard_state)
                records.append(Record(group, RecordKind.HARD_STATE, payload))
                runs.append(None)
        for run in _runs(ready.entries):
            records.append(Record(group, RecordKind.ENTRIES, encode_entries(run)))
            runs.append(run)
        return None

    def add_bounds(
        self, bounds: Sequence[tuple[GroupId, Bounds]], on_persisted: Callable[[], None]
    ) -> None:
        """Persists where the logs of some groups begin by now; then calls `on_persisted`."""
        records = [Record(group, RecordKind.BOUNDS, encode_bounds(each)) for group, each in bounds]
        self.add_records(records, on_persisted)

    def add_records(self, records: list[Record], on_persisted: Callable[[], None]) -> None:
        """Persists `records`; then calls `on_persisted`. All bundles that were added before and are
        not held are on stable storage by then, too."""
        self._pending.append(PendingRecords(records, on_persisted))

    def forget(self, group: GroupId) -> None:
        """The replica of `group` is closed. Writes under way go on, and nobody waits for them."""
        self._votes.pop(group, None)

    def hold(self, group: GroupId) -> None:
        """Keeps back the bundles of `group` from now on."""
        self._held[group] = []

    def resume(self, group: GroupId) -> None:
        """Lets them go, in order."""
        self._pending += self._held.pop(group)

    def tick(self) -> None:
        """Time passes: tries a refused write again now and then."""
        if self._refused_ticks is not None:
            self._refused_ticks += 1
            if self._refused_ticks >= RETRY_TICKS and not self._writing:
                self._refused_ticks = 0
                self._write()

    def flush(self) -> None:
        """Starts the next write, unless one is under way or waits for room."""
        if self._pending and not self.is_busy:
            self._write()

    def _write(self) -> None:
        self._writing = self._take()
        records = [record for pending in self._writing for record in pending.records]
        if not records:
            self._settle()
            return
        self.syncs += 1

        def done(outcome: list[Position] | BaseException) -> None:
            if isinstance(outcome, ResourceExhausted):
                self._pending = self._writing + self._pending
                self._writing = []
                self._refused_ticks = 0
                # There may be room for a part of it: for a vote, as a rule.
                self._bytes_aim = sum([len(record.payload) for record in records]) // 2
                return
            if isinstance(outcome, BaseException):
                self._on_failure(outcome)
                return
            self._refused_ticks = None
            self._bytes_aim = WRITE_BYTES_AIM
            place = 0
            for pending in self._writing:
                pending.positions = outcome[place : place + len(pending.records)]
                place += len(pending.records)
            self._settle()

        self._worker.submit(lambda: self._log.append(records), done)

    def _take(self) -> list[Pending | PendingRecords]:
        """The bundles of the next write, in order: all that wait, as a rule."""
        size = 0
        for count, pending in enumerate(self._pending):
            if size > self._bytes_aim:
                taken, self._pending = self._pending[:count], self._pending[count:]
                return taken
            for record in pending.records:
                size += len(record.payload)
        taken, self._pending = self._pending, []
        return taken

    def _settle(self) -> None:
        written, self._writing = self._writing, []
        settled = [pending for pending in written if isinstance(pending, Pending)]
        for pending in settled:
            if self._last[pending.group] is pending:
                del self._last[pending.group]
        self._on_persisted(settled)
        for other in written:
            if isinstance(other, PendingRecords):
                other.on_persisted()


def _runs(entries: tuple[Entry, ...]) -> list[tuple[Entry, ...]]:
    """`entries` in runs of bounded size: one, as a rule."""
    runs: list[tuple[Entry, ...]] = []
    first = 0
    size = 0
    for position, entry in enumerate(entries):
        size += len(entry.data)
        if size > RECORD_BYTES_AIM and position > first:
            runs.append(entries[first:position])
            first, size = position, len(entry.data)
    if entries:
        runs.append(entries[first:] if first else entries)
    return runs
