"""The reserved names among the channels, and the messages that carry keyspace events.

Shard channels, events and the setting lie under the prefix of the channels. So one role covers
them, and one watch delivers them in the order of their commits.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from kvstore.redis.core.layout import MARKER
from kvstore.redis.tree.node import TreeNode, decode_node

SHARD: Final = MARKER + b"shard/"
"""The start of the name under which a shard channel is stored."""
EVENTS: Final = MARKER + b"events/"
"""The start of the name of a KeyspaceEvent. The rest is random, so that writers never conflict."""
SETTING: Final = MARKER + b"notify-keyspace-events"
RESERVED: Final = (SHARD, EVENTS, SETTING)

NOTIFICATION_START: Final = b"__key"
"""How the names of the channels begin on which subscribers get notifications."""


class KeyspaceEvent(NamedTuple):
    """Something that has happened to one or more keys."""

    flags: bytes
    """The setting at the time. `K` selects the channel of each key, and `E` that of the event."""
    database: bytes
    name: bytes
    keys: Sequence[bytes]

    def encode(self) -> bytes:
        """Returns the stored form: a leaf node of the fields."""
        return TreeNode(0, [self.flags, self.database, self.name, *self.keys]).encode()

    def messages(self) -> Iterator[tuple[bytes, bytes]]:
        """Yields the channels and the messages that subscribers get."""
        for key in self.keys:
            if b"K" in self.flags:
                yield b"__keyspace@%b__:%b" % (self.database, key), self.name
            if b"E" in self.flags:
                yield b"__keyevent@%b__:%b" % (self.database, self.name), key


def decode_event(stored: bytes) -> KeyspaceEvent | None:
    """Returns the event that `stored` encodes, or None if it encodes none."""
    try:
        flags, database, name, *keys = decode_node(stored)[0].entries
    except (struct.error, ValueError):
        return None
    return KeyspaceEvent(flags, database, name, keys)
