"""An increment that waits in the standby until it is whole, and is then applied.

The increment is a stream of batches, cut into *chunks* that fit into a value:

```
batch    u32 length of the rest | list of keys | list of values, none for a delete | n × u64 TTL ms
chunk    key: the state key, "/9", 12 digits                                    codec/byteslist.py
```

A key may appear in several batches, and the last one counts.
"""

from __future__ import annotations

import struct
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from itertools import islice
from operator import attrgetter
from typing import Final, NamedTuple, TypeVar

from kvstore import Delete, Put
from kvstore.codec.byteslist import (
    decode_list,
    decode_optional_list,
    encode_list,
    encode_optional_list,
)
from kvstore.errors import CorruptionError
from kvstore.mirror.sides import label_errors
from kvstore.mirror.target import MirrorTarget, Write
from kvstore.redis.tree.layout import is_sweeper_key

T = TypeVar("T")

BATCH_KEYS: Final = 2048
BATCH_BYTES: Final = 2 << 20
CHUNK_BYTES: Final = 256 << 10
_CHUNKS_AT_ONCE: Final = 16
_LENGTH: Final = struct.Struct("<I")


class Update(NamedTuple):
    """What a key has to become in the standby."""

    key: bytes
    value: bytes | None
    """None to delete the key."""
    ttl_ms: int = 0

    @property
    def size(self) -> int:
        """The bytes of the key and the value."""
        return len(self.key) + len(self.value or b"")

    def as_write(self) -> Write:
        """Returns the operation that carries out the update."""
        if self.value is None:
            return Delete(self.key)
        return Put(self.key, self.value, self.ttl_ms / 1000 or None)


class StoredIncrement:
    """Appends to the increment in a standby, applies it, and deletes it."""

    def __init__(self, target: MirrorTarget, value_bytes_max: int) -> None:
        self._target = target
        self._prefix = target.key + b"/9"
        self._chunk_bytes = min(CHUNK_BYTES, value_bytes_max)

    async def append(self, chunks: int, updates: Sequence[Update]) -> int:
        """Stores `updates` after the first `chunks` chunks, and returns their new number."""
        for batch in in_batches(updates, attrgetter("size")):
            data, size = _encode(batch), self._chunk_bytes
            pieces = [data[at : at + size] for at in range(0, len(data), size)]
            await self._target.write(
                Put(self._key(number), piece) for number, piece in enumerate(pieces, chunks)
            )
            chunks += len(pieces)
        return chunks

    async def finish(self) -> None:
        """Applies the increment if it is whole, and then deletes it. Safe to repeat.

        Raises CorruptionError, before it changes any key, if a chunk is missing.
        """
        state = self._target.state
        if state.has_whole_increment:
            await apply_updates(self._target, lambda: self._batches(state.stored_chunks))
            await self._target.save(state.changed(stored_chunks=0))
            await self._delete(map(self._key, range(state.stored_chunks)))

    async def delete_leftovers(self) -> None:
        """Deletes the chunks that the stored state does not count."""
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

    async def _batches(self, chunks: int) -> AsyncIterator[Sequence[Update]]:
        data = bytearray()
        for first in range(0, chunks, _CHUNKS_AT_ONCE):
            keys = [self._key(each) for each in range(first, min(chunks, first + _CHUNKS_AT_ONCE))]
            with label_errors("target"):
                found = await self._target.client.get_many(keys)
            for key in keys:
                if key not in found:
                    raise CorruptionError(f"target: key {key!r} of the stored increment is missing")
                data += found[key]
                if len(data) >= _LENGTH.size + _LENGTH.unpack_from(data)[0]:
                    yield _decode(bytes(data))
                    data.clear()


async def apply_updates(
    target: MirrorTarget, batches: Callable[[], AsyncIterator[Sequence[Update]]]
) -> None:
    """Applies the updates that `batches` yields at each call, batch after batch.

    The keys by which a Redis gateway finds garbage are absent meanwhile, so that a gateway of the
    standby never takes a half-written collection for garbage.
    """
    last = {e.key: e async for batch in batches() for e in batch if is_sweeper_key(e.key)}
    await _write(target, (Update(key, None) for key in last))
    async for batch in batches():
        await _write(target, (each for each in batch if each.key not in last))
    await _write(target, (each for each in last.values() if each.value is not None))


async def _write(target: MirrorTarget, updates: Iterable[Update]) -> None:
    for batch in in_batches(updates, attrgetter("size")):
        await target.write(each.as_write() for each in batch)


def in_batches(writes: Iterable[T], size_of: Callable[[T], int]) -> Iterator[list[T]]:
    """Yields `writes` in lists of at most BATCH_KEYS, and about BATCH_BYTES."""
    batch, size = [], 0
    for each in writes:
        batch.append(each)
        size += size_of(each)
        if len(batch) == BATCH_KEYS or size >= BATCH_BYTES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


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
    keys, values, ttls_ms = zip(*batch, strict=True)
    ttls = struct.pack(f"<{len(batch)}Q", *ttls_ms)
    body = encode_list(keys) + encode_optional_list(values) + ttls
    return _LENGTH.pack(len(body)) + body


def _decode(data: bytes) -> list[Update]:
    keys, position = decode_list(data, _LENGTH.size)
    values, position = decode_optional_list(data, position)
    ttls_ms = struct.unpack_from(f"<{len(keys)}Q", data, position)
    return [Update(*each) for each in zip(keys, values, ttls_ms, strict=True)]
