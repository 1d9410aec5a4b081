"""An increment that waits in the standby until it is whole, and is then applied.

The increment is a stream of batches, cut into *chunks* that fit into a value:

```
batch    u32 length of the rest | list of keys | list of values, none for a delete | n × u64 TTL ms
chunk    key: the state key, "/9", 12 digits                                    codec/byteslist.py
```

A key may appear in several batches, and the last one counts.
"""

import struct
from collections.abc import AsyncIterator, Awaitable, Callable, Container, Iterator, Sequence
from itertools import islice
from typing import Final

from kvstore import Delete, Put
from kvstore.codec.byteslist import (
    decode_list,
    decode_optional_list,
    encode_list,
    encode_optional_list,
)
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX, Row, Update
from kvstore.datatools.bulk.ttls import BackupAge
from kvstore.datatools.bulk.writer import BATCH_KEYS, in_batches
from kvstore.datatools.mirror.sides import add_label, label_errors
from kvstore.datatools.mirror.state import MirrorState
from kvstore.datatools.mirror.target import MirrorTarget
from kvstore.errors import CorruptionError

CHUNK_BYTES: Final = 256 << 10
CHUNK_KEY_BYTES: Final = len(STATE_KEY_SUFFIX) + 14
"""The length of a chunk's key after the prefix. No name that a mirror needs is longer."""
_CHUNKS_AT_ONCE: Final = 16
_KEPT_CHUNKS_MAX: Final = 256
_LENGTH: Final = struct.Struct("<I")


class StoredIncrement:
    """Appends to the increment in a standby, applies it, and deletes it."""

    def __init__(self, target: MirrorTarget, age: BackupAge | None = None) -> None:
        """If a restore has brought the increment, the backup's `age` counts against its TTLs."""
        self._target = target
        self._age = age
        self._prefix = target.key + b"/9"
        self._chunk_bytes = 0
        self._kept: dict[bytes, bytes] = {}
        """The first chunks that this claim has stored, so that they need not be read back."""

    async def append(self, chunks: int, updates: Sequence[Update]) -> int:
        """Stores `updates` after the first `chunks` chunks, and returns their new number."""
        if not self._chunk_bytes:
            with label_errors("target"):
                settings = (await self._target.client.cluster_map()).settings
            self._chunk_bytes = min(CHUNK_BYTES, settings.value_bytes_max)
        for batch in in_batches(updates):
            data, size = _encode(batch), self._chunk_bytes
            pieces = [data[at : at + size] for at in range(0, len(data), size)]
            puts = {self._key(number): piece for number, piece in enumerate(pieces, chunks)}
            await self._target.write(Put(*each) for each in puts.items())
            self._kept.update(islice(puts.items(), max(0, _KEPT_CHUNKS_MAX - chunks)))
            chunks += len(pieces)
        return chunks

    async def finish(
        self, next_state: Callable[[], Awaitable[MirrorState]], spared: Container[bytes] = ()
    ) -> None:
        """Applies the increment if it is whole, and then deletes it. Safe to repeat.

        Leaves the `spared` keys as they are. Calls `next_state` in between, and saves the result.
        Raises CorruptionError, before it changes any key, if a chunk is missing both from the
        target and from memory.
        """

        async def wanted() -> AsyncIterator[Sequence[Update]]:
            async for batch in self.batches():
                updates = batch if self._age is None else map(self._age.aged, batch)
                yield [each for each in updates if each.key not in spared]

        if self._target.state.has_whole_increment:
            await self._target.apply(wanted)
            state = await next_state()
            self._kept.clear()
            await self._target.save(state.changed(stored_chunks=0))
            await self._delete(map(self._key, range(state.stored_chunks)))

    async def delete_leftovers(self) -> None:
        """Deletes the chunks that the stored state does not count."""
        self._kept.clear()  # the target may have changed since the last claim
        start = self._key(self._target.state.stored_chunks)
        with label_errors("target"):
            found = self._target.client.scan_keys(start=start, end=self._prefix + b":")
            keys = [key async for key in found if len(key) == len(start)]
        await self._delete(iter(keys))

    def _key(self, number: int) -> bytes:
        return b"%b%012d" % (self._prefix, number)

    async def _delete(self, keys: Iterator[bytes]) -> None:
        while some := list(islice(keys, BATCH_KEYS)):
            await self._target.write(map(Delete, some))

    async def batches(self) -> AsyncIterator[Sequence[Update]]:
        """Yields the stored batches. Raises CorruptionError if a chunk is missing."""
        data, chunks = bytearray(), self._target.state.stored_chunks
        for first in range(0, chunks, _CHUNKS_AT_ONCE):
            keys = [self._key(each) for each in range(first, min(chunks, first + _CHUNKS_AT_ONCE))]
            with label_errors("target"):
                found = {key: self._kept[key] for key in keys if key in self._kept}
                found.update(await self._target.client.get_many(k for k in keys if k not in found))
            for key in keys:
                if key not in found:
                    missing = CorruptionError(f"key {key!r} of the stored increment is missing")
                    raise add_label("target", missing)
                data += found[key]
                if len(data) >= _LENGTH.size + _LENGTH.unpack_from(data)[0]:
                    yield _decode(bytes(data))
                    data.clear()


def stored_batches(
    state_key: bytes, chunks: int, read: Callable[[bytes], bytes]
) -> Iterator[list[Update]]:
    """Yields the batches of an increment in a copy of the standby, whose values `read` returns."""
    data = bytearray()
    for number in range(chunks):
        data += read(b"%b/9%012d" % (state_key, number))
        if len(data) >= _LENGTH.size + _LENGTH.unpack_from(data)[0]:
            yield _decode(bytes(data))
            data.clear()


def _encode(batch: Sequence[Update]) -> bytes:
    keys, values, ttls_ms, _lines = zip(*batch, strict=True)
    ttls = struct.pack(f"<{len(batch)}Q", *ttls_ms)
    body = encode_list(keys) + encode_optional_list(values) + ttls
    return _LENGTH.pack(len(body)) + body


def _decode(data: bytes) -> list[Update]:
    keys, position = decode_list(data, _LENGTH.size)
    values, position = decode_optional_list(data, position)
    ttls_ms = struct.unpack_from(f"<{len(keys)}Q", data, position)
    return [Row(*each) for each in zip(keys, values, ttls_ms, strict=True)]
