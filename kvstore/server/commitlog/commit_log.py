"""The commit log's interface: opening with crash recovery, appending, reading and releasing."""

import contextlib
from collections.abc import Sequence

from kvstore.errors import (
    CorruptionError,
    InvalidArgument,
    InvariantViolation,
    KVStoreError,
    Outcome,
    ResourceExhausted,
)
from kvstore.server.commitlog.file_names import segment_name
from kvstore.server.commitlog.log_format import (
    GROUP_MAX,
    KIND_MAX,
    LogPosition,
    LogRecord,
    frame_bytes,
)
from kvstore.server.commitlog.log_reader import RecordVisitor
from kvstore.server.commitlog.log_writer import SegmentWriter
from kvstore.server.commitlog.options import CommitLogOptions
from kvstore.server.commitlog.recovery import RecoveredLog, RecoveryReport, TornTail, recover
from kvstore.server.commitlog.segment_files import SegmentFiles
from kvstore.server.commitlog.segment_store import SegmentSize, SegmentStore
from kvstore.server.commitlog.sync_mark import SyncMark, read_mark
from kvstore.system.environment import FileSystem
from kvstore.system.file_errors import Shortage, advice_for

__all__ = [
    "CommitLog",
    "CommitLogFailed",
    "CommitLogOptions",
    "LogPosition",
    "LogRecord",
    "RecordVisitor",
    "RecoveryReport",
    "TornTail",
]


class CommitLogFailed(KVStoreError):
    """A write or sync failed. The state on disk is unknown, so the node must exit.

    The operation is never retried, because a successful sync after a failed one proves nothing.
    Recovery at the next startup determines what was stored.
    """

    outcome = Outcome.UNKNOWN


class CommitLog:
    """An append-only log, stored in segment files.

    Only one thread at a time may call `append` and `preallocate`. Another thread may concurrently
    use `release`, `read` and the properties.
    """

    def __init__(self, files: FileSystem, folder: str, options: CommitLogOptions) -> None:
        self._folder = folder
        self._options = options
        self._store = SegmentStore(files, folder, options)
        self._readers = SegmentFiles(files, folder, options.open_files_max)
        self._writer: SegmentWriter | None = None
        self._mark: SyncMark | None = None
        self._next_batch = 1
        self._sticky: dict[tuple[int, int], LogRecord] = {}
        self._failure: BaseException | None = None
        self.shortage = ""
        """Why the last append or file creation was refused, if not for lack of space. For
        display."""
        self.synced_batch = 0
        """The number of the last batch on stable storage. No crash lowers it."""
        self.syncs = 0
        """The number of batches and segments synced since the log was opened."""
        self.bytes_written = 0
        """The total size of the batches written since the log was opened."""
        self.recovery = RecoveryReport(0, 0, None)
        """What recovery found when the log was opened."""

    @classmethod
    def open(
        cls,
        files: FileSystem,
        folder: str,
        options: CommitLogOptions,
        visit: RecordVisitor,
        *,
        must_exist: bool = False,
    ) -> CommitLog:
        """Opens or creates the log in `folder`, and passes all its records to `visit`.

        Records are visited in write order, and only those of complete batches. The sticky records,
        which each segment repeats at its start, are visited too, so `visit` must tolerate seeing
        the latest record of a group and kind again. If segments were released, a group's records
        start wherever the oldest remaining segment does.

        A torn tail is truncated and reported in `recovery`. On return, every visited record is on
        stable storage.

        Raises CorruptionError for damage before the tail or to synced data, a missing segment, a
        foreign file, or, with `must_exist`, a log without segments. Raises ConfigurationError for a
        newer format, ResourceExhausted if there is no space for a segment, and OSError if the disk
        fails.
        """
        files.make_folder(folder)
        # A segment that was renamed just before a crash may be visible but not yet durable.
        files.sync_folder(folder)
        log = cls(files, folder, options)

        def visit_and_keep(record: LogRecord, position: LogPosition) -> None:
            log._track_sticky(record)
            visit(record, position)

        synced = read_mark(files, folder)
        recovered = recover(files, folder, visit_and_keep, synced)
        if recovered is None and (must_exist or synced):
            raise CorruptionError(f"{folder}: the commit log is gone: no segment is there")
        try:
            if recovered is not None:
                log._resume(files, recovered)
            # Before `_resume`, the store knows no segments, and would discard them as leftovers.
            log._store.clean_up_files()
            if recovered is None:
                log._begin_segment(0)
            # Create the mark only after a segment: a mark alone means that segments were lost.
            log._mark = SyncMark(files, folder)
            log._update_sync_mark()
            # An open segment stays readable even if another program deletes its file.
            log._readers.hold(log._store.headers)
        except BaseException:
            log._close_files()
            raise
        return log

    @property
    def bytes_on_disk(self) -> int:
        """The total size of the log's files, including preallocated space and spare files."""
        return self._store.bytes_on_disk

    @property
    def segments(self) -> int:
        """The number of segments."""
        return len(self._store.headers)

    @property
    def spares(self) -> int:
        """The number of spare files that are ready to become segments."""
        return int(self._store.has_spare)

    @property
    def has_space(self) -> bool:
        """Whether the log has enough disk space to continue.

        It does if a file is ready for the next segment, or if no such file will be needed soon.
        Otherwise space is nearly exhausted, and the rest of the active segment is reserved for
        essential writes.
        """
        writer = self._writer
        if writer is None or self._store.has_spare:
            return writer is not None
        return 2 * writer.end < writer.capacity  # `preallocate` creates no spare in the first half

    @property
    def oldest_segment(self) -> int:
        """The number of the oldest remaining segment."""
        return min(self._store.headers)

    @property
    def active_segment(self) -> int:
        """The number of the segment being written. Future appends, and any append in progress in
        another thread, go to this segment or a later one."""
        return self._store.last

    def latest(self, group: int, kind: int) -> bytes | None:
        """Returns the payload of the latest record of `group` and `kind`, or None if there is none.

        `kind` must be sticky: one of the kinds whose latest record every segment repeats.
        """
        record = self._sticky.get((group, kind))
        return None if record is None else record.payload

    def append(self, records: Sequence[LogRecord]) -> list[LogPosition]:
        """Writes `records` as one atomic batch, and returns their positions once it is synced.

        Takes one write and one sync for any number of records, unless a new segment is needed.

        Raises InvalidArgument if a record or the batch is too large, and ResourceExhausted if the
        disk is full or the disk usage limit is reached. In both cases `records` never become part
        of the log, which remains usable. Raises CommitLogFailed if a write or sync fails, and on
        every later call.
        """
        if self._failure is not None:
            raise CommitLogFailed(
                "the commit log accepts no more writes: an earlier write failed"
            ) from self._failure
        size = self._measure(records)
        try:
            positions = self._append(records, size) if records else []
        except ResourceExhausted as refused:
            self.shortage = _shortage_in(refused)
            raise
        except BaseException as problem:
            # After any other error, it is unknown how much of the batch has reached the disk.
            raise self._fail(problem) from problem
        self.shortage = ""
        # If the records were tracked before the write, a new segment would repeat the sticky ones
        # even if their batch was refused.
        for record in records:
            self._track_sticky(record)
        return positions

    def read(self, position: LogPosition) -> bytes:
        """Returns the payload of the record at `position`, which came from `append` or `visit`.

        Raises CorruptionError, naming the file and offset, if the record is damaged.
        """
        if position.segment < self._store.oldest_needed:
            raise InvariantViolation(
                f"a record of segment {position.segment} is read, but all before"
                f" {self._store.oldest_needed} were released"
            )
        header = self._store.headers.get(position.segment)
        path = self._readers.path(position.segment)
        if header is None:
            raise CorruptionError(f"{path}: no such segment; byte {position.offset} was asked for")
        length = position.length
        if not 0 <= length <= header.payload_bytes_max:
            raise InvalidArgument(f"a record of {length} bytes cannot be in {path}")
        return self._readers.read(header, position)

    def release(self, before: int) -> None:
        """Marks the segments numbered below `before` as no longer needed.

        The latest sticky records in those segments survive, because later segments repeat them.
        This call writes nothing: the segments are dropped when the next segment is created, but
        must not be read from now on. Whatever makes the segments obsolete, such as a record of a
        group's compaction, must already be appended and synced.

        Raises InvariantViolation if `before` is above the active segment. A lower number than in an
        earlier call has no effect.
        """
        self._store.release(before)

    def reclaim_space(self) -> None:
        """Frees the disk space of released segments without delay.

        That space is normally freed only when the active segment is full. To free it now, this
        method starts a new segment, in a spare file or in a small new file. It does nothing if
        there is no space for the new segment.

        Must be called by the appending thread. Raises CommitLogFailed, which is permanent, if
        the disk fails.
        """
        if self._failure is not None or self._writer is None or not self._store.can_release:
            return
        try:
            self._make_segment(0, SegmentSize.MINIMAL)
        except ResourceExhausted:
            return
        except OSError as problem:
            raise self._fail(problem) from problem

    def retire_files(self, *, ends_segment: bool) -> None:
        """Keeps the current files from being reused, so that their records are gone once their
        segments are dropped. With `ends_segment`, also begins a short segment, if there is space.

        Must be called by the appending thread. Raises CommitLogFailed, which is permanent, if
        the disk fails.
        """
        if self._failure is not None or self._writer is None:
            return
        try:
            self._store.retire_files()
            if ends_segment:
                self._make_segment(0, SegmentSize.SHORT)
        except ResourceExhausted:
            return
        except OSError as problem:
            raise self._fail(problem) from problem

    def missing_segment(self, files: FileSystem) -> str:
        """Returns the path of a segment that another program has deleted, or "". Call this in the
        appending thread. Raises OSError if a check fails."""
        paths = {each: self._store.path(segment_name(each)) for each in self._store.headers}
        if self._writer is not None and self._writer.is_deleted():  # a copy may have its name
            return paths[self._store.last]
        return next((path for path in paths.values() if not files.exists(path)), "")

    def preallocate(self) -> None:
        """Preallocates a file for the next segment once the active segment is half full.

        The appending thread should call this when idle; otherwise a later append does the work.
        Lack of space is not an error. Raises CommitLogFailed, which is permanent, if the disk
        fails.
        """
        writer = self._writer
        if self._failure is not None or writer is None or 2 * writer.end < writer.capacity:
            return
        try:
            self._store.preallocate()
        except ResourceExhausted as refused:
            self.shortage = _shortage_in(refused)
        except OSError as problem:
            raise self._fail(problem) from problem
        else:
            self.shortage = ""

    def close(self) -> None:
        """Closes the log's files. Later appends fail."""
        self._failure = self._failure or OSError("the log is closed")
        self._close_files()

    def _measure(self, records: Sequence[LogRecord]) -> int:
        """Returns the encoded size of `records`. Raises InvalidArgument if a limit is exceeded."""
        size = 0
        payload_bytes_max = self._options.payload_bytes_max
        for record in records:
            length = len(record.payload)
            if length > payload_bytes_max:
                raise InvalidArgument(
                    f"a record of {length} bytes is above the limit of {payload_bytes_max}"
                )
            if not (0 <= record.group <= GROUP_MAX and 0 <= record.kind <= KIND_MAX):
                raise InvalidArgument(
                    f"group {record.group}, kind {record.kind} do not fit in a record"
                )
            size += frame_bytes(length)
        if size > self._options.batch_bytes_max:
            raise InvalidArgument(
                f"a batch of {size} bytes is above the limit of {self._options.batch_bytes_max}"
            )
        return size

    def _append(self, records: Sequence[LogRecord], size: int) -> list[LogPosition]:
        if self._active().end + size > self._active().capacity:
            self._begin_segment(size)
        writer = self._active()
        try:
            positions = writer.append(records, self._next_batch)
        except ResourceExhausted:
            # The writer has truncated the segment to cut off the partial batch.
            self._store.record_size(writer.header.segment, writer.size)
            raise
        self._next_batch += 1
        # If the mark were ahead of the sync, recovery would mistake a torn write for damage.
        writer.sync()
        self._update_sync_mark()
        self.syncs += 1
        self.bytes_written += size
        return positions

    def _update_sync_mark(self) -> None:
        """Records in the sync mark file that all appended batches are on stable storage."""
        self.synced_batch = self._next_batch - 1
        if self._mark is not None:
            self._mark.record(self.synced_batch)

    def _active(self) -> SegmentWriter:
        if self._writer is None:
            raise CommitLogFailed("the commit log has no segment to write to")
        return self._writer

    def _track_sticky(self, record: LogRecord) -> None:
        """Remembers `record` for repetition in each new segment, if its kind is sticky. An empty
        payload clears the remembered record instead."""
        if record.kind not in self._options.sticky_kinds:
            return
        if record.payload:
            self._sticky[record.group, record.kind] = record
        else:
            self._sticky.pop((record.group, record.kind), None)

    def _begin_segment(self, needed: int) -> None:
        """Switches to a new segment with space for a batch of `needed` bytes."""
        try:
            self._make_segment(needed)
        except ResourceExhausted:
            if self._store.can_release:
                # A minimal segment may fit where a full one does not, and it frees released
                # segments.
                self._make_segment(0, SegmentSize.MINIMAL)
                with contextlib.suppress(ResourceExhausted):
                    self._make_segment(needed)
                    return
            if not self._store.is_short_smaller(list(self._sticky.values()), needed):
                raise
            # Use a short segment, so that votes and compaction records can be written while any
            # space remains.
            self._make_segment(needed, SegmentSize.SHORT)

    def _make_segment(self, needed: int, size: SegmentSize = SegmentSize.REGULAR) -> None:
        checkpoint = list(self._sticky.values())
        writer = self._store.create_segment(self._next_batch, checkpoint, needed, size)
        previous, self._writer = self._writer, writer
        # Seal only now that the new segment is durable: recovery takes a seal without a successor
        # to mean that a segment was lost.
        if previous is not None:
            try:
                previous.seal(self._next_batch)
            finally:
                previous.close()
        if checkpoint:  # the checkpoint is the first batch of the new segment
            self._next_batch += 1
            self._update_sync_mark()
        self.syncs += 1
        # Released segments can go only now, because recovery requires every segment from the oldest
        # one that the newest header names.
        for segment in self._store.released():
            self._readers.close_segment(segment)
        self._store.drop_released()
        self._readers.hold(self._store.headers)

    def _resume(self, files: FileSystem, recovered: RecoveredLog) -> None:
        """Makes the recovered data durable, and prepares to append after it.

        If torn or stale bytes follow the last batch, the segment is truncated, and the next
        batch starts a new segment. The new segment's header records its first batch number,
        which invalidates any batch with the same or a higher number in older segments. So the
        log stays correct even if a crash undoes the truncation, or stale bytes reappear on
        the disk.
        """
        self._store.adopt(recovered)
        self.recovery = recovered.report
        self._next_batch = recovered.last.next_batch
        header = list(recovered.headers.values())[-1]
        file = files.open(self._readers.path(header.segment))
        writer = SegmentWriter(file, header, recovered.last.end, file.size())
        self._writer = writer
        # The last batch may exist only in the page cache. A sync alone would not do, because an
        # earlier, failed sync may have marked its pages as clean.
        writer.rewrite(recovered.last.last_batch_offset)
        self.syncs += 1
        if not recovered.tail.is_blank:
            writer.truncate()
            self._store.record_size(header.segment, writer.size)
        elif header.payload_bytes_max < self._options.payload_bytes_max:
            # The segment's header has a lower record size limit than now applies, so end it here.
            writer.capacity = writer.end

    def _fail(self, problem: BaseException) -> CommitLogFailed:
        """Marks the log as permanently failed, and returns the exception to raise."""
        self._failure = problem
        return CommitLogFailed(
            f"a write to the commit log in {self._folder} failed: {problem}{advice_for(problem)}"
        )

    def _close_files(self) -> None:
        self._readers.close()
        if self._writer is not None:
            self._writer.close()
            self._writer = None
        if self._mark is not None:
            self._mark.close()
            self._mark = None


def _shortage_in(refused: ResourceExhausted) -> str:
    return str(refused) if isinstance(refused, Shortage) else ""
