"""Reads a Raft snapshot from the engine, and leaves out the records that the receiver has.

codec/peer/snapshot.py describes the stream, and writer.py is its other end.
"""

from typing import Final

import xxhash

from kvstore.codec.peer.snapshot import (
    INVENTORY_KEYS_MAX,
    decode_inventory,
    encode_range_end,
    encode_records,
    record_hashes,
)
from kvstore.server.storage.engine.engine import EnginePage, EngineView, ViewPages

_PAGE_KEYS_MAX: Final = 512
"""Keys per chunk. Each key takes time on both nodes, during which their event loops are blocked."""


class SnapshotChunkReader:
    """Reads a Raft snapshot for sending, in chunks: whole records, or pieces of a large record."""

    def __init__(self, view: EngineView, prefix: bytes, chunk_bytes: int, stream: int) -> None:
        """Creates a reader for the keys with `prefix` in `view`.

        The receiver lists the records that it already has, and the reader skips them. These
        lists are called *inventories*. `stream` is the id of the snapshot stream.
        """
        self._pages = ViewPages(view, prefix, _PAGE_KEYS_MAX)
        self._chunk_bytes = chunk_bytes
        self._seed = stream
        self._page = b""
        self._page_offset = 0
        """The bytes of the current page that were already returned."""
        self._digest = xxhash.xxh3_64()
        self._range_end = b""
        """The first key after the range of the current inventory."""
        self._unmatched: dict[bytes, None] = {}
        """The hashes in the current inventory that no record has matched yet, as an ordered set."""
        self._expects_inventory = True
        """Whether the receiver responds to the end of the current page with an inventory."""
        self.needs_inventory = False
        """Whether `load_inventory` must be called before the next chunk is read."""
        self.is_comparing = True
        """Whether the receiver may still have some of the remaining records."""
        self.read_bytes = 0
        """The size of the records read so far, whether or not they were sent."""
        self.reused_bytes = 0
        """The size of the records that were left out."""

    def next(self) -> tuple[bytes, int | None]:
        """Returns the next chunk, and with the last chunk the hash of the whole stream."""
        if self._page_offset == len(self._page) and not self._expects_inventory:
            self._page = self._read_differences() if self.is_comparing else self._read_all()
            self._page_offset = 0
        data = self._page[self._page_offset : self._page_offset + self._chunk_bytes]
        self._page_offset += len(data)
        self._digest.update(data)
        is_page_sent = self._page_offset == len(self._page)
        self.needs_inventory = self._expects_inventory and is_page_sent
        return data, self._digest.intdigest() if self._pages.is_exhausted and is_page_sent else None

    def load_inventory(self, encoded: bytes) -> None:
        """Loads the receiver's next inventory, which lists records that need not be resent.

        An inventory holds the hashes of records that the receiver already has. `encoded` is
        empty if the receiver has no further records. Raises CodecError if it is malformed.
        """
        self._digest.update(encoded)
        self._expects_inventory = self.needs_inventory = False
        self.is_comparing = bool(encoded)
        if encoded:
            last_key, hashes = decode_inventory(encoded)
            self._range_end = self._pages.prefix + last_key + b"\0"
            self._unmatched = dict.fromkeys(hashes)

    def close(self) -> None:
        """Closes the engine snapshot that is being read."""
        self._pages.close()

    def _read_all(self) -> bytes:
        page = self._pages.next(self._chunk_bytes)
        data = encode_records(len(self._pages.prefix), page.keys, page.values)
        self.read_bytes += len(data)
        return data

    def _read_differences(self) -> bytes:
        """Reads the next page of records, and encodes those that the receiver lacks.

        The page comes from the key range of the receiver's latest inventory, which lists the
        records that the receiver already has. The page may be twice as large as an inventory,
        so that one page usually covers the whole range.
        """
        page = self._pages.next_before(
            self._range_end, 2 * INVENTORY_KEYS_MAX, 2 * self._chunk_bytes
        )
        data = self._encode_unmatched(page)
        if page.more:
            return data
        self._expects_inventory = True
        return data + encode_range_end(list(self._unmatched))

    def _encode_unmatched(self, page: EnginePage) -> bytes:
        prefix_length, unmatched = len(self._pages.prefix), self._unmatched
        keys: list[bytes] = []
        values: list[bytes] = []
        reused_bytes = 0
        for position, found in enumerate(
            record_hashes(prefix_length, page.keys, page.values, self._seed)
        ):
            key, value = page.keys[position], page.values[position]
            if found in unmatched:
                del unmatched[found]
                reused_bytes += len(key) - prefix_length + len(value)
            else:
                keys.append(key)
                values.append(value)
        data = encode_records(prefix_length, keys, values)
        self.reused_bytes += reused_bytes
        self.read_bytes += reused_bytes + len(data)
        return data
