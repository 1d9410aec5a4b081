"""The applied position of a group, and the quarantine of its state."""

import pytest

from kvstore.cluster.ids import GroupId, Index, ReplicaId, Term
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.configuration_format import encode_configuration
from kvstore.errors import CorruptionError
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.server.storage.engine.engine import Engine
from kvstore.server.storage.engine.keys import Keyspace, generation_key, keyspace_prefix
from kvstore.server.storage.state.partition_state import PartitionState
from kvstore.server.storage.state.position import (
    AppliedPosition,
    Generation,
    check_not_quarantined,
    encode_generation,
    encode_position,
    load_position,
    quarantine,
)
from tests.storage.engine.contents import put_all

GROUP = GroupId(3)
STATE = keyspace_prefix(GROUP, 0, Keyspace.STATE)


def position(
    generation: int,
    applied: int,
    revision: int,
    term: int = 0,
    configuration: Configuration | None = None,
    clock_ms: int = 0,
    forgotten_through: int = 0,
) -> AppliedPosition:
    return AppliedPosition(
        generation,
        Index(applied),
        revision,
        Term(term),
        configuration,
        clock_ms,
        Index(forgotten_through),
    )


def test_the_bytes_of_a_position_are_as_documented() -> None:
    assert encode_position(2, 258, 3, 4, 1) == bytes.fromhex(
        "03 0200000000000000 0201000000000000 0300000000000000 0400000000000000 0100000000000000"
    )


def test_a_new_group_has_position_zero(engine: Engine) -> None:
    assert load_position(engine, GROUP) == position(0, 0, 0)


def test_a_position_is_loaded_from_its_record(engine: Engine) -> None:
    put_all(engine, {STATE: encode_position(7, 2**64 - 1, 3, 2**40, 6)})
    assert load_position(engine, GROUP) == position(0, 7, 2**64 - 1, 3, None, 2**40, 6)


@pytest.mark.parametrize(
    ("stored", "term"),
    [
        pytest.param("01 0200000000000000 0201000000000000", 0, id="format 1"),
        pytest.param("02 0200000000000000 0201000000000000 0300000000000000", 3, id="format 2"),
    ],
)
def test_a_position_of_an_older_format_has_0_for_what_it_did_not_keep(
    engine: Engine, stored: str, term: int
) -> None:
    put_all(engine, {STATE: bytes.fromhex(stored)})
    assert load_position(engine, GROUP) == position(0, 2, 258, term)


def test_the_configuration_is_loaded_with_the_position(engine: Engine) -> None:
    members = Configuration(frozenset({ReplicaId(1), ReplicaId(4)}))
    key = keyspace_prefix(GROUP, 0, Keyspace.CONFIGURATION)
    put_all(engine, {STATE: encode_position(7, 5, 3), key: encode_configuration(members)})
    assert load_position(engine, GROUP) == position(0, 7, 5, 3, members)


def test_only_the_current_generation_counts(engine: Engine) -> None:
    put_all(
        engine,
        {
            STATE: encode_position(7, 5, 1),
            keyspace_prefix(GROUP, 2, Keyspace.STATE): encode_position(9, 6, 2),
            generation_key(GROUP): encode_generation(Generation(2)),
            generation_key(GroupId(GROUP + 1)): encode_generation(Generation(3)),
        },
    )
    assert load_position(engine, GROUP) == position(2, 9, 6, 2)
    state = PartitionState(engine, GROUP)
    assert (state.generation, state.applied_index, state.revision, state.term) == (2, 9, 6, 2)


@pytest.mark.parametrize(
    ("key", "value"),
    [
        (STATE, b""),
        (STATE, encode_position(1, 1, 1)[:-1]),
        (STATE, encode_position(1, 1, 1) + b"\0"),
        (STATE, b"\4" + encode_position(1, 1, 1)[1:]),
        (STATE, b"\1" + encode_position(1, 1, 1)[1:]),
        (keyspace_prefix(GROUP, 0, Keyspace.CONFIGURATION), b"\1\0"),
        (generation_key(GROUP), b""),
        (generation_key(GROUP), bytes(5)),
    ],
)
def test_a_malformed_record_is_corruption(engine: Engine, key: bytes, value: bytes) -> None:
    put_all(engine, {key: value})
    with pytest.raises(CorruptionError, match="group 3"):
        load_position(engine, GROUP)


def test_a_quarantine_and_its_reason_survive_a_crash_and_affect_only_one_group() -> None:
    engine = MemoryEngine()
    check_not_quarantined(engine, GroupId(1))
    quarantine(engine, GroupId(1), "a reason")
    found = engine.after_crash()
    with pytest.raises(CorruptionError, match=r"^a reason$"):
        check_not_quarantined(found, GroupId(1))
    check_not_quarantined(found, GroupId(0))
    check_not_quarantined(found, GroupId(2))
