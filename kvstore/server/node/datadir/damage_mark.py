"""The DAMAGED file, which records why a node's data must not be used.

The file also holds the id (incarnation) that the node's new data will get. It is written when
the damage is found. It remains, across any number of restarts, until the node has started over
with empty data under that id (docs/internals/format-data-directory.md).
"""

import posixpath
from dataclasses import dataclass
from typing import Final

from kvstore.errors import ConfigurationError
from kvstore.server.node.datadir.checksummed_file import (
    DamagedFile,
    decode_with_checksum,
    encode_with_checksum,
    read_file,
    write_file,
)
from kvstore.system.environment import FileSystem

DAMAGED_NAME: Final = "DAMAGED"
_FORMAT: Final = 2
"""The format of the data directory that introduced this file."""


@dataclass(frozen=True, slots=True)
class DamageMark:
    """The content of the DAMAGED file, which marks a node's data as unusable.

    It holds the reason, and the id under which the node will start over with empty data.
    """

    reason: str
    next_incarnation: int
    """The random id under which the node will start over with empty data."""


def read_damage(files: FileSystem, path: str) -> DamageMark | None:
    """Reads the DAMAGED file of the data directory at `path`; returns None if there is none.

    Changes nothing. Raises ConfigurationError if the file itself is damaged, since its content must
    not be guessed.
    """
    file_path = posixpath.join(path, DAMAGED_NAME)
    if not files.exists(file_path):
        return None
    try:
        fields = decode_with_checksum(read_file(files, file_path))
        if fields.get("format") != _FORMAT:
            raise DamagedFile(f"its format is {fields.get('format')}")
        return DamageMark(fields["reason"], fields["next_life"])
    except (KeyError, DamagedFile) as problem:
        raise ConfigurationError(
            f"{file_path}, which says that this node's data are damaged, is itself damaged"
            f" ({problem}): remove it, and the damage will be found again"
        ) from problem


def write_damage(files: FileSystem, path: str, damage: DamageMark) -> None:
    """Durably marks the data at `path` as damaged. Raises OSError."""
    fields = {
        "format": _FORMAT,
        "reason": damage.reason,
        "next_life": damage.next_incarnation,
    }
    write_file(files, path, DAMAGED_NAME, encode_with_checksum(fields))


def remove_damage(files: FileSystem, path: str) -> None:
    """Durably removes the DAMAGED file, once the node has started over with empty data.

    Raises OSError.
    """
    files.remove(posixpath.join(path, DAMAGED_NAME))
    files.sync_folder(path)
