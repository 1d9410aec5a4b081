"""Repairing injected damage restores a replica's bytes, and changes no others."""

from random import Random

from kvstore.cluster.ids import GroupId
from kvstore.codec.command import OperationKind
from kvstore.codec.record import HEADER, RECORD_FORMAT
from kvstore.codec.watch.events import Events, encode_events
from kvstore.proof.simulation.runtime.engine import SilentDamage, SimulatedEngine
from kvstore.server.storage.engine.keys import Keyspace, keyspace_prefix

GROUP = GroupId(1)
KEY = keyspace_prefix(GROUP, 0, Keyspace.DATA) + b"key"
EVENTS = keyspace_prefix(GROUP, 0, Keyspace.EVENTS) + bytes(16)
WITHOUT_TTL, WITH_TTL = (HEADER.pack(RECORD_FORMAT, 1, 1, 1, expiry_ms) for expiry_ms in (0, 4000))


def store(engine, key, value):
    batch = engine.new_batch()
    batch.put(key, value)
    engine.write(batch)


def puts_replacing(*records):
    count = len(records)
    kinds = bytes([OperationKind.PUT]) * count
    return encode_events(
        Events(range(1, count + 1), kinds, [b"key"] * count, [b""] * count, list(records))
    )


def test_a_repair_keeps_the_real_ttls_of_the_damaged_key():
    engine = SimulatedEngine()
    store(engine, KEY, WITHOUT_TTL)
    damage = SilentDamage.inflict(engine, GROUP, Random(1))
    (damaged,) = engine.get_many([KEY])
    store(engine, EVENTS, puts_replacing(WITH_TTL, damaged))
    store(engine, KEY, WITH_TTL)
    assert damage.is_in(engine)
    damage.repair(engine)
    assert not damage.is_in(engine)
    assert engine.get_many([KEY, EVENTS]) == [WITH_TTL, puts_replacing(WITH_TTL, WITHOUT_TTL)]
