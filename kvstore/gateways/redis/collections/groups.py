"""Lists the groups of Redis commands that this package defines."""

from typing import Final

from kvstore.gateways.redis.collections import (
    hashes,
    lists,
    moves,
    queues,
    sets,
    sort,
    sorted_algebra,
    sorted_ranges,
    sorted_sets,
    stream_reads,
    stream_writes,
    usage,
)

COLLECTION_GROUPS: Final = (
    moves.group,
    sort.group,
    hashes.group,
    lists.group,
    queues.group,
    sets.group,
    sorted_sets.group,
    sorted_ranges.group,
    sorted_algebra.group,
    stream_reads.group,
    stream_writes.group,
    usage.group,
)
