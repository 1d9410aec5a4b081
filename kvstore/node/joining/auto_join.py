"""Implements `--auto-join`: decides whether a node founds, joins or rejoins its cluster.

The docstring of the package `joining` lists the cases.

A joining node records `log_pending` instead of creating its log first, because `--auto-join` takes
a log without a cluster id for a founder's.

Creating a cluster needs every initial node (`--auto-join`). An empty node cannot tell a first start
from a lost disk, and a silent peer may have data. A majority of empty nodes would be enough for
Raft, but two lost disks would then create a second cluster.
"""

from __future__ import annotations

import asyncio
import posixpath
from collections.abc import Iterable
from contextlib import closing
from dataclasses import replace
from typing import Final

import structlog

from kvstore.cluster.ids import NodeId, ReplicaId
from kvstore.cluster.lineage import continues
from kvstore.cluster.partition.map import ClusterMap, InvalidMap
from kvstore.cluster.recovery import describe_split, proves_removal
from kvstore.codec.byteslist import CodecError
from kvstore.errors import ConfigurationError, CorruptionError
from kvstore.generated.kvstore.v1 import map_pb2
from kvstore.net.wire.map import map_from_wire
from kvstore.node.datadir.data_directory import DataDirectory, new_incarnation
from kvstore.node.datadir.directory_layout import (
    LOG_FOLDER,
    LostIdentity,
    read_and_check_identity,
    unusable_directory_error,
)
from kvstore.node.datadir.identity import Identity
from kvstore.node.dependencies import NodeDependencies
from kvstore.node.joining.arrival import name_in_use_error, newest_map
from kvstore.node.joining.discovery import discover
from kvstore.node.own_address import with_advertised_address
from kvstore.node.settings.settings import NodeSettings
from kvstore.service.admin.join_client import Origin
from kvstore.service.admin.joining import JoiningNode, request_join
from kvstore.service.admin.rejoin import RejoinQuery, request_rejoin
from kvstore.storage.apply.meta_machine import MetaStateMachine

_READMISSION_TIMEOUT_S: Final = 10.0

_log: Final = structlog.get_logger("kvstore.node")


async def resolve_auto_join(settings: NodeSettings, dependencies: NodeDependencies) -> NodeSettings:
    """Decides whether this node must found, join or rejoin the cluster, or simply restart.

    Returns `settings` with `join` and `rejoin` set accordingly. Raises ConfigurationError
    if the data directory cannot be used.
    """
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
        return _member_settings(settings)
    if settings.rejoin:
        return _with_join(settings, settings.other_addresses)
    cluster_map = await discover(settings, dependencies)
    if cluster_map is None:
        _log.info("all nodes are new: founding the cluster")
        return _member_settings(settings)
    is_listed = any(node.node_id == settings.node_id for node in cluster_map.nodes)
    joining = _with_join(settings, _other_addresses(settings, cluster_map))
    return joining.model_copy(update={"rejoin": is_listed})


async def join_if_removed(
    refused: NodeSettings, dependencies: NodeDependencies
) -> NodeSettings | None:
    """Returns settings for joining as a new node, if the cluster has removed this node.

    `refused` holds the settings with which the node just failed to rejoin. Returns None if
    a removal was not the cause. Such a removal happens if `kvstore recover` runs while a
    node without data is waiting for a majority to readmit it.
    """
    if not refused.rejoin:
        return None
    cluster_map = await newest_map(refused.join, dependencies.open_channel)
    if cluster_map is None or any(node.node_id == refused.node_id for node in cluster_map.nodes):
        return None
    _log.warning("this node was removed while it waited to rejoin: it joins as a new node")
    return refused.model_copy(update={"rejoin": False})


async def _resolve_with_data(
    settings: NodeSettings, identity: Identity, dependencies: NodeDependencies
) -> NodeSettings:
    """Returns the settings with which to start a node that has data.

    These are normally the settings for an ordinary restart. If the cluster has removed or replaced
    the node but now admits it again, they are the settings for joining or rejoining.
    """
    known = dict.fromkeys((*settings.other_addresses, *identity.peers))
    cluster_map = await newest_map(known, dependencies.open_channel, identity.cluster_id)
    if cluster_map is not None and (removing := _map_if_removed(cluster_map, identity)):
        joining = await with_advertised_address(
            _with_join(settings, _other_addresses(settings, cluster_map))
        )
        successor = next((n for n in cluster_map.nodes if n.node_id == identity.node_id), None)
        is_replaced = successor is not None and successor.replica_id > (identity.replica_id or 0)
        if successor and is_replaced and successor.address != joining.advertised_address:
            raise name_in_use_error(successor, joining)
        joining = joining.model_copy(update={"rejoin": is_replaced})
        if await _join_again(joining, removing, dependencies):
            return joining
    return _member_settings(settings)


def _map_if_removed(message: map_pb2.ClusterMap, identity: Identity) -> ClusterMap | None:
    """Returns the map in `message` if it proves that the cluster has removed this node."""
    me = identity.replica_id or ReplicaId(0)
    try:
        offered = map_from_wire(message)
    except InvalidMap:
        return None
    if not message.next_replica_id:
        # Release 0.3.0 does not say which ids it has assigned. `_join_again` checks that.
        offered = replace(offered, next_replica=ReplicaId(max(offered.next_replica, me + 1)))
    is_own = offered.cluster_id == identity.cluster_id
    return offered if is_own and proves_removal(offered, me, identity.lineage) else None


async def _join_again(
    settings: NodeSettings, removing: ClusterMap, dependencies: NodeDependencies
) -> bool:
    """Asks the cluster to admit this removed or replaced node anew. Returns whether it did.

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
        route = settings.join, dependencies.open_channel, dependencies.random, origin
        try:
            async with asyncio.timeout(_READMISSION_TIMEOUT_S):
                if settings.rejoin:
                    query = RejoinQuery(node_id, None, 0, incarnation, dependencies.level)
                    admission = await request_rejoin(query, *route)
                else:
                    place = settings.advertised_address, settings.zone, settings.weight
                    newcomer = JoiningNode(node_id, incarnation, *place)
                    admission = await request_join(newcomer, *route)
        except (ConfigurationError, TimeoutError) as problem:
            if settings.rejoin and isinstance(problem, ConfigurationError):
                raise
            return False
        if admission.replica <= (directory.replica_id or 0):
            return False
        lineage = own.lineage if own else directory.lineage
        has_missed = all(each.index != removing.recovery_index for each in lineage)
        directory.start_over(incarnation, removing.recovery_index if has_missed else 0)
    fate = "replaced" if settings.rejoin else "removed"
    _log.warning(f"this node was {fate}: it has set its old data aside, and joins as a new node")
    return True


def _stored_map(directory: DataDirectory, dependencies: NodeDependencies) -> ClusterMap | None:
    """Returns the cluster map in the node's engine, or None if it has none or is damaged.

    Below feature level 3, only this map shows that the data have been through a recovery.
    """
    if directory.damage is not None:
        return None
    try:
        with dependencies.read_engine(directory.engine_folder) as engine:
            return None if engine is None else MetaStateMachine(engine).map
    except (CodecError, CorruptionError):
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
