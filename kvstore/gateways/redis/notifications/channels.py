"""The reserved names among the channels, and the messages that carry keyspace events.

Events name keys, so they and their setting are stored inside their database, where the nodes
check the same rights as for the keys (`KeyLayout.private_channel`). A cluster that requires no
login stores both among the shared channels, under the same names.
"""

import re
import struct
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from kvstore.gateways.redis.core.layout import DATABASES, MARKER
from kvstore.gateways.redis.tree.node import TreeNode, decode_node

SHARD: Final = MARKER + b"shard/"
"""The start of the name under which a shard channel is stored."""
EVENTS: Final = MARKER + b"events/"
"""The start of the name of a KeyspaceEvent. The rest is random, so that writers never conflict."""
SETTING: Final = MARKER + b"notify-keyspace-events"
GATEWAY_STATE: Final = SETTING + b"/"
"""The start of the names under which gateways coordinate, as to count their subscribers. It extends
SETTING, because no release delivers or accepts a message under such a name."""
RESERVED: Final = (SHARD, EVENTS, SETTING)

NOTIFICATION_START: Final = b"__key"
"""How the names of the channels begin on which subscribers get notifications."""
_NUMBERS: Final = {b"%d" % each: each for each in range(DATABASES)}
_NOTIFICATION: Final = re.compile(rb"__key(space|event)@(%b)__:(.*)" % b"|".join(_NUMBERS), re.S)


class KeyspaceEvent(NamedTuple):
    """Something that has happened to one or more keys."""

    flags: bytes
    """The setting at the time. `K` selects the channel of each key, and `E` that of the event."""
    database: int
    name: bytes
    keys: Sequence[bytes]

    def encode(self) -> bytes:
        """Returns the stored form: a leaf node of the fields."""
        return TreeNode(0, [self.flags, b"%d" % self.database, self.name, *self.keys]).encode()

    def messages(self) -> Iterator[tuple[bytes, bytes]]:
        """Yields the channels and the messages that subscribers get."""
        for key in self.keys:
            if b"K" in self.flags:
                yield b"__keyspace@%d__:%b" % (self.database, key), self.name
            if b"E" in self.flags:
                yield b"__keyevent@%d__:%b" % (self.database, self.name), key


def decode_event(stored: bytes) -> KeyspaceEvent | None:
    """Returns the event that `stored` encodes, or None if it encodes none."""
    try:
        flags, database, name, *keys = decode_node(stored)[0].entries
    except struct.error, ValueError:
        return None
    return KeyspaceEvent(flags, _NUMBERS[database], name, keys) if database in _NUMBERS else None


def names_no_database(channel: bytes) -> bool:
    """Returns whether `channel` looks like one of notifications, but belongs to no database.

    No right guards such a channel, yet patterns such as `__keyevent@*__:*` match it.
    """
    return channel.startswith((b"__keyspace@", b"__keyevent@")) and not _NOTIFICATION.match(channel)


def event_of_message(channel: bytes, message: bytes) -> KeyspaceEvent | None:
    """Returns the event that subscribers get as `message`, if `channel` is one of notifications."""
    if (match := _NOTIFICATION.match(channel)) is None:
        return None
    if match[1] == b"space":
        return KeyspaceEvent(b"K", int(match[2]), message, [match[3]])
    return KeyspaceEvent(b"E", int(match[2]), match[3], [message])
