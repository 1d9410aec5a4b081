"""Finds and removes the torn tail that a power cut can leave in RocksDB's MANIFEST.

The MANIFEST is a log of the changes to the set of table files. If the power fails during an append,
the file system may keep the file's new size without the new blocks. The last record then ends in
zeros, and RocksDB refuses to open. That record's flush or compaction never finished, so nothing
relies on it. A failing disk can zero a finished record too, which only the commit log can reveal.

The file consists of 32 KiB blocks, and a record has one fragment in each block that it touches:

```
| u32 masked CRC-32C of type and data | u16 length of data | u8 type | data |
```
"""

import re
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

import google_crc32c

from kvstore.durable import write_durably

TORN_COPY_NAME: Final = "torn-manifest"
_HEADER: Final = Struct("<IHB")
_BLOCK_BYTES: Final = 32 << 10
_SECTOR_BYTES: Final = 512
_ENDS_RECORD: Final = (1, 4)
"""The types of a record's only fragment, and of its last."""
_ZEROS_MIN: Final = 8
"""An intact record may end in a few zeros, so fewer count only if a sector begins among them."""
_BYTES_MAX: Final = 256 << 20


class TornTail(NamedTuple):
    """A MANIFEST, split after its last complete record."""

    path: Path
    intact: bytes
    tail: bytes


def find_torn_tail(folder: str) -> TornTail | None:
    """Returns the MANIFEST of the engine in `folder` if its only defect is a tail of zeros."""
    try:
        with Path(folder, "CURRENT").open("rb") as current:
            name = current.read(64)
        if not re.fullmatch(rb"MANIFEST-\d+\n", name):
            return None
        path = Path(folder, name.decode().strip())
        if path.stat().st_size > _BYTES_MAX:
            return None
        data = path.read_bytes()
    except OSError:
        return None
    written = len(data.rstrip(b"\0"))
    zeros = len(data) - written
    if zeros < _ZEROS_MIN and zeros <= -written % _SECTOR_BYTES:
        return None
    end = _end_of_intact_records(data, written)
    return TornTail(path, data[:end], data[end:]) if 0 < end < len(data) else None


def cut_torn_tail(folder: str) -> int:
    """Removes the torn tail of the MANIFEST in `folder`, keeping a copy of the whole file.

    Returns the number of bytes removed. Raises OSError.
    """
    torn = find_torn_tail(folder)
    if torn is None:
        return 0
    write_durably(Path(folder, TORN_COPY_NAME), torn.intact + torn.tail, is_locked=True)
    write_durably(torn.path, torn.intact, is_locked=True)
    return len(torn.tail)


def _end_of_intact_records(data: bytes, written: int) -> int:
    """Returns where the last intact record ends, or 0 if the zeros from `written` on cannot
    explain the first bad fragment."""
    at = intact = 0
    while at + _HEADER.size <= len(data):
        left = _BLOCK_BYTES - at % _BLOCK_BYTES
        if left < _HEADER.size:
            at += left  # padding
            continue
        crc, length, kind = _HEADER.unpack_from(data, at)
        end = at + _HEADER.size + length
        if crc != _masked_crc(data[at + _HEADER.size - 1 : end]):
            return intact if written < end <= at + left else 0
        at = end
        if kind in _ENDS_RECORD:
            intact = at
    return intact


def _masked_crc(data: bytes) -> int:
    crc: int = google_crc32c.value(data)
    return ((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF
