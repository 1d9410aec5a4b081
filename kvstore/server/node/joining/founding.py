"""Detects a cluster that is founded, or about to be, beside the one that the operator meant.

A majority of the initial nodes can found a cluster. So if an operator grows a stopped cluster by
listing more initial nodes, the new nodes may found a second one. That shows only when an old node
is back. The second cluster then refuses clients if it is empty. If it has data, it only warns,
because it may have been restored from a backup to replace the first.

A node checks for an existing cluster before it creates one. Otherwise two new nodes beside a
running cluster of one would form a second cluster.
"""

from __future__ import annotations

import asyncio
from typing import Final

import structlog

from kvstore.client.transport.channel import GET_MAP, STATUS, OpenChannel, try_call_nodes
from kvstore.cluster.errors import FOUNDED_BY_MISTAKE, STARTING
from kvstore.cluster.ids import META_GROUP
from kvstore.cluster.partition.map import ClusterMap, NodeInfo
from kvstore.errors import ConfigurationError
from kvstore.generated.kvstore.v1 import admin_pb2
from kvstore.server.node.joining.cluster_checks import check_no_other_cluster
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.replica.host import Host
from kvstore.server.service.node_context import is_unused

_INTERVAL_MS: Final = 1000

_log: Final = structlog.get_logger("kvstore.node")


class FoundingCheck:
    """Periodically asks the initial nodes that have never taken part which cluster they are in."""

    def __init__(self, host: Host, settings: NodeSettings, open_channel: OpenChannel) -> None:
        self._host = host
        self._settings = settings
        self._open_channel = open_channel
        self._interval_ticks = max(1, _INTERVAL_MS // settings.tick_ms)
        self._task: asyncio.Task[None] | None = None
        self._stranger: NodeInfo | None = None
        """An initial node that has responded from another cluster."""
        self._warning = ""
        self._has_data = False
        self.refusal = STARTING if host.meta.map and host.meta.map.unstarted_nodes else ""
        """Why this node refuses calls on keys; empty if it serves them."""

    def tick(self) -> None:
        """Starts a check if one is due. Call this after the host's tick."""
        if self._host.ticks % self._interval_ticks and self.refusal != STARTING:
            return
        cluster_map = self._host.meta.map
        if self._task is not None and not self._task.done():
            return
        if cluster_map is None:
            if not (self._settings.join or self._settings.rejoin):
                self._task = asyncio.create_task(self._check_before_founding())
        elif self.refusal or self._stranger or cluster_map.unstarted_nodes:
            self._task = asyncio.create_task(self._check(cluster_map))

    def warnings(self) -> list[str]:
        """Returns the warning for the node's status, if an initial node runs another cluster."""
        return [self._warning] if self._stranger else []

    def close(self) -> None:
        """Cancels the check in progress."""
        if self._task is not None:
            self._task.cancel()

    async def _check_before_founding(self) -> None:
        try:
            await check_no_other_cluster(self._settings, self._open_channel)
        except ConfigurationError as problem:
            if not self._host.replicas[META_GROUP].core.last_index:
                self._host.fail(problem)

    async def _check(self, own: ClusterMap) -> None:
        # An empty cluster keeps refusing, so that clients do not come here while the stranger
        # restarts.
        if not (self.refusal and self._stranger in own.unstarted_nodes):
            await self._find_stranger(own)
        if self._stranger and not self._has_data:
            self._has_data = not is_unused(self._host) or await self._peers_have_data(own)
        logged, self.refusal = self.refusal, "" if self._has_data else self._warning
        if self.refusal not in ("", logged):
            _log.critical("the node refuses clients", reason=self.refusal)

    async def _find_stranger(self, own: ClusterMap) -> None:
        nodes = own.unstarted_nodes
        addresses, request = [node.address for node in nodes], admin_pb2.StatusRequest()
        responses = await try_call_nodes(self._open_channel, addresses, STATUS, request)
        logged, self._stranger, self._warning = self._warning, None, ""
        for node, status in zip(nodes, responses, strict=True):
            if status is None or status.node_id != node.node_id:
                continue
            if status.cluster_id not in ("", own.cluster_id):
                self._stranger, self._warning = node, _describe(own, node, status.cluster_id)
                if self._warning != logged:
                    _log.warning("an initial node runs another cluster", reason=self._warning)
                return

    async def _peers_have_data(self, own: ClusterMap) -> bool:
        """Returns whether another node has writes. This one may hold only empty partitions."""
        peers = [node for node in own.nodes if node.node_id != self._settings.node_id]
        addresses, request = [n.address for n in peers if n.incarnation], admin_pb2.GetMapRequest()
        return any(
            each is not None and each.map.cluster_id == own.cluster_id and not each.is_unused
            for each in await try_call_nodes(self._open_channel, addresses, GET_MAP, request)
        )


def _describe(own: ClusterMap, stranger: NodeInfo, cluster_id: str) -> str:
    name, address = stranger.node_id, stranger.address
    names = ", ".join(node.node_id for node in own.nodes if node.incarnation)
    return (
        f"{FOUNDED_BY_MISTAKE}: the initial node {name} at {address} belongs to cluster"
        f" {cluster_id}. Back up both clusters, each through its own endpoints. To go on with the"
        f" data of {name}, restart {names} with empty directories and --join {address}. To go on"
        f" with the data of {names}, restart {name} with an empty directory and their"
        " --initial-nodes"
    )
