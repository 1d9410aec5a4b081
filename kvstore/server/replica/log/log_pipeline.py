"""Group commit: writes to the commit log, one batch at a time.

A *bundle* is one `Ready` of a Raft core. While the log thread writes and syncs, later bundles queue
up here. They form the next write, so batching needs no timer.

If the disk has no space for a write, the log is unchanged. The bundles return to the head of the
queue, and a retry writes them first. So the log never has a gap, and nothing is reported as
persisted before it is.

The log has its own thread. Writing on the event loop would lower the latency of a single put, but a
hanging disk would then also stop the node's reads and heartbeats.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from kvstore.cluster.ids import META_GROUP, GroupId, MemberId, Term
from kvstore.cluster.raft.messages import Entry, Message
from kvstore.cluster.raft.ready import Ready
from kvstore.errors import ResourceExhausted
from kvstore.server.commitlog.commit_log import LogPosition, LogRecord
from kvstore.server.replica.log.log_records import (
    Bounds,
    RecordKind,
    encode_bounds,
    encode_entries,
    encode_hard_state,
)
from kvstore.server.replica.part import HostPart
from kvstore.system.environment import Worker


class AppendLog(Protocol):
    """The part of the commit log's interface that the pipeline uses."""

    def append(self, records: Sequence[LogRecord]) -> list[LogPosition]:
        """Writes and syncs `records`, and returns their positions.

        Raises ResourceExhausted, having written nothing, if there is no space. Raises
        CommitLogFailed if the write or the sync fails, and on every later call.
        """


RECORD_BYTES_TARGET: Final = 4 << 20
"""The target size of a record. A larger entry gets a record of its own."""
WRITE_BYTES_TARGET: Final = 32 << 20
"""The target size of a write, which its last bundle may exceed."""
RETRY_TICKS: Final = 10
"""Ticks between retries of a write that the disk has no space for."""
STUCK_TICKS: Final = 10
"""A write that lasts longer than this hangs. A disk that is only slow takes a few ticks."""
MESSAGES_MAX: Final = 64
"""A `Ready` that awaits its write keeps only this many of its latest messages, since a disk may
hang forever."""


class PendingReady:
    """A group's `Ready` that waits to be written to the commit log.

    Later `Ready` bundles of the group that have nothing to write are merged into it.
    """

    __slots__ = ("group", "messages", "number", "positions", "records", "runs")

    def __init__(
        self,
        group: GroupId,
        number: int,
        messages: tuple[Message, ...],
        records: Sequence[LogRecord],
        runs: Sequence[tuple[Entry, ...] | None],
    ) -> None:
        self.group = group
        self.number = number
        """The number of the last merged `Ready`."""
        self.messages = messages
        """The messages to send once the `Ready` is persisted."""
        self.records = records
        self.runs = runs
        """The entries in each of `records`; None for a hard state or compaction point record."""
        self.positions: Sequence[LogPosition] = ()
        """The position of each of `records` in the commit log, once they are persisted."""


@dataclass(slots=True)
class PendingRecords:
    """Commit log records that wait to be written, and did not come from a Raft `Ready`."""

    records: list[LogRecord]
    on_persisted: Callable[[], None]
    positions: Sequence[LogPosition] = ()


class LogPipeline(HostPart):
    """Queues each group's `Ready` bundles, and writes them to the commit log in batches.

    `on_persisted` receives the bundles in the order in which they were added.
    """

    def __init__(
        self,
        log: AppendLog,
        worker: Worker,
        on_persisted: Callable[[Sequence[PendingReady]], None],
        on_failure: Callable[[BaseException], None],
        before_write: Callable[[], None] = lambda: None,
    ) -> None:
        """`before_write` may give `worker` a job that must precede the next write."""
        self._before_write = before_write
        self._log = log
        self._worker = worker
        self._on_persisted = on_persisted
        self._on_failure = on_failure
        self._pending: list[PendingReady | PendingRecords] = []
        self._writing: list[PendingReady | PendingRecords] = []
        # The bundles of groups that `hold` has paused.
        self._held: dict[GroupId, list[PendingReady | PendingRecords]] = {}
        # Each group's last unwritten bundle. An empty bundle must not overtake it, and is settled
        # with it.
        self._last: dict[GroupId, PendingReady] = {}
        # Ticks since the write at the head of the queue was refused; None if it was not.
        self._refused_ticks: int | None = None
        self._ticks_since_write_began = 0
        self._bytes_target = WRITE_BYTES_TARGET
        # The term and vote last passed to the log, to detect when only the commit index changed.
        self._votes: dict[GroupId, tuple[Term, MemberId | None]] = {}
        self.syncs = 0

    @property
    def is_busy(self) -> bool:
        """Whether a write is in progress or waits for space."""
        return bool(self._writing) or self.is_refused

    @property
    def is_stuck(self) -> bool:
        """Whether a write has lasted for more than STUCK_TICKS, or waits for space."""
        return self.is_refused or (self.is_busy and self._ticks_since_write_began > STUCK_TICKS)

    @property
    def is_refused(self) -> bool:
        """Whether the last write was refused for lack of space."""
        return self._refused_ticks is not None

    @property
    def write_in_flight(self) -> int | None:
        """The sequence number of the write in progress, if any."""
        return self.syncs if self._writing else None

    @property
    def writes_ended(self) -> int:
        """The sequence number of the last write that has ended."""
        return self.syncs - 1 if self._writing else self.syncs

    @property
    def waiting(self) -> int:
        """The number of `Ready` bundles that are not yet persisted."""
        waiting = len(self._pending) + len(self._writing)
        return waiting + sum(map(len, self._held.values())) if self._held else waiting

    def add(self, group: GroupId, ready: Ready) -> PendingReady | None:
        """Queues the entries and hard state of `ready` for the next log write, and returns None.

        If `ready` has nothing to write and no earlier write to wait for, returns a `PendingReady`
        instead, for the caller to complete at once. A change of the commit index alone is not
        written: it is only a hint, and would cost a sync.

        Enforces invariant L1 of docs/internals/protocols.md.
        """
        if not ready.must_sync:
            last = self._last.get(group)
            if last is None:
                return PendingReady(group, ready.number, ready.messages_after_persist, (), ())
            last.number = ready.number
            last.messages = (*last.messages, *ready.messages_after_persist)[-MESSAGES_MAX:]
            return None
        records: list[LogRecord] = []
        runs: list[tuple[Entry, ...] | None] = []
        pending = PendingReady(group, ready.number, ready.messages_after_persist, records, runs)
        self._last[group] = pending
        self._held.get(group, self._pending).append(pending)
        snapshot = ready.snapshot
        if snapshot is not None:
            payload = encode_bounds(Bounds(snapshot.index, snapshot.term))
            records.append(LogRecord(group, RecordKind.BOUNDS, payload))
            runs.append(None)
        hard_state = ready.hard_state
        if hard_state is not None:
            vote = (hard_state.term, hard_state.vote)
            if self._votes.get(group) != vote:
                self._votes[group] = vote
                payload = encode_hard_state(hard_state)
                records.append(LogRecord(group, RecordKind.HARD_STATE, payload))
                runs.append(None)
        for run in _split_into_runs(ready.entries):
            records.append(LogRecord(group, RecordKind.ENTRIES, encode_entries(run)))
            runs.append(run)
        return None

    def add_bounds(
        self, bounds: Sequence[tuple[GroupId, Bounds]], on_persisted: Callable[[], None]
    ) -> None:
        """Persists each given group's new compaction point, and then calls `on_persisted`."""
        records = [
            LogRecord(group, RecordKind.BOUNDS, encode_bounds(each)) for group, each in bounds
        ]
        self.add_records(records, on_persisted)

    def add_records(self, records: list[LogRecord], on_persisted: Callable[[], None]) -> None:
        """Persists `records`, and then calls `on_persisted`.

        By then, every earlier `Ready` is durable too, unless `hold` has held it back.
        """
        self._pending.append(PendingRecords(records, on_persisted))

    def test_disk(self) -> None:
        """Writes and syncs an empty record, which replay ignores, unless the log is busy anyway."""
        if not self.is_busy:
            self.add_records([LogRecord(META_GROUP, RecordKind.ENTRIES, b"")], lambda: None)
            self.flush()

    def drop(self, group: GroupId) -> None:
        """Forgets `group`, whose replica has closed. Its queued writes still complete."""
        self._votes.pop(group, None)

    def hold(self, group: GroupId) -> None:
        """Suspends the log writes of `group`: its new `Ready` bundles wait until `resume`."""
        self._held[group] = []

    def resume(self, group: GroupId) -> None:
        """Queues the `Ready` bundles of `group` that `hold` held back, in order."""
        self._pending += self._held.pop(group)

    def tick(self) -> None:
        """Times the write in progress, and retries a refused write every RETRY_TICKS."""
        self._ticks_since_write_began += 1
        if self._refused_ticks is not None:
            self._refused_ticks += 1
            if self._refused_ticks >= RETRY_TICKS and not self._writing:
                self._refused_ticks = 0
                self._write()

    def flush(self) -> None:
        """Starts the next write, unless one is in progress or waits for space."""
        if self._pending and not self.is_busy:
            self._write()

    def _write(self) -> None:
        self._writing = self._take_batch()
        self._ticks_since_write_began = 0
        records = [record for pending in self._writing for record in pending.records]
        if not records:
            self._complete_write()
            return
        self.syncs += 1

        def done(outcome: list[LogPosition] | BaseException) -> None:
            if isinstance(outcome, ResourceExhausted):
                self._pending = self._writing + self._pending
                self._writing = []
                self._refused_ticks = 0
                # A smaller write, typically a vote, may still fit.
                self._bytes_target = sum([len(record.payload) for record in records]) // 2
                return
            if isinstance(outcome, BaseException):
                self._on_failure(outcome)
                return
            self._refused_ticks = None
            self._bytes_target = WRITE_BYTES_TARGET
            offset = 0
            for pending in self._writing:
                pending.positions = outcome[offset : offset + len(pending.records)]
                offset += len(pending.records)
            self._complete_write()

        self._before_write()
        self._worker.submit(lambda: self._log.append(records), done)

    def _take_batch(self) -> list[PendingReady | PendingRecords]:
        """Removes and returns the `Ready` bundles for the next write, in order: usually all of
        them."""
        size = 0
        for count, pending in enumerate(self._pending):
            if size > self._bytes_target:
                taken, self._pending = self._pending[:count], self._pending[count:]
                return taken
            for record in pending.records:
                size += len(record.payload)
        taken, self._pending = self._pending, []
        return taken

    def _complete_write(self) -> None:
        written, self._writing = self._writing, []
        settled = [pending for pending in written if isinstance(pending, PendingReady)]
        for pending in settled:
            if self._last[pending.group] is pending:
                del self._last[pending.group]
        self._on_persisted(settled)
        for other in written:
            if isinstance(other, PendingRecords):
                other.on_persisted()


def _split_into_runs(entries: tuple[Entry, ...]) -> list[tuple[Entry, ...]]:
    """Splits `entries` into runs, one per log record, of up to about RECORD_BYTES_TARGET each."""
    if len(entries) == 1:
        return [entries]
    runs: list[tuple[Entry, ...]] = []
    first = 0
    size = 0
    for position, entry in enumerate(entries):
        size += len(entry.data)
        if size > RECORD_BYTES_TARGET and position > first:
            runs.append(entries[first:position])
            first, size = position, len(entry.data)
    if entries:
        runs.append(entries[first:] if first else entries)
    return runs
