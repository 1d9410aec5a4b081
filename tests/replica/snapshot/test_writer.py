"""Whatever a receiver starts with, a stream leaves exactly the sender's records."""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvstore.cluster.ids import GroupId
from kvstore.codec.byteslist import CodecError
from kvstore.codec.peer.snapshot import decode_inventory, encode_inventory, encode_range_end
from kvstore.errors import CorruptionError
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.server.replica.snapshot.reader import SnapshotChunkReader
from kvstore.server.replica.snapshot.writer import SnapshotChunkWriter
from kvstore.server.storage.engine.engine import Engine
from kvstore.server.storage.engine.keys import replica_end, replica_prefix
from kvstore.server.storage.engine.rocks_engine import RocksEngine
from tests.storage.engine.contents import put_all

GROUP, STREAM = GroupId(7), 99
SENT, RECEIVED = replica_prefix(GROUP, 0), replica_prefix(GROUP, 1)
RECORDS = st.dictionaries(
    st.text("ab\0", min_size=1, max_size=3).map(str.encode),
    st.sampled_from([b"", b"one", b"two", bytes(100)]),
)


def transfer(
    engine: Engine,
    state: dict[bytes, bytes],
    present: dict[bytes, bytes],
    chunk_bytes: int,
    in_transit: Callable[[bytes], bytes] = bytes,
) -> int:
    """Sends `state` to a receiver that has `present`, checks the result, and returns the bytes
    sent. Inventories pass through `in_transit`."""
    put_all(engine, {SENT + key: value for key, value in state.items()})
    put_all(engine, {RECEIVED + key: value for key, value in present.items()})
    writer = SnapshotChunkWriter(engine, GROUP, 1, STREAM, chunk_bytes)
    with closing(
        SnapshotChunkReader(engine.view(SENT, RECEIVED), SENT, chunk_bytes, STREAM)
    ) as reader:
        assert reader.next() == (b"", None)
        writer.build_first_inventory()
        sent, state_hash = 0, None
        while state_hash is None:
            if reader.needs_inventory:
                reader.load_inventory(in_transit(writer.inventory))
            data, state_hash = reader.next()
            writer.write(data)
            sent += len(data)
    writer.check(state_hash)
    page = engine.scan(RECEIVED, replica_end(GROUP, 1), limit=1 << 20, bytes_max=1 << 30)
    found = zip(page.keys, page.values, strict=True)
    assert {key[len(RECEIVED) :]: value for key, value in found} == state
    return sent


@given(RECORDS, RECORDS, st.integers(1, 300))
@settings(max_examples=80, deadline=None)
def test_the_receiver_ends_up_with_exactly_the_sender_s_records(
    state: dict[bytes, bytes], present: dict[bytes, bytes], chunk_bytes: int
) -> None:
    transfer(MemoryEngine(), state, present, chunk_bytes)


def test_only_differences_are_sent_between_real_engines(tmp_path: Path) -> None:
    present = {b"%05d" % number: bytes(100) for number in range(5000)}
    state = {key: value for key, value in present.items() if not key.endswith(b"77")}
    state |= {b"%05d" % number: b"changed" for number in range(0, 5100, 100)}
    state |= {b"02000+%04d" % number: b"" for number in range(3000)}
    with closing(RocksEngine(str(tmp_path))) as engine:
        assert transfer(engine, state, present, 64 << 10) < 3000 * 18 + 100 * 30


def test_an_inventory_that_was_damaged_in_transit_fails_the_stream() -> None:
    def drop_a_hash(inventory: bytes) -> bytes:
        if not inventory:
            return inventory
        last_key, hashes = decode_inventory(inventory)
        return encode_inventory(last_key, hashes[1:])

    with pytest.raises(CorruptionError, match="in transit"):
        transfer(MemoryEngine(), {b"b": b"2"}, {b"a": b"1", b"b": b"2"}, 100, drop_a_hash)


@pytest.mark.parametrize("inventory", [b"\1", b"\5\0\0\0key", b"\1\0\0\0k1234567"])
def test_a_malformed_inventory_is_refused(inventory: bytes) -> None:
    with pytest.raises(CodecError):
        decode_inventory(inventory)


def test_the_end_of_a_range_that_was_not_listed_is_refused() -> None:
    with pytest.raises(CodecError, match="not listed"):
        SnapshotChunkWriter(MemoryEngine(), GROUP, 1, STREAM, 100).write(encode_range_end([]))
