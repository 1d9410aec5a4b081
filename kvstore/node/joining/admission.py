"""Asks the cluster for a replica id: once to join, and again if the data are lost or damaged."""

from __future__ import annotations

from typing import Final

import structlog

from kvstore.client.transport.channel import GET_MAP, OpenChannel, try_call_nodes
from kvstore.errors import ConfigurationError
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.node.datadir.data_directory import DataDirectory
from kvstore.node.datadir.rebuilds import check_rebuilds
from kvstore.node.dependencies import NodeDependencies
from kvstore.node.joining.arrival import ArrivalCheck
from kvstore.node.settings.settings import NodeSettings
from kvstore.service.admin.join_client import Origin
from kvstore.service.admin.joining import JoiningNode, request_join
from kvstore.service.admin.rejoin import RejoinQuery, request_rejoin

_log: Final = structlog.get_logger("kvstore.node")


def must_rejoin(settings: NodeSettings, directory: DataDirectory) -> bool:
    """Returns whether the node needs a new replica id, because its data are lost or damaged."""
    return directory.damage is not None or (settings.rejoin and directory.cluster_id is None)


async def join_if_needed(
    settings: NodeSettings, directory: DataDirectory, dependencies: NodeDependencies
) -> None:
    """Waits for the cluster to assign a replica id, if this node must join or rejoin.

    Raises ConfigurationError if the cluster refuses.
    """
    if directory.damage is not None:
        await _replace_damaged_data(settings, directory, dependencies)
    elif must_rejoin(settings, directory):
        query = RejoinQuery(directory.node_id, None, 0, directory.incarnation, dependencies.level)
        await _rejoin_with_empty_data(settings, directory, dependencies, query, "its data are lost")
    elif settings.rejoin:
        _log.info("rejoin is ignored: this node has its data")
    elif settings.join and not (settings.auto_join and directory.cluster_id):
        await join_cluster(settings, directory, dependencies)


async def join_cluster(
    settings: NodeSettings, directory: DataDirectory, dependencies: NodeDependencies
) -> None:
    """Asks the cluster to admit this node, unless the node is already a member.

    Raises ConfigurationError if the cluster refuses, or if the directory belongs to another
    cluster.
    """
    if directory.cluster_id is not None:
        await _check_same_cluster(settings, directory, dependencies.open_channel)
        return
    endpoints, own = settings.other_addresses, settings.advertised_address
    if not endpoints:
        raise ConfigurationError(
            f"join names only {own}, this node's own address: name a node of the cluster"
        )
    newcomer = JoiningNode(
        directory.node_id, directory.incarnation, own, settings.zone, settings.weight
    )
    admission = await request_join(
        newcomer, endpoints, dependencies.open_channel, dependencies.random, Origin()
    )
    directory.begin_incarnation(
        admission.cluster_id, admission.replica, admission.members, admission.level
    )
    _log.info("joined the cluster", cluster=admission.cluster_id, replica=admission.replica)


async def _check_same_cluster(
    settings: NodeSettings, directory: DataDirectory, open_channel: OpenChannel
) -> None:
    """Raises ConfigurationError if a node in the settings belongs to a different cluster.

    Nodes of this node's own cluster are exempt: such a node has itself started on the wrong data,
    and must not keep a healthy majority from starting.
    """
    own = {*(directory.members or {}).values(), *directory.peers}
    addresses = [address for address in settings.other_addresses if address not in own]
    responses = await try_call_nodes(open_channel, addresses, GET_MAP, pb.GetMapRequest())
    for address, response in zip(addresses, responses, strict=True):
        if response is not None and response.map.cluster_id != directory.cluster_id:
            raise ConfigurationError(
                f"the data directory {settings.data_dir} belongs to cluster {directory.cluster_id},"
                f" and {address} to cluster {response.map.cluster_id}: name an empty directory to"
                " join that one"
            )


async def _replace_damaged_data(
    settings: NodeSettings, directory: DataDirectory, dependencies: NodeDependencies
) -> None:
    """Rejoins the cluster with empty data if the data directory is marked as damaged.

    Raises ConfigurationError if the limit of rebuilds is reached, or the cluster refuses.
    """
    damage = directory.damage
    if damage is None:
        return
    check_rebuilds(directory, settings.rebuilds_max)
    _log.critical(
        "this node's data are damaged and will not be used: it asks the cluster for a new replica"
        " id, and gets its data from the others",
        damage=damage.reason,
        replica=directory.replica_id,
    )
    query = RejoinQuery(
        directory.node_id,
        directory.replica_id,
        directory.incarnation,
        damage.next_incarnation,
        dependencies.level,
    )
    await _rejoin_with_empty_data(settings, directory, dependencies, query, damage.reason)


async def _rejoin_with_empty_data(
    settings: NodeSettings,
    directory: DataDirectory,
    dependencies: NodeDependencies,
    query: RejoinQuery,
    reason: str,
) -> None:
    """Requests a new replica id from the cluster, and records it in the data directory.

    `reason` says why the old data are unusable, for the ConfigurationError that is raised if the
    cluster refuses.
    """
    known = dict.fromkeys((*settings.other_addresses, *directory.peers))
    endpoints = [address for address in known if address != settings.advertised_address]
    arrival = ArrivalCheck(settings, dependencies.open_channel)
    try:
        admission = await request_rejoin(
            query,
            endpoints,
            dependencies.open_channel,
            dependencies.random,
            Origin(directory.cluster_id, directory.lineage),
            None if query.replica else arrival.select,
        )
    except ConfigurationError as refusal:
        raise ConfigurationError(
            f"node {settings.node_id} cannot use the data in {settings.data_dir} ({reason}), and"
            f" {refusal}. Look closer with `kvstore inspect {settings.data_dir}`"
        ) from None
    directory.begin_incarnation(
        admission.cluster_id, admission.replica, admission.members, admission.level
    )
    _log.warning(
        "a new incarnation begins",
        cluster=admission.cluster_id,
        replica=admission.replica,
        in_place_of=query.replica,
        rebuilds=directory.rebuilds,
    )
