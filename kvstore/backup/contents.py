"""An order-independent checksum for comparing two sets of keys and values."""

from struct import Struct
from typing import Final

import xxhash

_KEY_LENGTH: Final = Struct("<I")
_MODULUS: Final = 1 << 64


class ContentsChecksum:
    """An order-independent checksum of key-value pairs: their count and the sum of their hashes.

    The hash of a pair is the 64-bit XXH3 of `u32 key length | key | value`, little-endian. The hash
    of all pairs is their sum modulo 2^64. Versions and revisions are excluded, because a restore
    does not preserve them. The hash detects accidents, not deliberate tampering.
    """

    __slots__ = ("_without_ttl", "hash", "records")

    def __init__(self) -> None:
        self.records = 0
        self.hash = 0
        """The hash of all pairs so far."""
        self._without_ttl = (0, 0)
        """The count and hash of the pairs that have no TTL."""

    def add(self, key: bytes, value: bytes, *, expires: bool) -> None:
        """Adds a pair. Each key may be added only once."""
        digest = xxhash.xxh3_64_intdigest(_KEY_LENGTH.pack(len(key)) + key + value)
        self.records += 1
        self.hash = (self.hash + digest) % _MODULUS
        if not expires:
            records, before = self._without_ttl
            self._without_ttl = (records + 1, (before + digest) % _MODULUS)

    def matches_after_expiry(self, earlier: ContentsChecksum) -> bool:
        """Returns whether these contents could be `earlier` after some keys expired: the pairs
        without a TTL match, and the number of pairs has not grown."""
        return self._without_ttl == earlier._without_ttl and self.records <= earlier.records
