"""The in-memory engine beyond the shared suite: a crash loses unflushed data, as on a disk."""

from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from tests.storage.engine.contents import everything, put_all


def test_a_crash_keeps_only_flushed_data() -> None:
    engine = MemoryEngine()
    put_all(engine, {b"a": b"1", b"b": b"1"})
    engine.flush()
    put_all(engine, {b"a": b"2", b"c": b"2"})
    found = engine.after_crash()
    assert everything(found) == {b"a": b"1", b"b": b"1"}
    assert everything(engine) == {b"a": b"2", b"b": b"1", b"c": b"2"}


def test_recovered_data_survives_another_crash() -> None:
    engine = MemoryEngine()
    put_all(engine, {b"a": b"1"})
    engine.flush()
    found = engine.after_crash()
    put_all(found, {b"b": b"2"})
    assert everything(found.after_crash()) == {b"a": b"1"}
    assert everything(MemoryEngine().after_crash()) == {}
