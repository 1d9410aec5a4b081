"""The metadata of a group's state: its applied position, its current copy, and any quarantine.

```
position       u8 format = 3 | u64 applied index | u64 revision | u64 term
               | u64 clock ms | u64 forgotten through                           little-endian
               u8 format = 2 | u64 applied index | u64 revision | u64 term      read, not written
               u8 format = 1 | u64 applied index | u64 revision                 read, not written
configuration  cluster/raft/configuration_format.py
generation     u32 generation | u64 index | u64 term                            little-endian
quarantine     why the state must not be used any more, as text in UTF-8
```

A *generation* is one copy of the state in the engine. A quarantined state may still be readable,
but a scrub has found that it is damaged.
"""

from dataclasses import dataclass
from struct import Struct, error
from typing import Final

from kvstore.cluster.ids import GroupId, Index, Term
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.configuration_format import decode_configuration
from kvstore.errors import CorruptionError, Quarantined
from kvstore.server.storage.engine.engine import Engine
from kvstore.server.storage.engine.keys import (
    Keyspace,
    generation_key,
    keyspace_prefix,
    quarantine_key,
)

_POSITION_FORMAT: Final = 3
_POSITION: Final = Struct("<BQQQQQ")
_OLDER_POSITIONS: Final = {1: Struct("<BQQ"), 2: Struct("<BQQQ")}
_GENERATION: Final = Struct("<IQQ")


@dataclass(frozen=True, slots=True)
class AppliedPosition:
    """How far a group's state is applied. All fields are 0 before the first entry."""

    generation: int
    applied_index: Index
    revision: int
    term: Term
    """The term of the entry at the applied index; 0 if an older release wrote the state."""
    configuration: Configuration | None
    """The members as of the applied index; None if never changed, or from an older release."""
    clock_ms: int = 0
    """The partition clock: the latest time in an applied entry (expiry.py)."""
    forgotten_through: Index = Index(0)
    """The last index at which any evicted session has written (sessions.py)."""


def encode_position(
    applied_index: int, revision: int, term: int, clock_ms: int = 0, forgotten_through: int = 0
) -> bytes:
    """Encodes how far a group has applied its log, as the value of its STATE record."""
    return _POSITION.pack(
        _POSITION_FORMAT, applied_index, revision, term, clock_ms, forgotten_through
    )


@dataclass(frozen=True, slots=True)
class Generation:
    """Identifies the current copy of a group's state. Each installed snapshot starts a new one."""

    number: int = 0
    index: Index = Index(0)
    """The last index that this generation's snapshot covered; 0 if the generation was built from
    the log alone."""
    term: Term = Term(0)


def encode_generation(generation: Generation) -> bytes:
    """Encodes the record that names the current copy (generation) of a group's state."""
    return _GENERATION.pack(generation.number, generation.index, generation.term)


def load_generation(engine: Engine, group: GroupId) -> Generation:
    """Reads which copy (generation) of the state of `group` is current.

    Raises CorruptionError if the record is invalid.
    """
    (stored,) = engine.get_many([generation_key(group)])
    if stored is None:
        return Generation()
    if len(stored) != _GENERATION.size:
        raise CorruptionError(f"the generation of group {group} is unreadable")
    number, index, term = _GENERATION.unpack(stored)
    return Generation(number, Index(index), Term(term))


def load_position(engine: Engine, group: GroupId) -> AppliedPosition:
    """Reads how far `group` has applied its log; raises CorruptionError if that is unreadable."""
    return load_position_of(engine, group, load_generation(engine, group).number)


def load_position_of(engine: Engine, group: GroupId, generation: int) -> AppliedPosition:
    """Reads the applied position of one copy (`generation`) of a group's state, current or not."""
    try:
        state, configuration = engine.get_many(
            [
                keyspace_prefix(group, generation, Keyspace.STATE),
                keyspace_prefix(group, generation, Keyspace.CONFIGURATION),
            ]
        )
        numbers = (0,) * 5 if state is None else _decode(state)
        applied_index, revision, term, clock_ms, forgotten_through = numbers
        return AppliedPosition(
            generation,
            Index(applied_index),
            revision,
            Term(term),
            None if configuration is None else decode_configuration(configuration),
            clock_ms,
            Index(forgotten_through),
        )
    except (error, ValueError) as problem:
        raise CorruptionError(f"the position of group {group} is unreadable: {problem}") from None


def _decode(stored: bytes) -> tuple[int, ...]:
    """Decodes the five numbers of a position; raises struct.error or ValueError."""
    older = _OLDER_POSITIONS.get(stored[0]) if stored else None
    if older is not None:
        known = older.unpack(stored)[1:]
        return known + (0,) * (5 - len(known))
    numbers = _POSITION.unpack(stored)
    if numbers[0] != _POSITION_FORMAT:
        raise ValueError(f"it has format {numbers[0]}")
    return numbers[1:]


def quarantine(engine: Engine, group: GroupId, reason: str) -> None:
    """Durably marks the state of `group` as unusable."""
    batch = engine.new_batch()
    batch.put(quarantine_key(group), reason.encode())
    engine.write(batch)
    engine.flush()


def check_not_quarantined(engine: Engine, group: GroupId) -> None:
    """Raises Quarantined, with the reason, when the state of `group` must not be used."""
    (reason,) = engine.get_many([quarantine_key(group)])
    if reason is not None:
        raise Quarantined(reason.decode(errors="replace"), group)
