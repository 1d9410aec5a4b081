"""Implements `--auto-join`: asks the cluster before the start, so that `cluster/starting.py` can
decide whether the node founds, joins or rejoins it.

A joining node records `log_pending` instead of creating its log first, because `--auto-join` takes
a log without a cluster id for a founder's.
"""

import asyncio
import posixpath
from collections.abc import Iterable
from contextlib import closing
from dataclasses import replace
from typing import Final, NamedTuple

import structlog

from kvstore.cluster.ids import NodeId, ReplicaId
from kvstore.cluster.lineage import continues
from kvstore.cluster.partition.map import ClusterMap, InvalidMap
from kvstore.cluster.recovery import proves_removal
from kvstore.cluster.splits import describe_split
from kvstore.cluster.starting import Answer, Decision, Disk, Holder, Step, decide_start
from kvstore.codec.byteslist import CodecError
from kvstore.errors import ConfigurationError, CorruptionError
from kvstore.generated.kvstore.v1 import map_pb2
from kvstore.net.wire.map import map_from_wire
from kvstore.server.node.datadir.data_directory import DataDirectory, new_incarnation
from kvstore.server.node.datadir.directory_layout import (
    LOG_FOLDER,
    LostIdentity,
    read_and_check_identity,
    unusable_directory_error,
)
from kvstore.server.node.datadir.identity import Identity
from kvstore.server.node.dependencies import NodeDependencies
from kvstore.server.node.joining.admission import empty_node_requester
from kvstore.server.node.joining.arrival import newest_map, own_facts
from kvstore.server.node.joining.discovery import discover
from kvstore.server.node.own_address import with_advertised_address
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.service.admin.join_client import Origin
from kvstore.server.storage.apply.meta_machine import MetaStateMachine

_READMISSION_TIMEOUT_S: Final = 10.0

_log: Final = structlog.get_logger("kvstore.node")


class Start(NamedTuple):
    """How a node starts."""

    settings: NodeSettings
    """The node's settings, whose `join` has the addresses at which it may ask to be admitted."""
    decision: Decision | None = None
    """What a node with an empty directory does. Otherwise, the directory decides once it is open,
    because only opening it finds damage."""


async def resolve_auto_join(settings: NodeSettings, dependencies: NodeDependencies) -> Start:
    """Decides whether this node must found, join or rejoin the cluster, or simply restart.

    Asks nobody without `--auto-join`. Raises ConfigurationError if the data directory cannot be
    used.
    """
    if not settings.auto_join:
        return Start(settings)
    path = str(settings.data_dir)
    try:
        identity = read_and_check_identity(dependencies.files, path, NodeId(settings.node_id))
    except OSError as problem:
        raise unusable_directory_error(path, problem) from problem
    if isinstance(identity, Identity) and identity.cluster_id is not None:
        return await _resolve_with_data(settings, identity, dependencies)
    # A founder votes before it learns the cluster's id, so its commit log alone counts as data.
    if isinstance(identity, LostIdentity) or dependencies.files.exists(
        posixpath.join(path, LOG_FOLDER)
    ):
        return Start(_member_settings(settings))
    return await _resolve_empty(settings, dependencies)


async def _resolve_empty(settings: NodeSettings, dependencies: NodeDependencies) -> Start:
    """Decides for a node without data, once it has found its cluster, or has found that there is
    none."""
    if settings.rejoin:  # such a node never creates a cluster, and asks while it waits to rejoin
        answer, settings = Answer.NONE, _with_join(settings, settings.other_addresses)
    elif (cluster_map := await discover(settings, dependencies)) is None:
        answer = Answer.ALL_EMPTY
    else:
        is_listed = any(node.node_id == settings.node_id for node in cluster_map.nodes)
        answer = Answer.LISTED if is_listed else Answer.UNLISTED
        settings = _with_join(settings, _other_addresses(settings, cluster_map))
    decision = decide_start(replace(own_facts(settings, Disk.EMPTY), answer=answer))
    if decision.step is Step.CREATE:
        _log.info("all nodes are new: founding the cluster")
        settings = _member_settings(settings)
    return Start(settings, decision)


async def _resolve_with_data(
    settings: NodeSettings, identity: Identity, dependencies: NodeDependencies
) -> Start:
    """Decides for a node that has data.

    Such a node normally restarts. If the cluster has removed or replaced the node, and the node may
    and does get admitted again, it sets its data aside. Raises ConfigurationError if it must stay
    out.
    """
    known = dict.fromkeys((*settings.other_addresses, *identity.peers))
    cluster_map = await newest_map(known, dependencies.open_channel, identity.cluster_id)
    removing = None if cluster_map is None else _map_if_removed(cluster_map, identity)
    if cluster_map is None or removing is None:
        return Start(_member_settings(settings))
    joining = await with_advertised_address(
        _with_join(settings, _other_addresses(settings, cluster_map))
    )
    facts = replace(own_facts(joining, Disk.HAS_DATA), answer=Answer.REMOVED)
    successor = removing.node(identity.node_id)
    if successor is not None and successor.replica > (identity.replica_id or 0):
        facts = replace(facts, answer=Answer.REPLACED, holder=Holder(successor.address))
    decision = decide_start(facts)
    if decision.step is Step.EXIT:
        raise ConfigurationError(decision.reason)
    if not await _join_again(decision.step, joining, removing, dependencies):
        return Start(_member_settings(settings))
    return Start(joining, decision)


def _map_if_removed(message: map_pb2.ClusterMap, identity: Identity) -> ClusterMap | None:
    """Returns the map in `message` if it proves that the cluster has removed this node."""
    me = identity.replica_id or ReplicaId(0)
    try:
        offered = map_from_wire(message)
    except InvalidMap:
        return None
    is_own = offered.cluster_id == identity.cluster_id
    return offered if is_own and proves_removal(offered, me, identity.lineage) else None


async def _join_again(
    step: Step, settings: NodeSettings, removing: ClusterMap, dependencies: NodeDependencies
) -> bool:
    """Asks the cluster to let this node join or rejoin, as `step` says. Returns whether it did.

    `removing` is the map that showed the removal. The old data are set aside only after the
    cluster has agreed, and has assigned a later replica id than the node had.
    """
    node_id, path = NodeId(settings.node_id), str(settings.data_dir)
    directory = DataDirectory.open(
        path, node_id, dependencies.files, dependencies.process_id, dependencies.random
    )
    with closing(directory):
        own = _stored_map(directory, dependencies)
        if own and (describe_split(own, removing) or not continues(removing.lineage, own.lineage)):
            return False
        incarnation = new_incarnation(dependencies.random)
        origin = Origin(directory.cluster_id, directory.lineage)
        requester = empty_node_requester(step, settings, incarnation, dependencies, origin)
        try:
            async with asyncio.timeout(_READMISSION_TIMEOUT_S):
                admission = await requester.request_until_decided(
                    settings.join, dependencies.random
                )
        except (ConfigurationError, TimeoutError) as problem:
            if step is Step.REJOIN and isinstance(problem, ConfigurationError):
                raise
            return False
        if admission.replica <= (directory.replica_id or 0):
            return False
        lineage = own.lineage if own else directory.lineage
        has_missed = all(each.index != removing.recovery_index for each in lineage)
        directory.start_over(incarnation, removing.recovery_index if has_missed else 0)
    fate = "replaced" if step is Step.REJOIN else "removed"
    _log.warning(f"this node was {fate}: it has set its old data aside, and joins as a new node")
    return True


def _stored_map(directory: DataDirectory, dependencies: NodeDependencies) -> ClusterMap | None:
    """Returns the cluster map in the node's engine, or None if it has none or is damaged.

    Before feature level 3, nodes recorded a recovery only in this map.
    """
    if directory.damage is not None:
        return None
    try:
        with dependencies.read_engine(directory.engine_folder) as engine:
            return None if engine is None else MetaStateMachine(engine).map
    except CodecError, CorruptionError:
        return None


def _member_settings(settings: NodeSettings) -> NodeSettings:
    """Returns the settings of an ordinary start, as a founder or as a node that has joined."""
    is_founder = settings.node_id in settings.initial_nodes
    return _with_join(settings, () if is_founder else settings.initial_nodes.values())


def _with_join(settings: NodeSettings, addresses: Iterable[str]) -> NodeSettings:
    return settings.model_copy(update={"join": tuple(addresses)})


def _other_addresses(settings: NodeSettings, cluster_map: map_pb2.ClusterMap) -> list[str]:
    """Returns the addresses of the other nodes in the cluster map."""
    return [node.address for node in cluster_map.nodes if node.node_id != settings.node_id]
