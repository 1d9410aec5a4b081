"""From a key to its place in the hash space: what clients and nodes must agree on forever."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from xxhash import xxh3_64_intdigest

from kvstore.codec.tags import routing_key

hash64: Final[Callable[[bytes], int]] = xxh3_64_intdigest
"""The hash of the whole system, xxh3_64 with seed 0: of keys, and of the ring's virtual nodes."""


_OPENING: Final = ord("{")


def key_hash(key: bytes) -> int:
    """The 64-bit hash of the routing key of `key` (tags.py)."""
    # Once per operation in the client and once per key at the leader: most keys have no tag, and
    # for them this is one search and one hash. To look for a number takes a seventh of the time
    # that it takes to look for bytes: those are first tried as a number, in vain.
    if _OPENING in key:
        key = routing_key(key)
    return xxh3_64_intdigest(key)
