"""The cluster map, as clients get it."""

from dataclasses import replace

from xxhash import xxh3_64_intdigest

from kvstore.cluster.ids import NodeId, PartitionId, ReplicaId
from kvstore.cluster.partition.map import ClusterSettings
from kvstore.cluster.partition.meta import Move, apply
from kvstore.cluster.partition.placement import initial_map
from kvstore.codec.limits import Limits
from kvstore.net.wire.map import leaders_from_wire, map_from_wire, map_to_wire

NODES = {NodeId(f"n{number}"): f"host:{number}" for number in range(1, 5)}
FIRST = initial_map("c", NODES, ClusterSettings(1, 3, 4096, 1 << 20), xxh3_64_intdigest)
PARTITION = PartitionId(0)


def test_clients_find_a_leader_that_is_about_to_leave_the_partition() -> None:
    """Clients contact only the nodes that the map lists as replicas."""
    (info,) = FIRST.partitions
    old = info.members[0]
    (new,) = {node.replica for node in FIRST.nodes} - set(info.replicas)
    moving = apply(replace(FIRST, level=1), Move(PARTITION, old, new)).state
    assert moving is not None
    leader = ReplicaId(old)
    message = map_to_wire(moving, Limits(), {PARTITION: leader})
    assert leaders_from_wire(message) == {PARTITION: leader}
    known = map_from_wire(message).partitions[PARTITION].replicas
    assert set(known) == {*info.replicas, new}
    assert known[0] != leader, "it is no longer the preferred leader"
