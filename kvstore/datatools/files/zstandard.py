"""Reads and writes zstd. Python may be built without it, so only such a file loads the module."""

from __future__ import annotations

import io
from typing import TYPE_CHECKING, BinaryIO, Final, override

from kvstore.errors import ConfigurationError

if TYPE_CHECKING:
    from compression.zstd import ZstdFile

    from _typeshed import WriteableBuffer

_WINDOW_LOG_MAX: Final = 28
"""A window may take 256 MiB: twice what `zstd --long` or `--ultra -22` needs."""
_UNPACK: Final = "unpack the file first, with zstd -d --long=31"


class DamagedZstdError(Exception):
    """The data is not valid zstd."""


class ZstdReader(io.RawIOBase):
    """Decompresses `file` within a memory limit. Raises ConfigurationError if it cannot be read
    here, and DamagedZstdError or EOFError if it is damaged."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._stream: ZstdFile | None = None

    @override
    def readable(self) -> bool:
        return True

    @override
    def readinto(self, buffer: WriteableBuffer, /) -> int:
        try:
            from compression import zstd  # noqa: PLC0415 - optional
        except ImportError:
            raise ConfigurationError(f"this Python is built without zstd: {_UNPACK}") from None
        if self._stream is None:
            options: dict[int, int] = {zstd.DecompressionParameter.window_log_max: _WINDOW_LOG_MAX}
            self._stream = zstd.ZstdFile(self._file, options=options)
        try:
            return self._stream.readinto1(buffer)
        except zstd.ZstdError as problem:
            if "too much memory" in str(problem):
                raise ConfigurationError(f"zstd would take too much memory: {_UNPACK}") from None
            raise DamagedZstdError(problem) from problem


def zstd_writer(file: BinaryIO) -> ZstdFile:
    """Returns a writer that compresses into `file`. Raises ConfigurationError."""
    try:
        from compression import zstd  # noqa: PLC0415 - optional
    except ImportError:
        raise ConfigurationError(
            "this Python is built without zstd: end the name in .gz or .xz instead"
        ) from None
    # Without a checksum, a damaged file could give other rows.
    options: dict[int, int] = {zstd.CompressionParameter.checksum_flag: 1}
    stream = zstd.ZstdFile(file, "wb", options=options)
    stream.write(b"")  # or a file without rows would have no frame, and be invalid
    return stream
