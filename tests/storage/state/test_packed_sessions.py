"""Packing the sessions of idle clients saves memory, and changes no stored result."""

import tracemalloc
from random import Random

import pytest

from kvstore.cluster.ids import GroupId, Index
from kvstore.codec.command import RequestId
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.server.storage.state.packed_sessions import PackedSessions, Session
from kvstore.server.storage.state.sessions import SESSIONS_MAX, SessionTable

GROUP = GroupId(1)


def write(engine: MemoryEngine, table: SessionTable) -> None:
    batch = engine.new_batch()
    table.write(batch)
    engine.write(batch)
    table.commit()


def test_a_full_table_takes_about_a_hundred_kibibytes_also_after_a_restart() -> None:
    engine, random = MemoryEngine(), Random(0)
    tracemalloc.start()
    try:
        tables = [SessionTable(engine, GROUP, 0, Index(0))]
        for index in range(1, SESSIONS_MAX + 100):
            tables[0].store(RequestId(random.randbytes(16), 1, 1, index), Index(index), b"")
            write(engine, tables[0])
        tables.append(SessionTable(engine, GROUP, 0, Index(0)))
        while tables:
            assert len(tables[-1]) == SESSIONS_MAX
            before, _peak = tracemalloc.get_traced_memory()
            tables.pop()
            assert 0 < before - tracemalloc.get_traced_memory()[0] < 120 << 10
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(("unpacked_max", "unpacked"), [(SESSIONS_MAX, 1500), (100, 100)])
def test_active_clients_stay_unpacked_within_a_limit_until_new_clients_replace_them(
    unpacked_max: int, unpacked: int
) -> None:
    engine, random = MemoryEngine(), Random(0)
    table = SessionTable(engine, GROUP, 0, Index(0), unpacked_max=unpacked_max)
    active = [random.randbytes(16) for _ in range(1500)]
    for index, client in enumerate(active * 2, 1):
        table.store(RequestId(client, index, index, index), Index(index), b"")
        write(engine, table)
    assert len(table) - len(table._packed) == unpacked
    for index in range(3001, 4501):
        table.store(RequestId(random.randbytes(16), 1, 1, index), Index(index), b"")
        write(engine, table)
    assert len(table) - len(table._packed) == 32


def test_bytes_that_look_like_a_client_id_are_not_taken_for_one() -> None:
    packed, lookalike = PackedSessions(), (7).to_bytes(8, "little") + (1).to_bytes(8, "little")
    packed.add(b"a" * 16, Session(1, 2, [1]))
    packed.add(b"b" * 16, Session(1, 7, [1]))
    assert packed.get(lookalike) is None
    packed.add(lookalike, Session(3, 4, [4, 3], (3,), (4, 3)))
    assert packed.pop(lookalike) == Session(3, 4, [4, 3], (3,), (4, 3))
    assert len(packed) == 2


@pytest.mark.parametrize("seed", range(10))
def test_sessions_are_evicted_in_order_despite_failed_writes_and_restarts(seed: int) -> None:
    """The model maps each client to its results, and lists the least recent writer first."""
    engine, random, limit = MemoryEngine(), Random(seed), 6
    table = SessionTable(engine, GROUP, 0, Index(0), limit)
    model: dict[bytes, dict[int, bytes]] = {}
    clients = [number.to_bytes(16, "little") for number in range(1, 11)]
    for first in range(1, 240, 4):
        staged = dict(model)
        for index in range(first, first + 4):
            client, result = random.choice(clients), b"%d" % index
            table.store(RequestId(client, index, 1, index), Index(index), result)
            staged[client] = staged.pop(client, {}) | {index: result}
            if len(staged) > limit:
                del staged[next(iter(staged))]
        if random.random() < 0.3:
            table.rollback()
        else:
            write(engine, table)
            model = staged
        if random.random() < 0.1:
            table = SessionTable(engine, GROUP, 0, table.forgotten_through, limit)
        assert len(table) == len(model)
        for client, results in model.items():
            for sequence, result in results.items():
                assert table.lookup(RequestId(client, sequence, 1, 0), Index(first)) == result
