"""Computes how many partitions each node should hold.

A node without a zone keeps its weight's share. As a zone of its own, it would get all data. If it
got none, giving zones to a running cluster, node by node, would move all data to the first three.
"""

from collections.abc import Sequence

from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.partition.map import NodeInfo


def fair_shares(
    nodes: Sequence[NodeInfo], replicas: float, partitions: int, zone_limit: int
) -> dict[ReplicaId, float]:
    """Divides `replicas` among `nodes` by weight.

    A zone holds at most `zone_limit` replicas of each of the `partitions`, so the surplus share of
    a large zone goes to the other zones.
    """
    zone_max = float(zone_limit * partitions)
    capped: dict[ReplicaId, float] = {}
    while True:
        shares = _by_weight(nodes, replicas, partitions)
        totals: dict[str, float] = {}
        for node in nodes:
            totals[node.zone] = totals.get(node.zone, 0.0) + shares[node.replica]
        full = [zone for zone, total in totals.items() if zone and total > zone_max]
        if not full:
            return capped | shares
        for zone in full:
            members = [node for node in nodes if node.zone == zone]
            capped |= _by_weight(members, zone_max, partitions)
        replicas -= zone_max * len(full)
        nodes = [node for node in nodes if node.replica not in capped]


def _by_weight(
    nodes: Sequence[NodeInfo], replicas: float, partitions: int
) -> dict[ReplicaId, float]:
    """Divides `replicas` among `nodes` by weight. A node cannot hold a partition twice, so the
    surplus share of a heavily weighted node goes to the others."""
    shares: dict[ReplicaId, float] = {}
    while nodes:
        each = replicas / sum(node.weight for node in nodes)
        full = [node for node in nodes if node.weight * each >= partitions]
        if not full:
            return shares | {node.replica: node.weight * each for node in nodes}
        shares |= {node.replica: float(partitions) for node in full}
        replicas -= partitions * len(full)
        nodes = [node for node in nodes if node.replica not in shares]
    return shares
