"""Hashes keys for routing. Clients and nodes must agree on this hash, so it can never change."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from xxhash import xxh3_64_intdigest

from kvstore.cluster.ids import PartitionId
from kvstore.cluster.partition.ranges import partition_of_hash
from kvstore.codec.tags import routing_key

hash64: Final[Callable[[bytes], int]] = xxh3_64_intdigest
"""The hash for keys and for the ring's virtual nodes: xxh3_64 with seed 0."""


ANCHOR_PREFIX: Final = b"\0partition/"
"""The prefix of *anchor* keys. A transaction names each partition by a key. For a partition in
which it has only read ranges, the transaction makes up an anchor key, which it never reads or
writes."""

PROBE_SUFFIX: Final = b"\0probe"
"""Ends the keys that an HTTP gateway makes up, and reads to learn whether partitions respond."""

_OPENING: Final = ord("{")


def key_hash(key: bytes) -> int:
    """Returns the 64-bit hash of the routing key of `key` (tags.py)."""
    # Runs once per operation in the client and once per key on the leader. Most keys have no hash
    # tag, and cost one search and one hash. Searching for an int is seven times faster than for
    # bytes, which `in` first tries and fails to convert to an int.
    if _OPENING in key:
        key = routing_key(key)
    return xxh3_64_intdigest(key)


def partition_for(key: bytes, partitions: int) -> PartitionId:
    """Returns the partition of `key` in a cluster with this many partitions."""
    return partition_of_hash(key_hash(key), partitions)
