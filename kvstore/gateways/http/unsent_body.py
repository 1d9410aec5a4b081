"""Keeps the body of a response for a slow reader, in memory or in a temporary file.

A download must finish with the value that it began with. If it were cut short because the value has
changed, programs such as wget would resume it, and join the parts of two values.
"""

import asyncio
from contextlib import ExitStack
from functools import cache
from tempfile import TemporaryFile
from typing import IO, Final

import structlog
from starlette.responses import Response

from kvstore.gateways.http.capacity import Quota

_log: Final = structlog.get_logger("kvstore.http")


class UnsentBody:
    """The body of a response that is being sent. Call `close` at the end."""

    def __init__(self, response: Response) -> None:
        """Takes the body out of `response`, so that its memory can be freed."""
        self._data, response.body = response.body, b""
        self.size = len(self._data)
        self._file: IO[bytes] | None = None
        self._resources = ExitStack()

    async def read(self, start: int, size: int) -> bytes | memoryview:
        """Returns up to `size` bytes from `start` on."""
        if self._file is None:
            return self._data[start : start + size]
        return await asyncio.to_thread(_read_at, self._file, start, size)

    async def move_to_file(self, files: Quota, bytes_min: int) -> bool:
        """Frees the body's memory. Returns False if `files` or the disk has no room for the body.

        The file counts as at least `bytes_min`.
        """
        if not files.try_acquire(weight := max(self.size, bytes_min)):
            return False
        with ExitStack() as stack:
            stack.callback(files.release, weight)
            try:
                self._file = stack.enter_context(await asyncio.to_thread(_file_of, self._data))
            except OSError as problem:
                _warn_once(problem.strerror)
                return False
            self._data, self._resources = b"", stack.pop_all()
        return True

    def close(self) -> None:
        """Frees the memory or the file."""
        self._data = b""
        self._resources.close()


@cache
def _warn_once(reason: str | None) -> None:
    _log.warning(
        "slow downloads keep their memory, so other large transfers may get 503:"
        " set TMPDIR to a writable folder with free space",
        reason=reason,
    )


def _file_of(data: bytes | memoryview) -> IO[bytes]:
    with ExitStack() as stack:
        file = stack.enter_context(TemporaryFile())
        file.write(data)
        file.flush()
        stack.pop_all()
    return file


def _read_at(file: IO[bytes], start: int, size: int) -> bytes:
    file.seek(start)
    return file.read(size)
