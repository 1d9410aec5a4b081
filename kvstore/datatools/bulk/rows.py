"""The row of a bulk write, and the keys that no bulk write copies."""

import re
from typing import Final, Generic, NamedTuple, TypeVar

from kvstore import Delete, Put

V_co = TypeVar("V_co", bound=bytes | None, covariant=True)

STATE_KEY_SUFFIX: Final = b".kvstore-mirror"
"""Appended to the prefix, this is the key of a mirror's state in the target."""
_RESERVED: Final = re.compile(re.escape(STATE_KEY_SUFFIX) + rb"(/\d+)?\Z")
"""Matches state keys, and the numbered keys of stored increments and of fencing."""
_GATEWAY_STATE: Final = b"{channels}/\xffKV\x00notify-keyspace-events/"
"""See GATEWAY_STATE in gateways/redis/notifications/channels.py."""


def is_state_key(key: bytes) -> bool:
    """Returns whether `key` holds the state of a mirror or a gateway, and so is never copied."""
    return _RESERVED.search(key) is not None or is_gateway_state(key)


def is_gateway_state(key: bytes) -> bool:
    """Returns whether running Redis gateways coordinate through `key`, as to count subscribers."""
    return _GATEWAY_STATE in key


class Row(NamedTuple, Generic[V_co]):  # noqa: UP046 - mypy would not infer the covariance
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
