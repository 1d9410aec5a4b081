"""Finds out whether a node without data should join an existing cluster or create a new one.

A node that does not respond may have data, so its silence proves nothing. A new cluster is
therefore created only after every node in the settings has reported that it has no data. That
takes two steps:

1. The node asks the other nodes until it finds a cluster, or until all have reported no data.
   The settings may not name the nodes that joined later. But those call this node's address, so
   the node also listens for a while, and asks every caller.
2. If it is one of the initial nodes, it then waits until the other initial nodes have finished
   step 1. Otherwise a majority could create the cluster first, and a slower node would find
   that cluster and conclude that it had lost its own data.

Meanwhile the node refuses every call, with a message that tells the others which step it is in.
"""

import asyncio
from collections.abc import Iterable, Mapping
from enum import Enum, auto
from itertools import count
from typing import Final

import structlog

from kvstore.client.transport.channel import STATUS, OpenChannel, call_once
from kvstore.cluster.recovery import CALLERS_WAIT_S
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.generated.kvstore.v1 import map_pb2
from kvstore.net.http2.connecting import resolve_host
from kvstore.net.status import CallFailed
from kvstore.server.node.dependencies import NodeDependencies
from kvstore.server.node.joining.arrival import newest_map
from kvstore.server.node.joining.callers import CallerLog
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.node.settings.settings_fields import parse_address
from kvstore.server.service.rpc.refusing import refusing_handlers

SEARCHING: Final = "this node has no data, and is looking for its cluster"
READY_TO_FOUND: Final = "this node has no data, and waits for the other initial nodes"

_TIMEOUT_S: Final = 2.0
_PAUSE_S: Final = 0.25
_ATTEMPTS_PER_WARNING: Final = 120
_ATTEMPTS_BEFORE_WARNING: Final = 8
"""Nothing is logged for this many attempts, which nodes that start together need to find
each other."""

_log: Final = structlog.get_logger("kvstore.node")


class DiscoveryState(Enum):
    """The state of another node during cluster discovery, as its response to a probe shows."""

    SILENT = auto()
    SEARCHING = auto()
    """The node has no data, and is still asking the other nodes whether a cluster exists."""
    FOUNDING = auto()
    """The node has no data, and has found that no other node has any."""
    HAS_DATA = auto()


async def discover(
    settings: NodeSettings, dependencies: NodeDependencies
) -> map_pb2.ClusterMap | None:
    """Returns the map of the existing cluster, or None if this node is to found the cluster.

    Waits until one of these outcomes is certain. Raises CannotStartYet if it finds two clusters.
    """
    reason = SEARCHING
    server = dependencies.bind(settings.listen)
    callers = CallerLog(lambda: reason, requires_certificate=settings.tls_files is not None)
    try:
        await server.start(callers.recording(refusing_handlers(lambda: reason)))
        cluster_map = await _search_for_cluster(settings, callers, dependencies.open_channel)
        if cluster_map is None:
            reason = READY_TO_FOUND
            await _wait_for_founders(settings, dependencies.open_channel)
        return cluster_map
    finally:
        await server.stop(None)


async def _search_for_cluster(
    settings: NodeSettings, callers: CallerLog, open_channel: OpenChannel
) -> map_pb2.ClusterMap | None:
    """Asks the other nodes until a cluster is found or all report that they are empty. A node that
    is not an initial node searches until the cluster exists."""
    empty: set[str] = set()
    attempts = count()
    while True:
        addresses = [*_other_founders(settings), *await _resolve(settings.join)]
        addresses += callers.calls.addresses.values()
        peers = await _probe_all(addresses, len(settings.initial_nodes), open_channel)
        with_data = [address for address, peer in peers.items() if peer is DiscoveryState.HAS_DATA]
        if cluster_map := await newest_map(with_data, open_channel):
            return cluster_map
        empty.update(
            at
            for at, peer in peers.items()
            if peer in (DiscoveryState.SEARCHING, DiscoveryState.FOUNDING)
        )
        unknown = sorted({*peers.keys() - empty, *with_data})
        if not unknown and settings.node_id in settings.initial_nodes:
            if callers.quiet_s >= CALLERS_WAIT_S:
                return None
            await asyncio.sleep(_PAUSE_S)
        else:
            await _pause(next(attempts), unknown or _other_founders(settings))


async def _wait_for_founders(settings: NodeSettings, open_channel: OpenChannel) -> None:
    """Waits until the other initial nodes have finished their search for a cluster."""
    waiting = _other_founders(settings)
    attempts = count()
    while True:
        peers = await _probe_all(waiting, len(settings.initial_nodes), open_channel)
        waiting = [
            at
            for at, peer in peers.items()
            if peer in (DiscoveryState.SILENT, DiscoveryState.SEARCHING)
        ]
        if not waiting:
            return
        await _pause(next(attempts), waiting)


def _other_founders(settings: NodeSettings) -> list[str]:
    return [at for name, at in settings.initial_nodes.items() if name != settings.node_id]


async def _pause(attempt: int, waiting_for: list[str]) -> None:
    if attempt % _ATTEMPTS_PER_WARNING == _ATTEMPTS_BEFORE_WARNING:
        _log.warning(
            "this node has no data: it waits until it finds its cluster, or until all nodes report"
            " that they are new",
            waiting_for=",".join(waiting_for),
        )
    await asyncio.sleep(_PAUSE_S)


async def _resolve(addresses: Iterable[str]) -> list[str]:
    """Replaces each host name with all of its IP addresses: one name may stand for many nodes."""
    resolved: list[str] = []
    for address in addresses:
        host, port = parse_address(address)
        try:
            ips = await resolve_host(host)
        except OSError, ValueError:
            resolved.append(address)  # counts as a silent node
        else:
            resolved.extend(f"[{ip}]:{port}" if ":" in ip else f"{ip}:{port}" for ip in ips)
    return resolved


async def _probe_all(
    addresses: list[str], founders: int, open_channel: OpenChannel
) -> Mapping[str, DiscoveryState]:
    peers = await asyncio.gather(*(_probe(at, founders, open_channel) for at in addresses))
    return dict(zip(addresses, peers, strict=True))


async def _probe(address: str, founders: int, open_channel: OpenChannel) -> DiscoveryState:
    """Requests the status of the node at `address`, and returns its discovery state. `founders` is
    the number of initial nodes.
    """
    try:
        status = await call_once(open_channel(address), STATUS, pb.StatusRequest(), _TIMEOUT_S)
    except CallFailed as error:
        steps = {SEARCHING: DiscoveryState.SEARCHING, READY_TO_FOUND: DiscoveryState.FOUNDING}
        return steps.get(error.details, DiscoveryState.SILENT)
    # Only a cluster assigns replica ids beyond those of its founders.
    is_member = bool(status.cluster_id) or status.replica_id > founders
    has_entries = any(replica.last_index for replica in status.replicas)
    return DiscoveryState.HAS_DATA if is_member or has_entries else DiscoveryState.FOUNDING
