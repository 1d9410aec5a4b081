"""Writes an incoming snapshot to the engine, reusing records left by an interrupted transfer.

The leftover records are not trusted: they may come from any leader and log index, be incomplete
after a crash, or be damaged. A record is kept only if the sender has the same key and value.
codec/peer/snapshot.py describes the snapshot stream, and reader.py produces it.
"""

from typing import Final

import xxhash

from kvstore.cluster.ids import GroupId
from kvstore.codec.byteslist import CodecError
from kvstore.codec.peer.snapshot import (
    INVENTORY_KEYS_MAX,
    RANGE_END_KEY,
    decode_complete_records,
    encode_inventory,
    record_hashes,
    split_hashes,
)
from kvstore.errors import CorruptionError, ResourceExhausted
from kvstore.server.storage.engine.engine import Engine, EnginePage, WriteBatch
from kvstore.server.storage.engine.keys import replica_end, replica_prefix


class SnapshotChunkWriter:
    """Writes the chunks of one snapshot stream into a new copy (generation) of a group's state."""

    def __init__(
        self, engine: Engine, group: GroupId, generation: int, stream: int, page_bytes: int
    ) -> None:
        """`stream` is the stream's id. Each inventory (a list of hashes that tells the sender which
        records are already here) covers at most `page_bytes` of records."""
        self._engine = engine
        self.generation: Final = generation
        self._prefix = replica_prefix(group, generation)
        self._end = replica_end(group, generation)
        self._seed = stream
        self._page_bytes = page_bytes
        self._digest = xxhash.xxh3_64()
        self._listed: dict[bytes, bytes] = {}
        """The hash of each record in the current inventory that the stream has not replaced."""
        self._range_end: bytes | None = None
        """The first key after the range of the current inventory; None if there is none."""
        self.unfinished: Final = bytearray()
        """The beginning of a record whose end has not arrived."""
        self.inventory = b""
        """The inventory that responds to the last chunk; empty if there is none."""
        self.state_bytes = 0
        """The approximate size of the records that were received or listed."""

    def build_first_inventory(self) -> None:
        """Sets `inventory` to the hashes of the first records left by an interrupted transfer.

        The sender uses the hashes to skip records that are already here. Call this method for
        the first chunk of a stream. If it is not called, the copy of the state that is being
        written must start out empty.
        """
        self._build_inventory(self._read_from(self._prefix))

    def write(self, data: bytes) -> None:
        """Appends the chunk `data` to the stream, and writes every record that is now complete.

        After ResourceExhausted the call can be repeated. Raises CodecError if the stream is
        malformed, and CorruptionError if the records that are present cannot be read.
        """
        unfinished, held = self.unfinished, len(self.unfinished)
        unfinished += data
        keys, values, end = decode_complete_records(unfinished)
        try:
            following = self._write_records(keys, values)
        except ResourceExhausted:
            del unfinished[held:]
            raise
        del unfinished[:end]
        self._digest.update(data)
        self.state_bytes += len(data)
        if following is not None:
            self._build_inventory(following)
        else:
            self.inventory = b""

    def check(self, state_hash: int) -> None:
        """Raises CorruptionError unless the snapshot stream is complete and undamaged.

        `state_hash` is the sender's hash of the chunks that it sent, and of the lists of
        existing records (inventories) that it received. This side's hash must be equal.
        """
        is_complete = not self.unfinished and self._range_end is None
        if not is_complete or self._digest.intdigest() != state_hash:
            raise CorruptionError("a snapshot was corrupted in transit")

    def _write_records(self, keys: list[bytes], values: list[bytes]) -> EnginePage | None:
        """Writes the received records to the engine in one batch.

        A resumed transfer compares the existing records with the sender's, one key range at a
        time. If `keys` include the marker that ends such a range, returns the next page of
        existing records to compare. Otherwise returns None.
        """
        batch = self._engine.new_batch()
        put, prefix, listed = batch.put, self._prefix, self._listed
        following = None
        for key, value in zip(keys, values, strict=True):
            if key == RANGE_END_KEY:
                following = self._end_range(batch, set(split_hashes(value)))
                continue
            put(prefix + key, value)
            if listed:
                listed.pop(prefix + key, None)
        self._engine.write(batch)
        return following

    def _end_range(self, batch: WriteBatch, obsolete: set[bytes]) -> EnginePage:
        if self._range_end is None:
            raise CodecError("a snapshot ends a range that was not listed")
        for key, found in self._listed.items():
            if found in obsolete:
                batch.delete(key, None)
        return self._read_from(self._range_end)

    def _read_from(self, start: bytes) -> EnginePage:
        limit, bytes_max = INVENTORY_KEYS_MAX, self._page_bytes
        return self._engine.scan(start, self._end, limit=limit, bytes_max=bytes_max)

    def _build_inventory(self, page: EnginePage) -> None:
        prefix_length = len(self._prefix)
        hashes = record_hashes(prefix_length, page.keys, page.values, self._seed)
        self._listed = dict(zip(page.keys, hashes, strict=True))
        self._range_end = page.keys[-1] + b"\0" if hashes else None
        self.inventory = encode_inventory(page.keys[-1][prefix_length:], hashes) if hashes else b""
        self._digest.update(self.inventory)
        self.state_bytes += sum([len(value) for value in page.values])
