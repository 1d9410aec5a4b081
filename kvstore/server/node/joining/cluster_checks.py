"""Checks a node's settings against the cluster that already exists.

The cluster map has the settings of the whole cluster. A node's conflicting settings are ignored,
with a warning. A node refuses to start if a copy of its data is in use elsewhere, or if it is new
and the map does not list it.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from kvstore.client.transport.channel import (
    GET_MAP,
    STATUS,
    OpenChannel,
    try_call_node,
    try_call_nodes,
)
from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.serving import Report, cluster_of_majority, why_not_to_found
from kvstore.errors import ConfigurationError, KVStoreError
from kvstore.generated.kvstore.v1 import admin_pb2
from kvstore.server.node.datadir.identity import Identity, read_identity
from kvstore.server.node.joining.arrival import newest_map
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.node.settings.settings_fields import too_many_replicas_warning
from kvstore.system.environment import FileSystem

_PAUSES_S: Final = (0.0, 0.5, 1.0)
"""The pauses before status requests to an address that may be this node's. A starting
node is slow."""


def ignored_settings_warnings(
    settings: NodeSettings, cluster_map: ClusterMap, founders: int = 0
) -> Iterator[str]:
    """Yields a warning for each explicit setting that is ignored because the cluster map has
    another value. `founders` is the number of nodes that founded the cluster, if known.
    """
    cluster_settings = cluster_map.settings
    for name, value in (
        ("partitions", cluster_settings.partitions),
        ("replicas", cluster_settings.replication_factor),
        ("value_bytes_max", cluster_settings.value_bytes_max),
    ):
        configured = getattr(settings, name)
        if name in settings.model_fields_set and configured != value:
            advice = "" if name == "partitions" else ": `kvstore configure` changes that"
            flag = name.replace("_", "-")
            yield (f"{flag} is {configured}, and the cluster keeps its {value}{advice}")
    count = len(cluster_map.nodes)
    if "replicas" in settings.model_fields_set and too_many_replicas_warning(
        settings.replicas, count
    ):
        yield too_many_replicas_warning(settings.replicas, count)
    if founders and len(settings.initial_nodes) not in (0, founders):
        yield (
            f"initial-nodes names {len(settings.initial_nodes)} nodes, and the cluster keeps the"
            f" {founders} that founded it: add nodes with --join, and remove them with"
            " `kvstore node remove`"
        )


async def has_moved(
    settings: NodeSettings,
    me: ReplicaId,
    cluster_map: ClusterMap | None,
    known_address: str,
    uptime_s: Callable[[], float],
    open_channel: OpenChannel,
) -> bool:
    """Returns whether this node has moved away from the address that its peers know.

    Even if the node's own address differs, `known_address` may still reach it through an
    alias, a proxy or a forwarded port. The node then does not count as moved.

    Raises ConfigurationError if `known_address` reaches another process with a copy of this
    node's data, which is recognized by its different uptime.
    """
    if cluster_map is not None and len(cluster_map.nodes) == 1:
        return True
    earliest_s = 0.0
    status: admin_pb2.StatusResponse | None = None
    for pause_s in _PAUSES_S:
        if status is None:
            await asyncio.sleep(pause_s)
            earliest_s = uptime_s()
            status = await try_call_node(
                open_channel(known_address), STATUS, admin_pb2.StatusRequest()
            )
    if status is not None and _is_from_replica(status, me, cluster_map):
        _check_same_process(settings, known_address, status, earliest_s, uptime_s())
        return False
    return True


async def check_not_cloned(
    settings: NodeSettings,
    me: ReplicaId,
    cluster_map: ClusterMap | None,
    uptime_s: Callable[[], float],
    open_channel: OpenChannel,
) -> None:
    """Raises ConfigurationError if a clone of this node responds at this node's address.

    A clone is another process that runs on a copy of this node's data, for example because
    a machine was copied together with its settings.
    """
    earliest_s, address = uptime_s(), settings.advertised_address
    status = await try_call_node(open_channel(address), STATUS, admin_pb2.StatusRequest())
    if status is not None and _is_from_replica(status, me, cluster_map):
        _check_same_process(settings, address, status, earliest_s, uptime_s())


def _is_from_replica(
    status: admin_pb2.StatusResponse, me: ReplicaId, cluster_map: ClusterMap | None
) -> bool:
    """Returns whether `status` comes from replica `me` of this cluster."""
    is_known = cluster_map is not None and status.cluster_id == cluster_map.cluster_id
    return is_known and status.replica_id == me


def _check_same_process(
    settings: NodeSettings,
    address: str,
    status: admin_pb2.StatusResponse,
    earliest_s: float,
    latest_s: float,
) -> None:
    """Raises ConfigurationError unless `status` comes from this process, whose uptime was
    between `earliest_s` and `latest_s` during the call.
    """
    if not earliest_s <= status.uptime_s <= latest_s:
        raise ConfigurationError(
            f"another process uses a copy of the data in {settings.data_dir}: node"
            f" {status.node_id} is already running at {address}. Stop one of the two, and"
            " never start it with its copy again"
        )


async def check_listed_cluster(
    settings: NodeSettings, files: FileSystem, open_channel: OpenChannel
) -> None:
    """Raises ConfigurationError if the nodes in the settings run a cluster that this node must
    not start beside."""
    try:
        identity = read_identity(files, str(settings.data_dir))
    except KVStoreError, OSError:
        return  # reported when the node opens the directory
    if identity is not None and identity.cluster_id is not None:
        await _check_not_foreign(settings, identity, open_channel)
    elif not (settings.auto_join or settings.rejoin):
        await check_no_other_cluster(settings, open_channel)
        if len(settings.join) > 1:
            await newest_map(settings.join, open_channel)  # raises if there are two clusters


async def _check_not_foreign(
    settings: NodeSettings, identity: Identity, open_channel: OpenChannel
) -> None:
    """Raises ConfigurationError if most initial nodes know this node, but in another cluster."""
    reports = await fetch_reports(open_channel, other_initial_addresses(settings))
    claims = [
        each
        for each in reports.values()
        if each.cluster_id != identity.cluster_id
        if each.nodes.get(settings.node_id) == settings.advertised_address
    ]
    if cluster_id := cluster_of_majority(claims, len(settings.initial_nodes)):
        raise ConfigurationError(
            f"the data in {settings.data_dir} belong to cluster {identity.cluster_id}, but most"
            f" initial nodes run cluster {cluster_id}. If these data are the right ones, back"
            " up that cluster, stop its nodes, and add them with empty directories and --join."
            " Otherwise, keep the data. Move them away, and start on this node's own volume, or"
            " with --rejoin"
        )


async def check_no_other_cluster(settings: NodeSettings, open_channel: OpenChannel) -> None:
    """Raises ConfigurationError if this new node could found a cluster beside that of another
    initial node. Nodes that are not up yet are skipped."""
    reports = await fetch_reports(open_channel, other_initial_addresses(settings))
    if reason := why_not_to_found(settings.node_id, settings.initial_nodes, reports):
        raise ConfigurationError(reason)


def other_initial_addresses(settings: NodeSettings) -> list[str]:
    """Returns the addresses of the initial nodes other than this one."""
    return [at for name, at in settings.initial_nodes.items() if name != settings.node_id]


async def fetch_reports(open_channel: OpenChannel, addresses: Sequence[str]) -> dict[str, Report]:
    """Asks the nodes at `addresses` which cluster they run. Leaves out those that name none."""
    responses = await try_call_nodes(open_channel, addresses, GET_MAP, admin_pb2.GetMapRequest())
    return {
        address: Report(
            each.map.cluster_id,
            {node.node_id: node.address for node in each.map.nodes},
            is_waiting=any(node.life for node in each.map.nodes),
            is_unused=each.is_unused,
        )
        for address, each in zip(addresses, responses, strict=True)
        if each is not None
    }
