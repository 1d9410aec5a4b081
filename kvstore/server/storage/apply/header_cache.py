"""A bounded cache of record headers, so that many writes need not read the old record.

A `PackedHeader` is one integer that holds what a write must know about the record that it
replaces: the version, the create revision, the expiry time and the approximate size. Headers are
packed because the cache holds hundreds of thousands of them. An integer takes a third of the memory
of a tuple, and the garbage collector need not trace it.
"""

from collections.abc import Iterable
from typing import Final, NewType

from kvstore.codec.limits import KEYS_PER_READ_MAX
from kvstore.codec.record import HEADER, HEADER_BYTES, RECORD_FORMAT
from kvstore.errors import CorruptionError
from kvstore.server.storage.engine.engine import Engine

PackedHeader = NewType("PackedHeader", int)
ABSENT: Final = PackedHeader(0)
"""The header of a missing key. No record has version 0."""

HEADER_CACHE_BYTES_DEFAULT: Final = 64 << 20
RECORDS_PER_READ: Final = 256
"""Records per engine read. The read also returns their values, which may be large."""
_ENTRY_BYTES: Final = 144
"""The approximate overhead per entry, besides the key: objects and their share of the dict."""

# Most records: create revision | 19 bits of version | 5 bits of size | 0, usually one machine word.
# Others: expiry ms | 64 bits of create revision | 64 bits of version | 5 bits of size | 1.
# The size is stored as its bit length.
_SHORT_VERSION_MAX: Final = (1 << 19) - 1
_U64_MAX: Final = (1 << 64) - 1
SIZE_MASK: Final = 62
SIZES: Final = [3 << (bits >> 1) >> 2 for bits in range(SIZE_MASK + 1)]
"""The approximate size of a record, by `header & SIZE_MASK`."""


def rounded_size(size: int) -> int:
    """Returns the size that the packed header of a record of `size` bytes would give."""
    return SIZES[size.bit_length() << 1]


def pack_header(version: int, create_revision: int, expiry_ms: int, size: int) -> PackedHeader:
    """Packs a record's header and size into one integer. `expiry_ms` is 0 without a TTL."""
    low = version << 6 | size.bit_length() << 1
    if not expiry_ms and version <= _SHORT_VERSION_MAX:
        return PackedHeader(create_revision << 25 | low)
    return PackedHeader((expiry_ms << 64 | create_revision) << 70 | low | 1)


def unpack_header(header: PackedHeader) -> tuple[int, int, int, int]:
    """Unpacks a header into version, create revision, expiry ms and size; all 0 for ABSENT.

    The size is between 0.75 and 1.5 times the record's.
    """
    size = SIZES[header & SIZE_MASK]
    if not header & 1:
        return header >> 6 & _SHORT_VERSION_MAX, header >> 25, 0, size
    return header >> 6 & _U64_MAX, header >> 70 & _U64_MAX, header >> 134, size


def header_after_put(
    header: PackedHeader, revision: int, size: int
) -> tuple[int, int, int, PackedHeader]:
    """Computes the effect of a put of `size` bytes at `revision` on the record with `header`.

    Returns the new version, the create revision, the old expiry time (0 if none) and the new
    header.
    """
    if not header:
        return 1, revision, 0, PackedHeader(revision << 25 | 64 | size.bit_length() << 1)
    version = (header >> 6 & _SHORT_VERSION_MAX) + 1
    if not header & 1 and version <= _SHORT_VERSION_MAX:  # common case
        return version, header >> 25, 0, PackedHeader((header | 63) + 1 + 2 * size.bit_length())
    version, created, expiry_ms, _ = unpack_header(header)
    return version + 1, created, expiry_ms, pack_header(version + 1, created, 0, size)


class HeaderCache:
    """Caches the record headers of recently written keys, indexed by full engine key.

    The cache stays correct because only the code that applies log entries writes data. That
    code updates the headers together with the records, and clears the cache if applying a
    batch fails. A new copy (generation) of a partition has different engine keys, so it
    never finds the old copy's headers.

    The cache is split into a young and an old half, which is cheaper than exact LRU order.
    When the young half is full, the old half is dropped and the young half becomes the old
    one. Writing a key in the old half moves it back to the young half.
    """

    def __init__(self, bytes_max: int = HEADER_CACHE_BYTES_DEFAULT) -> None:
        self._half_bytes_max = bytes_max // 2
        self.young: dict[bytes, PackedHeader] = {}
        """The newer half of the cache. A batch uses it directly, between `load` and `trim`."""
        self._young_bytes = 0
        self._keys_per_read = RECORDS_PER_READ
        self._old: dict[bytes, PackedHeader] = {}

    def __len__(self) -> int:
        return len(self.young.keys() | self._old.keys())

    def limit_reads(self, keys_per_read: int) -> None:
        """Reads only `keys_per_read` records at once, if the limit on values has been raised."""
        is_raised = keys_per_read < KEYS_PER_READ_MAX
        self._keys_per_read = keys_per_read if is_raised else RECORDS_PER_READ

    def missing(self, keys: list[bytes]) -> list[bytes]:
        """Returns those of `keys` whose headers are not cached."""
        young, old = self.young, self._old
        return [key for key in keys if key not in young and key not in old]

    def load(self, keys: list[bytes]) -> list[bytes]:
        """Moves the cached headers of `keys` into `young`, and returns the uncached keys.

        `young` is the newer of the cache's two generations. Each uncached key is entered there
        as ABSENT, so the caller must pass it to `read` or to `forget`.

        Absent keys are cached so that a later write to them needs no engine read. Such a read
        is costly because it releases the GIL, and must then wait to reacquire it.
        """
        young, old = self.young, self._old
        unknown: list[bytes] = []
        for key in keys:
            if key in young:
                continue
            self._young_bytes += _ENTRY_BYTES + len(key)
            header = old.get(key)
            if header is None:
                unknown.append(key)
                header = ABSENT
            young[key] = header
        return unknown

    def read(self, engine: Engine, keys: list[bytes]) -> None:
        """Reads the headers of `keys`, which `load` has returned, from `engine`."""
        try:
            for start in range(0, len(keys), self._keys_per_read):
                chunk = keys[start : start + self._keys_per_read]
                for key, record in zip(chunk, engine.get_many(chunk), strict=True):
                    if record is None:
                        continue
                    if len(record) < HEADER_BYTES or record[0] != RECORD_FORMAT:
                        raise CorruptionError(f"the record under engine key {key!r} is unreadable")
                    _, version, create_revision, _, expiry_ms = HEADER.unpack_from(record)
                    self.young[key] = pack_header(version, create_revision, expiry_ms, len(record))
        except BaseException:
            self.forget(keys)
            raise

    def expiries_of(
        self, engine: Engine, prefix: bytes, keys: list[bytes]
    ) -> list[tuple[bytes, int]]:
        """Returns those of `keys` that have a TTL, with their expiry times, and caches all their
        headers. `prefix` turns a key into an engine key. Call this only between batches."""
        full = [prefix + key for key in keys]
        self.read(engine, self.load(full))
        young = self.young
        found = [(keys[at], ms) for at, key in enumerate(full) if (ms := young[key] >> 134)]
        self.trim()
        return found

    def trim(self) -> None:
        """Evicts the older of the cache's two generations if the newer one is full.

        The newer generation then becomes the older one. Call this after each applied batch.
        """
        if self._young_bytes > self._half_bytes_max:
            self._old, self.young, self._young_bytes = self.young, {}, 0

    def forget(self, keys: Iterable[bytes]) -> None:
        """Evicts `keys` from the cache, because their records have changed.

        This is needed after writes on the general apply path, which bypasses the cache.
        """
        for key in keys:
            if self.young.pop(key, None) is not None:
                self._young_bytes -= _ENTRY_BYTES + len(key)
            self._old.pop(key, None)

    def clear(self) -> None:
        """Empties the cache."""
        self.young, self._old, self._young_bytes = {}, {}, 0
