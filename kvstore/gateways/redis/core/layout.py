"""Where the gateway stores its data in the cluster, and how values encode their type.

```
redis/0/NAME              the key NAME of database 0; a leading byte FF is stored as FF 00
redis/0/ FF 01 NUMBER     the position of a cursor
redis/0/ FF 02 ID         a collection that an import is writing (datatools/from_redis/target.py)
redis/0/ FF 03 ...        keyspace events and their setting (notifications/channels.py)
redis/0/ FF FF ...        the pages of large collections, and their registry (tree/layout.py)
redis/{channels}/NAME     the last message to a channel
redis/{channels}/ FF ...  shard channels, and the counts of subscribers (subscribers/stored.py);
                          events and their setting where no login is required
redis/imports/0/keys/HASH the keys that an import has written (datatools/from_redis/journal.py)
redis/scripts/SHA1        the text of a script
```

A string is stored as it is. Any other value is `MARKER`, a byte for its type, and a payload. A
string that itself begins with `MARKER` is stored in that form too.
"""

from dataclasses import dataclass
from enum import Enum
from typing import Final

from kvstore.parsing.glob import PATTERN_BYTES_MAX, KeyPattern, parse_glob

PREFIX_DEFAULT: Final = b"redis/"
DATABASES: Final = 16
MARKER: Final = b"\xffKV\x00"

_RESERVED: Final = b"\xff"
_ESCAPED: Final = b"\xff\x00"
_CURSORS: Final = b"\xff\x01"
_PRIVATE: Final = b"\xff\x03"
_CHANNELS: Final = b"{channels}/"


class ValueType(Enum):
    """The type of a value. Its name in lower case is what TYPE replies."""

    STRING = b"s"
    HASH = b"h"
    LIST = b"l"
    SET = b"e"
    ZSET = b"z"
    STREAM = b"x"


_KINDS: Final = {MARKER + kind.value: kind for kind in ValueType}
_HEADER_BYTES: Final = len(MARKER) + 1


def pack_value(kind: ValueType, payload: bytes) -> bytes:
    """Returns the bytes to store for a value of type `kind`. `payload` is a string, or the encoded
    root of a collection.
    """
    if kind is ValueType.STRING and not payload.startswith(MARKER):
        return payload
    return MARKER + kind.value + payload


def unpack_value(stored: bytes) -> tuple[ValueType, bytes]:
    """Returns the type and the payload of a stored value."""
    kind = _KINDS.get(stored[:_HEADER_BYTES])
    return (ValueType.STRING, stored) if kind is None else (kind, stored[_HEADER_BYTES:])


@dataclass(frozen=True, slots=True)
class KeyLayout:
    """Maps the names that Redis clients use to the keys of the cluster."""

    prefix: bytes = PREFIX_DEFAULT

    @property
    def databases(self) -> range:
        """The numbers of the databases. Database 10 of `shop` would be database 0 of `shop1`."""
        return range(10 if self.prefix[-1:].isalnum() else DATABASES)

    def key(self, database: int, name: bytes) -> bytes:
        """Returns the cluster key for the Redis key `name`. Both sort in the same order."""
        if name.startswith(_RESERVED):
            name = _ESCAPED + name[1:]
        return b"%b%d/%b" % (self.prefix, database, name)

    def name(self, database: int, key: bytes) -> bytes:
        """Returns the Redis key that is stored under the cluster key `key`."""
        name = key.removeprefix(self.key(database, b""))
        return _RESERVED + name[2:] if name.startswith(_ESCAPED) else name

    def stored_pattern(self, database: int, glob: bytes) -> KeyPattern | None:
        """Returns a pattern for the nodes that passes the cluster keys of all names that match
        `glob`, or None if there is none, or if the range of its literal beginning is as good."""
        # Escaping inserts a byte after the first one, which only a star can absorb.
        may_match_escaped = glob.lstrip(b"*")[:1] in b"?[\\" + _RESERVED
        if may_match_escaped or len(glob) > PATTERN_BYTES_MAX or parse_glob(glob).is_prefix:
            return None
        return KeyPattern(glob, len(self.key(database, b"")))

    def key_range(self, database: int) -> tuple[bytes, bytes]:
        """Returns the key range of the database, excluding the gateway's internal keys."""
        start = self.key(database, b"")
        return start, start + _CURSORS

    def cursor(self, database: int, number: int) -> bytes:
        """Returns the key that holds the position of a cursor."""
        return b"%b%b%d" % (self.key(database, b""), _CURSORS, number)

    def channel(self, name: bytes) -> bytes:
        """Returns the key of a channel. All channels share a partition, so messages are ordered."""
        return self.prefix + _CHANNELS + name

    def private_channel(self, database: int, name: bytes) -> bytes:
        """Returns a key in the partition of the channels that the rights to `database` cover."""
        return self.key(database, b"") + _PRIVATE + _CHANNELS + name

    def database_of(self, key: bytes) -> int:
        """Returns the number of the database whose prefix the cluster key `key` has."""
        return int(key[len(self.prefix) :].partition(b"/")[0])

    def database_prefix_of(self, key: bytes) -> bytes:
        """Returns the prefix of the database that holds the cluster key `key`."""
        return key[: key.find(b"/", len(self.prefix)) + 1]

    def script(self, sha1: bytes) -> bytes:
        """Returns the key that holds the text of a script."""
        return self.prefix + b"scripts/" + sha1
