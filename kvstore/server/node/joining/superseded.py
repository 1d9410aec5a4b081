"""Stops a node whose peers have become another cluster, as they do when a backup is restored.

Such a node can never serve again, but new clients could take their cluster map from it. The check
at startup (cluster_checks.py) misses it if the other cluster is down or does not list it.
"""

from __future__ import annotations

import asyncio
from typing import Final

from kvstore.client.transport.channel import GET_MAP, OpenChannel, try_call_nodes
from kvstore.cluster.ids import META_GROUP
from kvstore.cluster.partition.map import ClusterMap
from kvstore.errors import ConfigurationError
from kvstore.generated.kvstore.v1 import admin_pb2
from kvstore.server.node.joining.cluster_checks import cluster_of_majority, lists_node
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.replica.host import Host

_INTERVAL_MS: Final = 1000


class SupersededCheck:
    """Asks the voters of the meta group which cluster they run, while no majority is in contact."""

    def __init__(self, host: Host, settings: NodeSettings, open_channel: OpenChannel) -> None:
        self._host = host
        self._settings = settings
        self._open_channel = open_channel
        self._interval_ticks = max(1, _INTERVAL_MS // settings.tick_ms)
        self._task: asyncio.Task[None] | None = None

    def tick(self) -> None:
        """Starts a check if one is due. Call this after the host's tick."""
        own = self._host.meta.map
        if self._host.ticks % self._interval_ticks or own is None:
            return
        if (self._task is None or self._task.done()) and self._is_cut_off():
            self._task = asyncio.create_task(self._check(own))

    def close(self) -> None:
        """Cancels the check in progress."""
        if self._task is not None:
            self._task.cancel()

    def _is_cut_off(self) -> bool:
        return not self._host.admission.reaches_majority(self._host.replicas[META_GROUP])

    async def _check(self, own: ClusterMap) -> None:
        settings = self._settings
        voters = [n for n in own.nodes if n.replica in own.voters and n.node_id != settings.node_id]
        addresses, request = [node.address for node in voters], admin_pb2.GetMapRequest()
        responses = await try_call_nodes(self._open_channel, addresses, GET_MAP, request)
        foreign = {
            node.address: each
            for node, each in zip(voters, responses, strict=True)
            if each is not None and each.map.cluster_id != own.cluster_id
            if lists_node(each.map, node.node_id, node.address)
        }
        other = cluster_of_majority([*foreign.values()], len(own.voters))
        # An operator who wants to recover these data leaves the other cluster out of the settings.
        if other and foreign.keys() & settings.other_addresses and self._is_cut_off():
            self._host.fail(
                ConfigurationError(
                    f"the data in {settings.data_dir} belong to cluster {own.cluster_id}, but most"
                    f" of its nodes now run cluster {other}. Keep the data. Move them away, and"
                    " start with --rejoin, or with --join if that cluster does not list this node."
                    " To run `kvstore recover` on these data, name only this node in"
                    " --initial-nodes"
                )
            )
