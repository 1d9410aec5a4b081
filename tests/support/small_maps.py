"""Builds cluster maps with one partition."""

from kvstore.cluster.partition.map import ClusterMap, ClusterSettings, NodeInfo, PartitionInfo


def a_map(numbers, cluster_id="own", *, epoch=5, unstarted=(), recovery=None, host="n{}:1"):
    """Returns a map of the nodes with `numbers`, of which the first three are its voters. All other
    replica ids below 9 count as removed."""
    nodes = [NodeInfo(n, f"n{n}", host.format(n), 0 if n in unstarted else n) for n in numbers]
    return ClusterMap(
        cluster_id,
        epoch,
        tuple(nodes),
        (PartitionInfo(0, tuple(numbers[:3])),),
        ClusterSettings(1, 3, 100, 100),
        next_replica=9,
        level=3,
        meta_voters=tuple(numbers[:3]),
        recovery_index=recovery.index if recovery else 0,
        recoveries=(recovery,) if recovery else (),
    )
