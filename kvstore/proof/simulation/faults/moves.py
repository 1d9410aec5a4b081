"""Partition moves. They are not faults, but must succeed while faults occur."""

import contextlib
from random import Random

from kvstore.cluster.errors import ProposalRefused
from kvstore.cluster.ids import META_GROUP, MemberId, ReplicaId
from kvstore.cluster.partition.map import ClusterMap, PartitionInfo
from kvstore.cluster.partition.meta import CancelMove, MetaCommand, Move
from kvstore.proof.simulation.faults.context import FaultContext, Undo, fault, no_undo
from kvstore.proof.simulation.runtime.machine import MachineState

_CANCEL_SHARE = 0.1
"""The probability that a move in progress is cancelled when its partition is drawn."""
_MEMBERS_MIN = 2
"""Moves never shrink a group below this many members."""


@fault("move", "moves", weight=12.0)
def move(context: FaultContext) -> Undo | None:
    """Proposes to replace, add or remove one replica of a partition, or to cancel such a move."""
    for node in context.nodes(MachineState.RUNNING):
        if not node.is_up or not node.host.replicas[META_GROUP].is_leader:
            continue
        cluster_map = node.host.meta.map
        command = None if cluster_map is None else _draw_command(context, cluster_map)
        if command is not None and not node.host.is_stopped:
            with contextlib.suppress(ProposalRefused):
                node.host.propose_meta(command)
                return no_undo
    return None


def _draw_command(context: FaultContext, cluster_map: ClusterMap) -> MetaCommand | None:
    random = context.random
    if not cluster_map.level:
        return None
    info = random.choice(cluster_map.partitions)
    if info.is_moving:
        is_cancelled = info.coming and random.random() < _CANCEL_SHARE
        return CancelMove(info.partition, info.coming) if is_cancelled else None
    command = _draw_move(random, cluster_map, info)
    # While some node has lost its data, all remaining replicas are needed.
    return (
        None
        if command and not command.new and context.cluster.quorums.impaired_nodes()
        else command
    )


def _draw_move(random: Random, cluster_map: ClusterMap, info: PartitionInfo) -> Move | None:
    others = [each for each in cluster_map.members if each not in info.replicas]
    new = random.choice([ReplicaId(0), *others, *others])
    old = random.choice([MemberId(0), *info.members, *info.members])
    if not new and len(info.members) <= _MEMBERS_MIN:
        return None
    if new and not old and len(info.members) > cluster_map.settings.replication_factor:
        return None
    return Move(info.partition, old, new) if old or new else None
