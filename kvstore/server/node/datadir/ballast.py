"""The ballast: a file that reserves disk space for the next start.

The engine writes a little when it opens, so it cannot open on a full disk. The ballast is allocated
while there is space, and removed before anything is opened.
"""

import posixpath
from contextlib import closing
from typing import Final

from kvstore.system.environment import FileSystem
from kvstore.system.file_errors import FileErrorKind, classify_error

BALLAST_NAME: Final = "ballast"
_BYTES_MIN: Final = 64 << 10


class Ballast:
    """A file that reserves up to `bytes_max` of disk space. Reserves nothing if `bytes_max` is
    below 64 KiB."""

    def __init__(self, files: FileSystem, folder: str, bytes_max: int) -> None:
        self._files = files
        self._path = posixpath.join(folder, BALLAST_NAME)
        self._bytes_max = bytes_max
        self._bytes = 0

    @property
    def is_fully_reserved(self) -> bool:
        """Whether the full amount is reserved."""
        return self._bytes_max < _BYTES_MIN or self._bytes == self._bytes_max

    def release(self) -> None:
        """Removes the file to free its space. Raises OSError."""
        if self._files.exists(self._path):
            self._files.remove(self._path)
        self._bytes = 0

    def restore(self) -> None:
        """Reserves the space, halving the amount until it fits. Raises OSError, but not on a full
        disk.
        """
        if self.is_fully_reserved:
            return
        self.release()
        size = self._bytes_max
        while size >= _BYTES_MIN:
            if self._reserve(size):
                self._bytes = size
                return
            size //= 2

    def _reserve(self, size: int) -> bool:
        try:
            with closing(self._files.open(self._path, create=True)) as file:
                file.allocate(size)
        except OSError as problem:
            if classify_error(problem) is FileErrorKind.DAMAGE:
                raise
            if self._files.exists(self._path):
                self._files.remove(self._path)
            return False
        return True
