"""The layout of all engine keys (docs/internals/format-engine.md).

```
node       u8 1 | u8 kind | …                                        records of the node itself
partition  u8 2 | u32 group | u32 generation | u8 keyspace | …       big-endian: sorted by number
```

All keys of one replica start with the same nine bytes, so a snapshot reads one range and dropping a
replica deletes one range. A *generation* is one copy of a group's state: a new one, with a higher
number, can be written alongside the current one. The numbers are stored on disk: never renumber
them.
"""

from enum import IntEnum, unique
from struct import Struct
from typing import Final

from kvstore.cluster.ids import GroupId

_NODE: Final = 1
_PARTITION: Final = 2
_NODE_KEY: Final = Struct(">BBI")
_PARTITION_KEY: Final = Struct(">BIIB")


@unique
class NodeRecord(IntEnum):
    """The kinds of node-level records."""

    GENERATION = 1
    """The current generation of a group; 0 if the record is absent."""
    QUARANTINE = 2
    """The reason, as text, why a group's state must not be used; absent for a healthy state."""


@unique
class Keyspace(IntEnum):
    """The parts of one copy (generation) of a group's state, each under its own prefix."""

    STATE = 1
    """One record: applied index, its term, and revision."""
    CONFIGURATION = 2
    """One record: the group's members as of the applied index."""
    DATA = 3
    """One record per user key. In the meta group: the cluster map and the users."""
    SESSIONS = 4
    """One record per command whose result its client may still need for a retry."""
    EXPIRY = 5
    """One record per key with a TTL, in order of expiry."""
    EVENTS = 6
    """The history of changes for watches, in order of revision."""
    FENCES = 7
    """One record per lock that fenced a write: the highest token seen."""
    INTENTS = 8
    """One record per multi-partition transaction that holds keys in this partition."""
    TXN_STATUSES = 9
    """One record per multi-partition transaction that this partition has decided."""
    READ_ONLY = 10
    """At most one record: the read-only prefixes."""


def generation_key(group: GroupId) -> bytes:
    """Returns the key of the record that names the current copy (generation) of `group`'s state."""
    return _NODE_KEY.pack(_NODE, NodeRecord.GENERATION, group)


def quarantine_key(group: GroupId) -> bytes:
    """Returns the key of the record that says why the state of `group` must not be used."""
    return _NODE_KEY.pack(_NODE, NodeRecord.QUARANTINE, group)


def keyspace_prefix(group: GroupId, generation: int, keyspace: Keyspace) -> bytes:
    """Returns the engine key prefix of one kind of a group's records (`keyspace`).

    For a kind that has a single record, the prefix is the whole key.
    """
    return _PARTITION_KEY.pack(_PARTITION, group, generation, keyspace)


def keyspace_end(group: GroupId, generation: int, keyspace: Keyspace) -> bytes:
    """Returns the first engine key after one kind of a group's records (`keyspace`)."""
    return _PARTITION_KEY.pack(_PARTITION, group, generation, keyspace + 1)


def keyspace_prefix_of(key: bytes) -> bytes:
    """Returns the prefix of an engine `key` that names its group, copy and kind of record."""
    return key[: _PARTITION_KEY.size]


def is_data_key(key: bytes) -> bool:
    """Whether `key` is the engine key of a user's record."""
    size = _PARTITION_KEY.size
    return len(key) >= size and key[0] == _PARTITION and key[size - 1] == Keyspace.DATA


def replica_prefix(group: GroupId, generation: int) -> bytes:
    """Returns the prefix of all engine keys of one copy (generation) of `group`'s state."""
    return _PARTITION_KEY.pack(_PARTITION, group, generation, 0)[:-1]


def replica_end(group: GroupId, generation: int) -> bytes:
    """Returns the first engine key after one copy (generation) of `group`'s state."""
    return replica_prefix(group, generation + 1)
