"""Ways to map a key to one node. All use kvstore's hash function."""

from bisect import bisect_left
from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import cycle
from typing import Final

from kvstore.cluster.ids import NodeId, group_of
from kvstore.cluster.levels import LEVEL
from kvstore.cluster.partition.map import ClusterMap, ClusterSettings
from kvstore.cluster.partition.meta import AddNode, MetaCommand, SetDraining, apply
from kvstore.cluster.partition.moves import EndMove
from kvstore.cluster.partition.placement import initial_map
from kvstore.cluster.partition.planner import plan
from kvstore.cluster.partition.planner_state import GroupReport, NodeObservation, PlannerSettings
from kvstore.cluster.partition.ring import virtual_nodes
from kvstore.codec.routing import hash64, partition_for

Lookup = Callable[[bytes], NodeId]

MAGLEV_SLOTS: Final = 65537
"""The size of Maglev's table, which must be a prime."""
_MASK: Final = (1 << 64) - 1


def ring(nodes: Sequence[NodeId]) -> Lookup:
    """A key belongs to the next virtual node on a ring (Karger et al., 1997)."""
    circle = sorted((point, node) for node in nodes for point in virtual_nodes(node, hash64))
    points = [point for point, _ in circle]
    owners = [node for _, node in (*circle, circle[0])]
    return lambda key: owners[bisect_left(points, hash64(key))]


def jump(nodes: Sequence[NodeId]) -> Lookup:
    """A key belongs to the last numbered node that it jumps to (Lamping and Veach, 2014)."""
    count = len(nodes)

    def lookup(key: bytes) -> NodeId:
        state, bucket, following = hash64(key), 0, 0
        while following < count:
            bucket = following
            state = (state * 2862933555777941757 + 1) & _MASK
            following = ((bucket + 1) << 31) // ((state >> 33) + 1)
        return nodes[bucket]

    return lookup


def rendezvous(nodes: Sequence[NodeId]) -> Lookup:
    """A key belongs to the node with which it hashes highest (Thaler and Ravishankar, 1998)."""
    salts = [f"{node}/".encode() for node in nodes]

    def lookup(key: bytes) -> NodeId:
        scores = [hash64(salt + key) for salt in salts]
        return nodes[scores.index(max(scores))]

    return lookup


def maglev(nodes: Sequence[NodeId]) -> Lookup:
    """Nodes take turns to fill a table, each in its own order of slots (Eisenbud et al., 2016)."""
    slots = {node: hash64(f"{node}/offset".encode()) % MAGLEV_SLOTS for node in nodes}
    skips = {node: hash64(f"{node}/skip".encode()) % (MAGLEV_SLOTS - 1) + 1 for node in nodes}
    table = [NodeId("")] * MAGLEV_SLOTS
    for _, node in zip(range(MAGLEV_SLOTS), cycle(sorted(nodes))):
        slot, skip = slots[node], skips[node]
        while table[slot]:
            slot = (slot + skip) % MAGLEV_SLOTS
        table[slot], slots[node] = node, slot
    return lambda key: table[hash64(key) % MAGLEV_SLOTS]


def planned(founders: Sequence[NodeId], nodes: Sequence[NodeId], partitions: int) -> Lookup:
    """kvstore's placement, after a cluster of `founders` has grown or shrunk to `nodes`."""
    settings = ClusterSettings(partitions, replication_factor=1, key_bytes_max=1, value_bytes_max=1)
    state = initial_map("placement", {node: f"{node}:1" for node in founders}, settings, hash64)
    state = replace(state, level=LEVEL)
    for incarnation, node in enumerate(sorted({*nodes} - {*founders}), 1):
        state = _applied(state, AddNode(node, f"{node}:1", incarnation, zone="", weight=1))
    for node in sorted({*founders} - {*nodes}):
        state = _applied(state, SetDraining(node, is_draining=True))
    while (moved := _after_next_moves(state)).partitions != state.partitions:
        state = moved
    names = {node.replica: node.node_id for node in state.nodes}
    owners = [names[info.preferred_leader] for info in state.partitions]
    return lambda key: owners[partition_for(key, partitions)]


def _after_next_moves(state: ClusterMap) -> ClusterMap:
    """Asks the planner what to do in a healthy cluster, and completes its moves."""
    nodes = {node.replica: NodeObservation(0, free_bytes=1 << 40) for node in state.nodes}
    groups = {
        group_of(info.partition): GroupReport(
            info.preferred_leader, voters=frozenset(info.members), ready=frozenset(info.members)
        )
        for info in state.partitions
    }
    settings = PlannerSettings(replace_after_s=1, reserve_bytes=0)
    for command in plan(state, nodes, groups, settings, hash64).commands:
        state = _applied(state, command)
    for info in state.partitions:
        if info.is_moving:
            state = _applied(state, EndMove(info.partition, info.leaving[0], info.coming))
    return state


def _applied(state: ClusterMap, command: MetaCommand) -> ClusterMap:
    result = apply(state, command)
    if result.state is None or result.state is state:
        raise RuntimeError(f"{command} changed nothing: {result.reason}")
    return result.state
