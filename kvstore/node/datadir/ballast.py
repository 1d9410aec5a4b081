"""The ballast: a file that reserves disk space for the next start.

The engine writes a little when it opens, so it cannot open on a full disk. The ballast is allocated
while there is space, and removed before anything is opened.
"""

from __future__ import annotations

import posixpath
from typing import Final

from kvstore.system.environment import FileSystem
from kvstore.system.file_errors import Trouble, trouble_of

BALLAST_NAME: Final = "ballast"
_LEAST_BYTES: Final = 64 << 10


class Ballast:
    """A file that reserves up to `bytes_max` of disk space. Reserves nothing if `bytes_max` is
    below 64 KiB."""

    def __init__(self, files: FileSystem, folder: str, bytes_max: int) -> None:
        self._files = files
        self._path = posixpath.join(folder, BALLAST_NAME)
        self._bytes_max = bytes_max
        self._bytes = 0

    @property
    def is_whole(self) -> bool:
        """Whether the full amount is reserved."""
        return self._bytes_max < _LEAST_BYTES or self._bytes == self._bytes_max

    def give_up(self) -> None:
        """Removes the file to free its space. Raises OSError."""
        if self._files.exists(self._path):
            self._files.remove(self._path)
        self._bytes = 0

    def restore(self) -> None:
        """Reserves the space, halving the amount until it fits. Raises OSError, but not on a full
        disk.
        """
        if self.is_whole:
            return
        self.give_up()
        size = self._bytes_max
        while size >= _LEAST_BYTES:
            if self._reserve(size):
                self._bytes = size
                return
            size //= 2

    def _reserve(self, size: int) -> bool:
        try:
            file = self._files.open(self._path, create=True)
            try:
                file.allocate(size)
            finally:
                file.close()
        except OSError as problem:
            if trouble_of(problem) is Trouble.DAMAGE:
                raise
            if self._files.exists(self._path):
                self._files.remove(self._path)
            return False
        return True
