"""A bounded cache of segment files that are open for reading."""

import posixpath
from collections import OrderedDict
from collections.abc import Iterable
from contextlib import closing, suppress
from threading import Lock

from kvstore.errors import CorruptionError
from kvstore.server.commitlog.file_names import segment_name
from kvstore.server.commitlog.log_format import (
    FRAME_HEADER_BYTES,
    LogPosition,
    SegmentHeader,
    decode_payload,
)
from kvstore.system.environment import File, FileSystem
from kvstore.system.file_errors import FileErrorKind, classify_error


def size_of(files: FileSystem, path: str) -> int:
    """Returns the size of the file at `path`, in bytes."""
    with closing(files.open(path)) as file:
        return file.size()


class SegmentFiles:
    """Keeps segments open for reading, and closes the least recently used files beyond `open_max`.

    Shares no file handles with the writer. Thread-safe: reads are serialized, so that a file is
    never closed during a read.
    """

    def __init__(self, files: FileSystem, folder: str, open_max: int) -> None:
        self._files = files
        self._folder = folder
        self._open_max = open_max
        self._open: OrderedDict[int, File] = OrderedDict()
        self._closed = False
        self._lock = Lock()

    def path(self, segment: int) -> str:
        """Returns the path of the file of `segment`."""
        return posixpath.join(self._folder, segment_name(segment))

    def pread(self, segment: int, length: int, offset: int) -> bytes:
        """Reads `length` bytes at `offset`, or fewer at the end of the file. Raises OSError."""
        with self._lock:
            if self._closed:
                raise OSError("the log is closed")
            file = self._open.get(segment)
            if file is None:
                file = self._open[segment] = self._open_segment(segment)
                if len(self._open) > self._open_max:
                    self._close_oldest()
            else:
                self._open.move_to_end(segment)
            return file.pread(length, offset)

    def hold(self, segments: Iterable[int]) -> None:
        """Opens `segments` now, so that they stay readable if another program deletes their files.

        A segment that exceeds the limit, or cannot be opened, is left to its first read.
        """
        for segment in segments:
            if segment in self._open or len(self._open) >= self._open_max:
                continue
            with suppress(OSError):
                file = self._files.open(self.path(segment))  # reads must not wait for this
                with self._lock:
                    if self._closed or self._open.setdefault(segment, file) is not file:
                        file.close()

    def read(self, header: SegmentHeader, position: LogPosition) -> bytes:
        """Returns the payload of the record at `position`, in the segment with `header`. Raises
        CorruptionError if the record is damaged, or OSError if the read fails."""
        data = self.pread(header.segment, FRAME_HEADER_BYTES + position.length, position.offset)
        payload = decode_payload(header, data, position)
        if payload is None:
            raise CorruptionError(
                f"{self.path(header.segment)}: damage at byte {position.offset}: the record is not"
                " what was written"
            )
        return payload

    def _open_segment(self, segment: int) -> File:
        """Opens the file of `segment`, closing others if the process is out of file descriptors."""
        while True:
            try:
                return self._files.open(self.path(segment))
            except OSError as problem:
                if classify_error(problem) is not FileErrorKind.SHORTAGE or not self._open:
                    raise
                self._close_oldest()

    def _close_oldest(self) -> None:
        _segment, unused = self._open.popitem(last=False)
        unused.close()

    def close_segment(self, segment: int) -> None:
        """Closes `segment`, whose file may be about to be recycled."""
        with self._lock:
            file = self._open.pop(segment, None)
            if file is not None:
                file.close()

    def close(self) -> None:
        """Closes all files. Later reads raise OSError."""
        with self._lock:
            self._closed = True
            for file in self._open.values():
                file.close()
            self._open.clear()
