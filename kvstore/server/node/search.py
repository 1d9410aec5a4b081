"""Rediscovers the addresses of peers, which may have changed while this node was down.

While this node cannot reach a majority, it contacts every address that it knows. It asks for
the addresses of the other nodes, and for the voters of the meta group.

The leader of the meta group also asks for the addresses of nodes that have gone silent. This is
needed because only the leader records addresses in the cluster map. A node that returns at a
new address may not know the leader yet, so it may have announced its address only to other
nodes.

Connecting to all nodes instead of asking for the voters would be unsafe. A process started on a
copy of a running node's data would then reach peers that have no contact with the original, and
they would accept the copy.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final

import structlog

from kvstore.client.transport.channel import GET_MAP, OpenChannel, try_call_nodes
from kvstore.cluster.ids import META_GROUP, ReplicaId
from kvstore.cluster.partition.map import ClusterMap
from kvstore.generated.kvstore.v1 import admin_pb2
from kvstore.server.node.peers import Peers
from kvstore.server.replica.host import Host

_SEARCHES_PER_WARNING: Final = 20
"""The warning that no node responds is repeated after this many failed searches."""
_SILENT_SEARCH_TIMEOUTS: Final = 4
"""The election timeouts between the leader's searches for silent nodes, most of which are simply
down."""

_log: Final = structlog.get_logger("kvstore.node")


class AddressSearch:
    """Periodically asks other nodes for the current addresses of unreachable peers."""

    def __init__(
        self,
        host: Host,
        peers: Peers,
        configured_addresses: Sequence[str],
        open_channel: OpenChannel,
    ) -> None:
        """`configured_addresses` are the addresses of other nodes that the settings name."""
        self._host = host
        self._peers = peers
        self._configured_addresses = configured_addresses
        self._open_channel = open_channel
        self._task: asyncio.Task[None] | None = None
        self._failures = 0

    def tick(self) -> None:
        """Starts a search if one is due. Call after the host's tick."""
        cluster_map, config = self._host.meta.map, self._host.config
        if self._host.ticks % config.election_ticks_max or cluster_map is None:
            return
        if self._task is not None and not self._task.done():
            return
        reachable = sum(map(self._host.contacts.is_alive, cluster_map.voters))
        if 2 * reachable > len(cluster_map.voters):
            self._failures = 0
            silent = self._silent_nodes_to_search(cluster_map)
            if not silent:
                return
            search = self._search_silent_nodes(cluster_map.cluster_id, silent)
        else:
            search = self._search_all_nodes(cluster_map.cluster_id)
        self._task = asyncio.get_running_loop().create_task(search)

    def close(self) -> None:
        """Cancels the search in progress."""
        if self._task is not None:
            self._task.cancel()

    def _silent_nodes_to_search(self, cluster_map: ClusterMap) -> dict[ReplicaId, str]:
        """Returns the unresponsive nodes to search for, with their addresses in the map.

        The result is empty unless this node leads the meta group and a search is due.
        """
        host = self._host
        is_time = host.ticks % (_SILENT_SEARCH_TIMEOUTS * host.config.election_ticks_max) == 0
        if not is_time or not host.replicas[META_GROUP].is_leader:
            return {}
        is_heard = host.contacts.is_alive
        return {
            node.replica: node.address for node in cluster_map.nodes if not is_heard(node.replica)
        }

    async def _search_silent_nodes(self, cluster_id: str, silent: Mapping[ReplicaId, str]) -> None:
        """Asks the reachable peers whether they know newer addresses for the `silent` nodes."""
        others = [
            address
            for replica, address in self._peers.addresses().items()
            if replica not in silent and address != self._peers.own_address
        ]
        for each in await self._fetch_maps(cluster_id, others):
            reported = _addresses_in(each)
            # Most responses only repeat the map, and must not overwrite a newer address.
            self._peers.learn_addresses(
                {key: at for key, at in reported.items() if silent.get(key, at) != at}
            )

    async def _fetch_maps(
        self, cluster_id: str, addresses: list[str]
    ) -> list[admin_pb2.GetMapResponse]:
        """Fetches the cluster map from each of `addresses`, with the addresses now in use."""
        request = admin_pb2.GetMapRequest(with_current_addresses=True)
        responses = await try_call_nodes(self._open_channel, addresses, GET_MAP, request)
        return [each for each in responses if each and each.map.cluster_id == cluster_id]

    async def _search_all_nodes(self, cluster_id: str) -> None:
        """Asks every known address for the nodes' current addresses and the meta group's voters.
        Warns periodically if no node responds.
        """
        candidates = dict.fromkeys(
            (*self._peers.candidate_addresses(), *self._configured_addresses)
        )
        tried = [address for address in candidates if address != self._peers.own_address]
        responses = await self._fetch_maps(cluster_id, tried)
        for each in responses:
            self._peers.learn_addresses(_addresses_in(each))
            if all(node.replica_id != self._peers.me for node in each.map.nodes):
                # The responder's map predates this node, and `kvstore recover` must find both.
                for node in each.map.nodes:
                    self._peers.record_forwarded_call(node.address)
        if responses:
            newest = max(responses, key=lambda each: each.map.epoch)
            self._peers.learn_voters(map(ReplicaId, newest.meta_voter_ids))
            self._failures = 0
            return
        if self._failures % _SEARCHES_PER_WARNING == 1:
            _log.warning(
                "no other node of the cluster answers: if they have new addresses, name one in"
                " initial-nodes",
                tried=tried,
            )
        self._failures += 1


def _addresses_in(response: admin_pb2.GetMapResponse) -> dict[ReplicaId, str]:
    return {ReplicaId(node.replica_id): node.address for node in response.map.nodes}
