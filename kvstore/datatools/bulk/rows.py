"""The row of a bulk write, and the keys that no bulk write copies."""

from __future__ import annotations

import re
from typing import Final, Generic, NamedTuple, TypeVar

from kvstore import Delete, Put

V_co = TypeVar("V_co", bound=bytes | None, covariant=True)

STATE_KEY_SUFFIX: Final = b".kvstore-mirror"
"""Appended to the prefix, this is the key of a mirror's state in the target."""
_RESERVED: Final = re.compile(re.escape(STATE_KEY_SUFFIX) + rb"(/\d+)?\Z")
"""Matches state keys, and the numbered keys of stored increments and of fencing."""


def is_state_key(key: bytes) -> bool:
    """Returns whether `key` is reserved for the state of any mirror, and so is not mirrored."""
    return _RESERVED.search(key) is not None


class Row(NamedTuple, Generic[V_co]):
    """What a key has to become."""

    key: bytes
    value: V_co
    """None to delete the key."""
    ttl_ms: int = 0
    """0 if the key does not expire."""
    line: int = 0
    """The row's line in a file; 0 if it has none."""

    @property
    def size(self) -> int:
        """The bytes of the key and the value."""
        value: bytes | None = self.value
        return len(self.key) + len(value or b"")

    def as_write(self) -> Put | Delete:
        """Returns the operation that writes the row."""
        if self.value is None:
            return Delete(self.key)
        return Put(self.key, self.value, self.ttl_ms / 1000 or None)


Update = Row[bytes | None]
"""A row that may delete its key."""
