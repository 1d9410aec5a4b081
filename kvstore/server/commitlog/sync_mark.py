"""The sync mark: a small file next to the segments that records the last synced batch.

```
+------------+-------------------------+-------------+
| "kvsm"     | u32 CRC-32C of the rest | u64 batch   |
+------------+-------------------------+-------------+
```

The mark is written after each sync and before the write is acknowledged, but is never synced
itself. It survives a killed process, and after a power loss it can only be too low. So an
unreadable batch at or below the mark is corruption rather than a torn write, a distinction that the
log alone cannot make for its last batch. A missing or damaged mark proves nothing, and is
recreated.
"""

import posixpath
from contextlib import closing
from struct import Struct
from typing import Final

from kvstore.server.commitlog.log_format import crc32c
from kvstore.system.environment import File, FileSystem
from kvstore.system.file_errors import FileErrorKind, classify_error

MARK_NAME: Final = "synced"
MAGIC: Final = b"kvsm"
_BATCH: Final = Struct("<Q")
_MARK: Final = Struct("<4sI8s")


class SyncMark:
    """Writes the number of the last synced batch to a small file, the sync mark.

    Not thread-safe.
    """

    def __init__(self, files: FileSystem, folder: str) -> None:
        """Opens or creates the file that records the last synced batch.

        If that fails for a temporary reason, such as a full disk, the log runs without this
        file. Raises OSError for other failures.
        """
        path = posixpath.join(folder, MARK_NAME)
        self._file: File | None = None
        try:
            self._file = files.open(path, create=not files.exists(path))
        except OSError as problem:
            if classify_error(problem) is FileErrorKind.DAMAGE:
                raise

    def record(self, batch: int) -> None:
        """Records that all batches up to `batch` are synced.

        Raises OSError if the disk fails. A lack of space or other resources is ignored, and only
        leaves the recorded number too low.
        """
        if self._file is None:
            return
        try:
            self._file.pwritev((encode_mark(batch),), 0)
        except OSError as problem:
            if classify_error(problem) is FileErrorKind.DAMAGE:
                raise

    def close(self) -> None:
        """Closes the file without syncing it."""
        if self._file is not None:
            self._file.close()


def read_mark(files: FileSystem, folder: str) -> int:
    """Returns the last batch known to be synced in `folder`, or 0 if unknown. Raises OSError."""
    path = posixpath.join(folder, MARK_NAME)
    if not files.exists(path):
        return 0
    with closing(files.open(path)) as file:
        return decode_mark(file.pread(_MARK.size, 0))


def encode_mark(batch: int) -> bytes:
    """Returns the contents of the file that records `batch` as the last synced batch."""
    number = _BATCH.pack(batch)
    return _MARK.pack(MAGIC, crc32c(number), number)


def decode_mark(data: bytes) -> int:
    """Returns the last synced batch that a sync mark file records, or 0 if it is damaged."""
    if len(data) != _MARK.size:
        return 0
    magic, crc, number = _MARK.unpack(data)
    if magic != MAGIC or crc != crc32c(number):
        return 0
    (batch,) = _BATCH.unpack(number)
    return int(batch)
