"""Divides the hash space [0, 2^64) into partitions: contiguous ranges of nearly equal size.

Partition i of P holds the hashes h with floor(h · P / 2^64) = i. So P need not be a power of two,
and doubling P splits each range in two: partition i becomes 2·i and 2·i + 1.
"""

from typing import Any, Final

from kvstore.cluster.ids import PartitionId

PARTITIONS_MAX: Final = 4096
DEFAULT_PARTITIONS_MIN: Final = 6
HASH_BITS: Final = 64
HASH_SPACE: Final = 1 << HASH_BITS


def partition_of_hash(hash64: int, partitions: int) -> PartitionId:
    """Returns the partition that holds `hash64`, which must be below 2^64.

    Does not validate its arguments, because it runs for every key.
    """
    # Python runs signal handlers while it multiplies large integers. If a handler raises, mypyc's
    # arithmetic for `int` aborts the process, whereas that for `Any` passes the exception on.
    large: Any = hash64
    return PartitionId((large * partitions) >> HASH_BITS)


def range_of_partition(partition: PartitionId, partitions: int) -> tuple[int, int]:
    """Returns the half-open hash range [first, end) of `partition`.

    Raises ValueError unless 0 ≤ partition < partitions ≤ PARTITIONS_MAX.
    """
    if not 0 <= partition < partitions <= PARTITIONS_MAX:
        raise ValueError(
            f"partition {partition} of {partitions}: there are 1 to {PARTITIONS_MAX} partitions, "
            "numbered from 0"
        )
    return _first_hash(partition, partitions), _first_hash(partition + 1, partitions)


def _first_hash(partition: int, partitions: int) -> int:
    """Returns ceil(partition · 2^64 / partitions), using integer arithmetic."""
    return -(-(partition << HASH_BITS) // partitions)


def default_partitions(initial_nodes: int) -> int:
    """Returns the number of partitions for a new cluster whose founder has not chosen one.

    Each partition that a call touches costs a Raft step on all of its replicas, so few are fastest.
    With two for each node, the cluster can still double before a node has nothing to lead.
    """
    return max(DEFAULT_PARTITIONS_MIN, 2 * initial_nodes)
