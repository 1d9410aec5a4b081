"""The engine's key encoding. It is stored on disk, so it must never change."""

from hypothesis import given
from hypothesis import strategies as st

from kvstore.cluster.ids import GroupId
from kvstore.server.storage.engine.keys import (
    Keyspace,
    NodeRecord,
    generation_key,
    keyspace_end,
    keyspace_prefix,
    quarantine_key,
)

u32s = st.integers(0, 2**32 - 1)
places = st.tuples(st.builds(GroupId, u32s), u32s, st.sampled_from(Keyspace))


def test_the_bytes_of_keys_are_as_documented() -> None:
    assert generation_key(GroupId(258)) == bytes.fromhex("01 01 00000102")
    assert quarantine_key(GroupId(258)) == bytes.fromhex("01 02 00000102")
    assert keyspace_prefix(GroupId(258), 3, Keyspace.DATA) == bytes.fromhex(
        "02 00000102 00000003 03"
    )
    assert keyspace_end(GroupId(258), 3, Keyspace.DATA) == bytes.fromhex("02 00000102 00000003 04")


def test_the_numbers_of_node_records_and_keyspaces_never_change() -> None:
    assert {record.name: record.value for record in NodeRecord} == {
        "GENERATION": 1,
        "QUARANTINE": 2,
    }
    assert {section.name: section.value for section in Keyspace} == {
        "STATE": 1,
        "CONFIGURATION": 2,
        "DATA": 3,
        "SESSIONS": 4,
        "EXPIRY": 5,
        "EVENTS": 6,
        "FENCES": 7,
        "INTENTS": 8,
        "TXN_STATUSES": 9,
        "READ_ONLY": 10,
    }


@given(places, places, st.binary(max_size=12))
def test_a_keyspace_contains_its_own_keys_and_no_others(
    one: tuple[GroupId, int, Keyspace], other: tuple[GroupId, int, Keyspace], key: bytes
) -> None:
    inside = keyspace_prefix(*one) <= keyspace_prefix(*other) + key < keyspace_end(*one)
    assert inside == (one == other)


@given(places, places)
def test_keyspaces_are_sorted_by_group_generation_and_number(
    one: tuple[GroupId, int, Keyspace], other: tuple[GroupId, int, Keyspace]
) -> None:
    assert (keyspace_prefix(*one) < keyspace_prefix(*other)) == (one < other)


@given(st.builds(GroupId, u32s), places)
def test_node_records_sort_before_all_keyspaces(
    group: GroupId, place: tuple[GroupId, int, Keyspace]
) -> None:
    assert generation_key(group) < keyspace_prefix(*place)
