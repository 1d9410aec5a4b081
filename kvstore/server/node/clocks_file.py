"""The file `clocks` (docs/internals/format-data-directory.md), by which TTLs outlast a restart."""

import posixpath
from contextlib import suppress
from typing import Final

from kvstore.server.node.datadir.checksummed_file import (
    DamagedFile,
    decode_with_checksum,
    encode_with_checksum,
    read_file,
    write_file,
)
from kvstore.server.node.outdated.files import read_watermarks
from kvstore.server.replica.log.downtime import ClockReading, Readings
from kvstore.system.environment import FileSystem

CLOCKS_NAME: Final = "clocks"
_BYTES_MAX: Final = 1 << 20


def load_clocks(files: FileSystem, log_folder: str) -> Readings:
    """Returns the saved readings, or none if the file is missing or damaged. Raises OSError.

    Removes the file if a release that does not update it has run since.
    """
    path = posixpath.join(log_folder, CLOCKS_NAME)
    if files.exists(path) and read_watermarks(files, log_folder).updates_clocks:
        with suppress(DamagedFile):
            rows = decode_with_checksum(read_file(files, path, _BYTES_MAX))["groups"]
            return {group: ClockReading(*reading) for group, *reading in rows}
    _remove(files, log_folder)
    return {}


def save_clocks(files: FileSystem, log_folder: str, readings: Readings) -> bool:
    """Durably replaces the saved readings, and returns whether that has succeeded.

    Otherwise removes them, because outdated readings could end TTLs early. The commit log reports
    a disk that is full or fails.
    """
    rows = [(group, *reading) for group, reading in readings.items()]
    try:
        write_file(files, log_folder, CLOCKS_NAME, encode_with_checksum({"groups": rows}))
    except OSError:
        with suppress(OSError):
            _remove(files, log_folder)
        return False
    return True


def _remove(files: FileSystem, log_folder: str) -> None:
    if files.exists(path := posixpath.join(log_folder, CLOCKS_NAME)):
        files.remove(path)
        files.sync_folder(log_folder)
