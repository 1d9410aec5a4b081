"""Joins a running cluster (`--join`). The node asks once, and keeps the replica id that it gets."""

from __future__ import annotations

from typing import Final

import structlog

from kvstore.client.transport.channel import GET_MAP, OpenChannel, try_call_nodes
from kvstore.errors import ConfigurationError
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.node.datadir.data_directory import DataDirectory
from kvstore.node.dependencies import NodeDependencies
from kvstore.node.settings.settings import NodeSettings
from kvstore.service.admin.join_client import Origin
from kvstore.service.admin.joining import JoiningNode, request_join

_log: Final = structlog.get_logger("kvstore.node")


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
