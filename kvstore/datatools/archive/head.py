"""The *head* of an archive: a small file that names its writer, its bases and its newest files.

Without the head, nobody could tell that the oldest or newest files are missing, or for how long an
idle cluster stayed at the newest mark. A restore also works without it.
"""

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Final

import xxhash

from kvstore.datatools.archive.store import Store
from kvstore.errors import CorruptionError

HEAD: Final = "head.json"
BASES_MAX: Final = 1000
_BYTES_MAX: Final = 32 << 10


@dataclass(frozen=True, slots=True)
class Head:
    """The contents of the head."""

    cluster_id: str
    writer: int
    """Counts the processes that have written to the archive."""
    owner: str = ""
    """The random id of the process that writes; empty after it has ended cleanly."""
    beat: int = 0
    """Changes every few seconds while the owner lives."""
    base: str = ""
    """The name of the newest base."""
    increment: str = ""
    """The name of the newest increment."""
    confirmed_ms: int = 0
    """The last time at which that increment's mark was known to be the cluster's state."""
    kept_bases: Sequence[int] = ()
    """The marks of the bases that must exist, in ascending order; at most the BASES_MAX oldest."""

    def encode(self) -> bytes:
        """Returns the contents of the file."""
        return json.dumps({**asdict(self), "checksum": self._checksum()}, indent=1).encode()

    def _checksum(self) -> str:
        return xxhash.xxh3_64_hexdigest(json.dumps(asdict(self)).encode())


def read_head(store: Store) -> tuple[Head | CorruptionError | None, str | None]:
    """Returns the head, or why it is unreadable, and its tag. Both are None if it is absent."""
    try:
        data, tag = store.read_tagged(HEAD, _BYTES_MAX)
    except FileNotFoundError:
        return None, None
    try:
        fields = dict(json.loads(data))
        checksum = fields.pop("checksum")
        head = Head(**fields)
        if checksum == head._checksum():
            return head, tag
    except ValueError, LookupError, TypeError:
        pass
    return CorruptionError(f"{store.describe(HEAD)} is damaged"), tag
