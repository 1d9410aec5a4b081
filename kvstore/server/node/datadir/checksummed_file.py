"""Small, checksummed JSON files in the data directory, which are replaced atomically.

The checksum is computed the same way in all formats, so damage is distinguishable from a newer
format.
"""

import json
import posixpath
from contextlib import closing
from typing import Any, Final

import google_crc32c

from kvstore.durable import TEMP_SUFFIX
from kvstore.system.environment import FileSystem

BYTES_MAX: Final = 1 << 16
"""The size limit of a checksummed file. A longer file counts as damaged."""


class DamagedFile(Exception):
    """A checksummed file is corrupt. The message is a clause, such as "it is not JSON"."""


def encode_with_checksum(fields: dict[str, object]) -> bytes:
    """Encodes `fields` as a JSON object that includes their checksum."""
    return (json.dumps({**fields, "crc32c": checksum(fields)}, indent=2) + "\n").encode()


def decode_with_checksum(data: bytes) -> dict[str, Any]:
    """Verifies the checksum of a file's content and returns its fields. Raises DamagedFile."""
    try:
        fields = json.loads(data)
    except (ValueError, RecursionError) as problem:
        raise DamagedFile("it is not JSON") from problem
    if not isinstance(fields, dict):
        raise DamagedFile("it is not a JSON object")
    if fields.pop("crc32c", None) != checksum(fields):
        raise DamagedFile("its checksum is wrong")
    return fields


def checksum(fields: dict[str, object]) -> str:
    """Returns the hexadecimal CRC-32C of the fields as JSON with sorted names and no spaces."""
    canonical = json.dumps(fields, sort_keys=True, separators=(",", ":"))
    return f"{google_crc32c.value(canonical.encode()):08x}"


def read_file(files: FileSystem, path: str, bytes_max: int = BYTES_MAX) -> bytes:
    """Returns up to `bytes_max` bytes from the start of the file at `path`. Raises OSError."""
    with closing(files.open(path)) as file:
        return file.pread(bytes_max, 0)


def write_file(files: FileSystem, folder: str, name: str, content: bytes) -> None:
    """Replaces a file atomically and durably: a crash leaves the old or the new one. Raises
    OSError.
    """
    temp_path = posixpath.join(folder, name + TEMP_SUFFIX)
    if files.exists(temp_path):
        files.remove(temp_path)
    with closing(files.open(temp_path, create=True)) as file:
        file.pwritev((content,), 0)
        file.sync()
    files.rename(temp_path, posixpath.join(folder, name))
    files.sync_folder(folder)
