"""The fingerprint of a partition's state: replicas that applied the same log have the same one."""

from struct import Struct
from typing import Final

import xxhash

from kvstore.server.storage.engine.keys import replica_end
from kvstore.server.storage.state.partition_state import PartitionState
from kvstore.server.storage.state.partition_view import PAGE_BYTES_MAX, PAGE_KEYS_MAX

_LENGTHS: Final = Struct("<QQ")


def fingerprint(state: PartitionState) -> int:
    """Returns a 64-bit hash of everything that the log produced, including data and sessions."""
    digest = xxhash.xxh3_64()
    start, end = state.data_prefix, replica_end(state.group, state.generation)
    cut = len(start) - 1  # hash the section, but not the generation
    while True:
        page = state.engine.scan(start, end, limit=PAGE_KEYS_MAX, bytes_max=PAGE_BYTES_MAX)
        for key, record in zip(page.keys, page.values, strict=True):
            digest.update(_LENGTHS.pack(len(key) - cut, len(record)))
            digest.update(key[cut:])
            digest.update(record)
        if not page.more:
            return digest.intdigest()
        start = page.keys[-1] + b"\0"
