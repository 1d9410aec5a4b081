"""Hashes keys for routing. Clients and nodes must agree on this hash, so it can never change.

A key's *routing key* is the part that is hashed: the bytes between the first `{` and the next `}`.
So keys with the same hash tag, such as `{user:7}/name` and `{user:7}/mail`, share a partition. If
either brace is missing or the tag is empty (`{}`), the whole key is hashed. These are the rules of
Redis Cluster's hash tags.
"""

from collections.abc import Callable
from typing import Final

from xxhash import xxh3_64_intdigest

from kvstore.cluster.ids import PartitionId
from kvstore.cluster.partition.ranges import partition_of_hash

hash64: Final[Callable[[bytes], int]] = xxh3_64_intdigest
"""The hash for keys and for the ring's virtual nodes: xxh3_64 with seed 0."""


ANCHOR_PREFIX: Final = b"\0partition/"
"""The prefix of *anchor* keys. A transaction names each partition by a key. For a partition in
which it has only read ranges, the transaction makes up an anchor key, which it never reads or
writes."""

PROBE_SUFFIX: Final = b"\0probe"
"""Ends the keys that an HTTP gateway makes up, and reads to learn whether partitions respond."""

_OPENING: Final = ord("{")


def routing_key(key: bytes) -> bytes:
    """Returns the hash tag of `key`, or the whole key if it has none."""
    opening = key.find(b"{")
    if opening < 0:
        return key
    closing = key.find(b"}", opening + 1)
    if closing <= opening + 1:  # missing, or an empty tag
        return key
    return key[opening + 1 : closing]


def key_hash(key: bytes) -> int:
    """Returns the 64-bit hash of the routing key of `key`."""
    # Runs once per operation in the client and once per key on the leader. Most keys have no hash
    # tag, and cost one search and one hash. Searching for an int is seven times faster than for
    # bytes, which `in` first tries and fails to convert to an int.
    if _OPENING in key:
        key = routing_key(key)
    return xxh3_64_intdigest(key)


def partition_for(key: bytes, partitions: int) -> PartitionId:
    """Returns the partition of `key` in a cluster with this many partitions."""
    return partition_of_hash(key_hash(key), partitions)
