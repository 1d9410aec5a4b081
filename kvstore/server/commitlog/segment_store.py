"""Manages the commit log's segment files, their disk usage, and spare files.

A segment that is no longer needed is first marked as released. It is dropped only when the next
segment is created, because the new segment's header records the oldest segment that must exist.
The dropped file is kept as a spare if a spare is needed. Its blocks are already allocated, so
reusing it for a later segment is cheap. A reused file keeps old records until they are
overwritten, so all files are retired from time to time.
"""

import contextlib
import posixpath
from collections.abc import Iterator, Sequence
from enum import Enum, auto, unique
from typing import Final

from kvstore.errors import InvariantViolation, ResourceExhausted
from kvstore.server.commitlog.file_names import (
    is_spare_name,
    segment_name,
    segment_of_name,
    spare_name,
)
from kvstore.server.commitlog.log_format import ALIGNMENT, LogRecord, SegmentHeader
from kvstore.server.commitlog.log_writer import (
    SegmentWriter,
    Spare,
    initialize_segment,
    make_spare,
    segment_capacity,
)
from kvstore.server.commitlog.options import CommitLogOptions
from kvstore.server.commitlog.recovery import RecoveredLog
from kvstore.server.commitlog.segment_files import size_of
from kvstore.system.environment import FileSystem
from kvstore.system.file_errors import Shortage, retryable_error

DELETED: Final = "was deleted or moved"
"""Part of the error for a segment that cannot be created because its directory is gone."""

_SHORT_SEGMENT_BYTES: Final = 64 << 10
"""The space after the first batch in a short segment, which is used when disk space is low."""

_FIRST_SEGMENT_BYTES: Final = 8 << 20
"""The maximum size of the first segment, so that test and trial clusters use little space."""


@unique
class SegmentSize(Enum):
    """The size class of a new segment."""

    REGULAR = auto()
    """The configured size, or larger if the batch needs it."""
    SHORT = auto()
    """Space for the batch and a little more. Used when a REGULAR segment does not fit."""
    MINIMAL = auto()
    """As small as possible, and exempt from the disk usage limit. Used to drop released
    segments."""


class SegmentStore:
    """Creates, recycles and removes segment files, and enforces the disk usage limit.

    Belongs to the appending thread, but any thread may call `release` and read attributes.
    """

    def __init__(self, files: FileSystem, folder: str, options: CommitLogOptions) -> None:
        self._files = files
        self._folder = folder
        self._options = options
        self._regular_bytes = options.segment_bytes + -options.segment_bytes % ALIGNMENT
        self._sizes: dict[int, int] = {}
        self._spare: Spare | None = None
        self._retired_through = 0
        """The files of the segments up to this number are not reused."""
        self.headers: dict[int, SegmentHeader] = {}
        """The headers of the log's segments, oldest first. The dict is replaced rather than
        mutated, because other threads read it."""
        self.bytes_on_disk = 0
        """The size of all segments and spares."""
        self.oldest_needed = 0
        """Segments with lower numbers are no longer needed (see `release`)."""

    @property
    def has_spare(self) -> bool:
        """Whether a file is ready for the next segment."""
        return self._spare is not None

    @property
    def last(self) -> int:
        """The number of the segment being written, or 0 before the first is created."""
        return next(reversed(self.headers), 0)

    @property
    def can_release(self) -> bool:
        """Whether the log has unneeded segments, which would be dropped when the next segment is
        created."""
        return min(self.headers, default=self.oldest_needed) < self.oldest_needed

    def is_short_smaller(self, checkpoint: Sequence[LogRecord], batch_bytes: int) -> bool:
        """Returns whether a SHORT segment would be smaller than a REGULAR one.

        A SHORT segment has space for `checkpoint`, one batch of `batch_bytes`, and a little
        more.
        """
        capacity = segment_capacity(checkpoint, batch_bytes)
        return capacity + _SHORT_SEGMENT_BYTES < self._regular_bytes

    def release(self, before: int) -> None:
        """Marks the segments below `before` to be dropped when the next segment is created."""
        if before > self.last:
            raise InvariantViolation(
                f"segments before {before} released, but segment {self.last} is written to"
            )
        self.oldest_needed = max(self.oldest_needed, before)

    def path(self, name: str) -> str:
        """Returns the path of the file `name` in the log's directory."""
        return posixpath.join(self._folder, name)

    # Creating segments

    def create_segment(
        self, first_batch: int, checkpoint: Sequence[LogRecord], batch_bytes: int, size: SegmentSize
    ) -> SegmentWriter:
        """Creates the next segment, with space for a batch of `batch_bytes` after `checkpoint`.

        On return, the segment is durably part of the log. Raises ResourceExhausted if there is no
        space, leaving the log unchanged. After an OSError, the segment may or may not exist.
        """
        number = self.last + 1
        capacity = segment_capacity(checkpoint, batch_bytes)
        if size is SegmentSize.SHORT:
            capacity += _SHORT_SEGMENT_BYTES
        elif size is SegmentSize.REGULAR:
            bytes_max = _FIRST_SEGMENT_BYTES if number == 1 else self._regular_bytes
            capacity = max(capacity, min(bytes_max, self._regular_bytes))
        if size is not SegmentSize.MINIMAL:
            self._check_disk_limit(capacity)
        spare = self._take_spare(capacity) or self._reserve(capacity)
        lengths = [len(record.payload) for record in checkpoint]
        header = SegmentHeader(
            segment=number,
            oldest_segment=max(self.oldest_needed, min(self.headers, default=number)),
            first_batch=first_batch,
            salt=self._options.salt,
            # A sticky record may date from a time when the limit was higher.
            payload_bytes_max=max(self._options.payload_bytes_max, max(lengths, default=0)),
            is_recycled=not spare.is_blank,
        )
        with self._removed_on_failure(spare.path, capacity):
            writer = initialize_segment(self._files, spare, header, checkpoint)
        try:
            with self._removed_on_failure(spare.path, capacity):
                self._files.rename(spare.path, self.path(segment_name(number)))
            self._files.sync_folder(self._folder)
        except BaseException:
            writer.close()
            raise
        self.headers = {**self.headers, number: header}
        self._sizes[number] = spare.size
        self.bytes_on_disk += spare.size
        return writer

    def preallocate(self) -> None:
        """Preallocates a spare file for the next segment, unless there is one or the disk usage
        limit forbids it. Raises ResourceExhausted if the disk is full, or OSError if it fails."""
        if self._wants_spare():
            self._add_spare(self._reserve(self._regular_bytes))

    def retire_files(self) -> None:
        """Keeps all files that may hold records from being reused. Raises OSError."""
        self._retired_through = self.last
        if self._spare is not None and not self._spare.is_blank:
            self._remove_spare(self._spare)

    def released(self) -> list[int]:
        """Returns the segments that are no longer part of the log, according to the newest segment
        header."""
        oldest = self.headers[self.last].oldest_segment
        return [number for number in self.headers if number < oldest]

    def drop_released(self) -> None:
        """Recycles or removes the files of the segments that are no longer part of the log.

        Does not sync: files that reappear at the next startup are still excluded from the log.
        """
        gone = self.released()
        self.headers = {n: header for n, header in self.headers.items() if n not in gone}
        for number in gone:
            size = self._sizes.pop(number)
            self.bytes_on_disk -= size
            with contextlib.suppress(FileNotFoundError):
                path = self.path(segment_name(number))
                if number <= self._retired_through:
                    self._files.remove(path)
                else:
                    self._recycle(path, size)

    # Startup

    def adopt(self, recovered: RecoveredLog) -> None:
        """Initializes the segment list and disk usage from the segments that recovery found."""
        self.headers = recovered.headers
        self._sizes = recovered.sizes
        self.bytes_on_disk = sum(recovered.sizes.values())

    def record_size(self, segment: int, size: int) -> None:
        """Records that the file of `segment` now has `size` bytes."""
        self.bytes_on_disk += size - self._sizes[segment]
        self._sizes[segment] = size

    def clean_up_files(self) -> None:
        """Reuses or removes the spare files and dropped segments that an earlier run left
        behind. Raises OSError."""
        names = self._files.names_in(self._folder)
        for name in filter(is_spare_name, names):
            path = self.path(name)
            size = size_of(self._files, path)
            # The contents of a spare from an earlier run are unknown.
            spare = Spare(path, size, is_blank=False)
            if size == self._regular_bytes and self._wants_spare():
                self._add_spare(spare)
            else:
                self._files.remove(path)
        for name in names:
            number = segment_of_name(name)
            if number is not None and number not in self.headers:
                path = self.path(name)
                self._recycle(path, size_of(self._files, path))

    # Space

    def _check_disk_limit(self, capacity: int) -> None:
        """Raises ResourceExhausted if a segment of `capacity` bytes would exceed the usage limit.

        One segment's worth of space is held in reserve, because dropping old segments requires
        creating a new one first.
        """
        bytes_max = self._options.disk_bytes_max
        if bytes_max is None:
            return
        used = sum(self._sizes.values())
        freed = sum([size for n, size in self._sizes.items() if n < self.oldest_needed])
        if max(used, used - freed + self._regular_bytes) + capacity > bytes_max:
            raise ResourceExhausted(
                f"the commit log in {self._folder} has {used} bytes of at most {bytes_max}, and"
                f" has no space for another segment of {capacity} bytes"
            )
        spare = self._spare
        if (
            spare is not None
            and spare.size < capacity
            and self.bytes_on_disk + capacity > bytes_max
        ):
            self._remove_spare(spare)

    def _remove_spare(self, spare: Spare) -> None:
        self._spare = None
        self.bytes_on_disk -= spare.size
        with contextlib.suppress(FileNotFoundError):
            self._files.remove(spare.path)

    def _wants_spare(self) -> bool:
        bytes_max = self._options.disk_bytes_max
        return self._spare is None and (
            bytes_max is None or self.bytes_on_disk + self._regular_bytes <= bytes_max
        )

    def _add_spare(self, spare: Spare) -> None:
        self._spare = spare
        self.bytes_on_disk += spare.size

    def _take_spare(self, capacity: int) -> Spare | None:
        spare = self._spare
        if spare is None or spare.size < capacity:
            return None
        self._spare = None
        self.bytes_on_disk -= spare.size
        return spare

    def _reserve(self, size: int) -> Spare:
        path = self._spare_path()
        with self._removed_on_failure(path, size):
            return make_spare(self._files, path, size)

    def _recycle(self, path: str, size: int) -> None:
        """Turns a dropped segment's file into a spare if a spare of that size is needed, or removes
        the file."""
        if size != self._regular_bytes or not self._wants_spare():
            self._files.remove(path)
            return
        spare = Spare(self._spare_path(), size, is_blank=False)
        self._files.rename(path, spare.path)
        self._add_spare(spare)

    def _spare_path(self) -> str:
        """Returns a spare file path that the current spare does not use. Its number is
        arbitrary."""
        path = self.path(spare_name(self.last + 1))
        is_taken = self._spare is not None and self._spare.path == path
        return self.path(spare_name(self.last + 2)) if is_taken else path

    @contextlib.contextmanager
    def _removed_on_failure(self, path: str, size: int) -> Iterator[None]:
        """Tries to remove the file at `path` if the block raises OSError. A leftover file is
        removed on the next attempt or at startup."""
        try:
            yield
        except OSError as problem:
            with contextlib.suppress(OSError):
                self._files.remove(path)
            if isinstance(problem, FileNotFoundError):  # the open segments may be the last copy
                raise Shortage(f"{path} {DELETED}") from problem
            refused = retryable_error(problem, f"a log segment of {size} bytes in {self._folder}")
            if refused is None:
                raise
            raise refused from problem
