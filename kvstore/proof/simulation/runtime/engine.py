"""The engine of a simulated node, which can stall writes and be silently damaged."""

from collections.abc import Callable
from random import Random
from typing import Final

from kvstore.cluster.ids import GroupId
from kvstore.codec.record import HEADER
from kvstore.codec.watch.events import Events, decode_events, encode_events
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.server.storage.engine.engine import WriteBatch, WriteStall
from kvstore.server.storage.engine.keys import Keyspace, keyspace_end, keyspace_prefix
from kvstore.server.storage.state.position import load_generation

UNDAMAGED_PREFIXES: Final = (b"{bank}", b"mixed/data/")
"""Keys with these prefixes are never damaged.

Transactions read them, and the replica stores the results for its clients, so the damage would
persist there. The mixed workload also judges the TTLs that it reads.
"""
_EXPIRY_FIELD: Final = 4
"""The position of the expiry time in a record's header."""
_NEVER_MS: Final = 1 << 62
"""An expiry time that no clock reaches. A time in the past would hide the key from clients."""


class SimulatedEngine(MemoryEngine):
    """An in-memory engine that can also refuse writes for a while."""

    def __init__(self) -> None:
        super().__init__()
        self.stalls = 0
        """The number of active faults that make the engine refuse writes, as in a write stall."""

        self.on_caught_up: Callable[[], object] = lambda: None
        """Called on the first successful write after a stall."""
        self.refusals = 0
        """The number of refused writes."""
        self._is_behind = False

    def write(self, batch: WriteBatch) -> None:
        """Writes `batch`. Raises WriteStall during a stall."""
        if self.stalls:
            self.refusals += 1
            self._is_behind = True
            raise WriteStall("Write stall")
        super().write(batch)
        if self._is_behind:
            self._is_behind = False
            self.on_caught_up()

    def force_write(self, batch: WriteBatch) -> None:
        """Writes `batch` on behalf of the simulation, even during a stall."""
        super().write(batch)


class SilentDamage:
    """A simulated corruption of one record in one replica, which raises no error.

    The damage adds an expiry time to the record of a key that has no TTL, and changes
    nothing else. Clients therefore still read what they wrote, and any anomaly that they
    see is still a bug. The watch history may hold copies of the damaged record, as the
    previous value of a write.
    """

    __slots__ = ("_generation", "_key", "group")

    def __init__(self, group: GroupId, generation: int, key: bytes) -> None:
        self.group: Final = group
        self._generation = generation
        self._key = key

    @classmethod
    def inflict(
        cls, engine: SimulatedEngine, group: GroupId, random: Random
    ) -> SilentDamage | None:
        """Damages a record of `group`. Returns None if no record is eligible."""
        generation = load_generation(engine, group).number
        start, end = _bounds(group, generation, Keyspace.DATA)
        page = engine.scan(start, end, limit=1000, bytes_max=1 << 20)
        keys = [
            key
            for key, record in zip(page.keys, page.values, strict=True)
            if not _has_ttl(record) and not key.startswith(UNDAMAGED_PREFIXES, len(start))
        ]
        if not keys:
            return None
        damage = cls(group, generation, random.choice(keys))
        damage._set_expiry(engine, _NEVER_MS | 1 << random.randrange(64))
        return damage

    def is_in(self, engine: SimulatedEngine) -> bool:
        """Returns whether the damage remains. A write, crash or snapshot may have repaired it."""
        (record,) = engine.get_many([self._key])
        return _is_damaged(record) or bool(self._copies(engine))

    def repair(self, engine: SimulatedEngine) -> None:
        """Repairs the damage, including its copies in the change history."""
        if not self.is_in(engine):
            return
        batch = engine.new_batch()
        for key, events in self._copies(engine).items():
            events.previous = [each and _repaired(each) for each in events.previous or ()]
            batch.put(key, encode_events(events))
        (record,) = engine.get_many([self._key])
        if record is not None:
            batch.put(self._key, _repaired(record))
        engine.force_write(batch)

    def _copies(self, engine: SimulatedEngine) -> dict[bytes, Events]:
        """Returns the watch history entries that contain a copy of the damaged record.

        The result is indexed by engine key.
        """
        start, end = _bounds(self.group, self._generation, Keyspace.EVENTS)
        page = engine.scan(start + b"\0", end, limit=1 << 20, bytes_max=1 << 30)
        entries = zip(page.keys, map(decode_events, page.values), strict=True)
        return {key: events for key, events in entries if self._is_copied(events)}

    def _is_copied(self, events: Events) -> bool:
        key = self._key[len(keyspace_prefix(self.group, self._generation, Keyspace.DATA)) :]
        replaced = zip(events.keys, events.previous or (), strict=False)
        return any(each == key and _is_damaged(old) for each, old in replaced)

    def _set_expiry(self, engine: SimulatedEngine, expiry: int) -> None:
        (record,) = engine.get_many([self._key])
        if record is not None:
            batch = engine.new_batch()
            batch.put(self._key, _with_expiry(record, expiry))
            engine.force_write(batch)


def _bounds(group: GroupId, generation: int, section: Keyspace) -> tuple[bytes, bytes]:
    return keyspace_prefix(group, generation, section), keyspace_end(group, generation, section)


def _has_ttl(record: bytes) -> bool:
    """Returns whether the record has a TTL."""
    expiry_ms: int = HEADER.unpack_from(record)[_EXPIRY_FIELD]
    return expiry_ms != 0


def _is_damaged(record: bytes | None) -> bool:
    """Returns whether the record has the injected expiry time, which no real TTL reaches."""
    return record is not None and bool(HEADER.unpack_from(record)[_EXPIRY_FIELD] & _NEVER_MS)


def _repaired(record: bytes) -> bytes:
    return _with_expiry(record, 0) if _is_damaged(record) else record


def _with_expiry(record: bytes, expiry: int) -> bytes:
    header = list(HEADER.unpack_from(record))
    header[_EXPIRY_FIELD] = expiry
    return HEADER.pack(*header) + record[HEADER.size :]
