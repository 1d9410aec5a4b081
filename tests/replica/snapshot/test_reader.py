"""The snapshot reader returns all data of one replica and nothing else, as of one moment."""

import gc
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore.cluster.ids import GroupId
from kvstore.codec.peer.snapshot import decode_complete_records
from kvstore.errors import InvariantViolation
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.server.replica.snapshot.reader import SnapshotChunkReader
from kvstore.server.storage.engine.engine import Engine
from kvstore.server.storage.engine.keys import replica_end, replica_prefix
from kvstore.server.storage.engine.rocks_engine import RocksEngine
from tests.storage.engine.contents import put_all

GROUP = GroupId(7)
CHUNK_BYTES = 64 << 10
PREFIX, END = replica_prefix(GROUP, 3), replica_end(GROUP, 3)


@pytest.fixture(params=["memory", "rocks"])
def engine(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Engine]:
    engine = MemoryEngine() if request.param == "memory" else RocksEngine(str(tmp_path / "engine"))
    yield engine
    engine.close()


def a_reader(engine: Engine, end: bytes = END) -> SnapshotChunkReader:
    """Returns a reader whose receiver has answered that it has no records."""
    reader = SnapshotChunkReader(engine.view(PREFIX, end), PREFIX, CHUNK_BYTES, stream=1)
    assert reader.next() == (b"", None)
    reader.load_inventory(b"")
    return reader


def read_all(reader: SnapshotChunkReader) -> tuple[dict[bytes, bytes], list[int]]:
    buffer = bytearray()
    found: dict[bytes, bytes] = {}
    sizes: list[int] = []
    while True:
        data, state_hash = reader.next()
        buffer += data
        sizes.append(len(data))
        keys, values, end = decode_complete_records(buffer)
        found |= zip(keys, values, strict=True)
        del buffer[:end]
        if state_hash is not None:
            assert not buffer
            return found, sizes


def test_a_large_snapshot_is_read_completely_and_consistently_despite_writes(
    engine: Engine,
) -> None:
    values = {b"%05d" % number: bytes([number % 256]) * 1000 for number in range(3000)}
    values[b"large"] = bytes(3 * CHUNK_BYTES)
    put_all(engine, {PREFIX + key: value for key, value in values.items()})
    for group, generation in ((GROUP, 2), (GROUP, 4), (GroupId(6), 9), (GroupId(8), 0)):
        put_all(engine, {replica_prefix(group, generation) + b"k": b"of another"})
    reader = a_reader(engine)
    gc.collect()
    put_all(engine, {PREFIX + key: b"changed" for key in values})
    batch = engine.new_batch()
    batch.delete_range(PREFIX + b"01000", PREFIX + b"02000")
    engine.write(batch)
    engine.flush()
    found, sizes = read_all(reader)
    reader.close()
    assert found == values
    assert max(sizes) == CHUNK_BYTES, "a large value is split"
    assert len(sizes) < 1.1 * sum(sizes) / CHUNK_BYTES + 2, "the others are nearly full"


def test_an_empty_snapshot_is_one_empty_chunk(engine: Engine) -> None:
    assert read_all(a_reader(engine)) == ({}, [0])


def test_keys_of_another_replica_are_never_sent(engine: Engine) -> None:
    put_all(engine, {PREFIX + b"k": b"v", END + b"k": b"of another"})
    reader = a_reader(engine, END + b"\xff")
    with pytest.raises(InvariantViolation, match="another's"):
        reader.next()


def test_the_snapshot_hash_does_not_depend_on_how_often_the_data_was_written() -> None:
    hashes = set()
    for cut in (1, 2):
        engine = MemoryEngine()
        items = {PREFIX + b"%d" % number: bytes(number) for number in range(2000)}
        for _ in range(cut):
            put_all(engine, items)
        reader = a_reader(engine)
        while (last := reader.next()[1]) is None:
            pass
        hashes.add(last)
    assert len(hashes) == 1
