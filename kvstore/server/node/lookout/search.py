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

from collections.abc import Mapping, Sequence
from typing import Final

import structlog

from kvstore.client.transport.channel import GET_MAP, OpenChannel, try_call_nodes
from kvstore.cluster.ids import META_GROUP, ReplicaId
from kvstore.generated.kvstore.v1 import admin_pb2
from kvstore.server.node.peers import Peers
from kvstore.server.replica.host import Host

_SEARCHES_PER_WARNING: Final = 20
"""The warning that no node responds is repeated after this many failed searches."""
_LOOKS_PER_SILENT_SEARCH: Final = 5
"""The leader searches for silent nodes this rarely, because most of them are simply down."""

_log: Final = structlog.get_logger("kvstore.node")


class AddressSearch:
    """Asks other nodes for the current addresses of unreachable peers."""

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
        self._looks = 0
        self._failures = 0

    async def run(self) -> None:
        """Searches if there is a reason to. Call this once a second."""
        cluster_map, is_heard = self._host.meta.map, self._host.contacts.is_alive
        self._looks += 1
        if cluster_map is None:
            return
        if 2 * sum(map(is_heard, cluster_map.voters)) <= len(cluster_map.voters):
            await self._search_all_nodes(cluster_map.cluster_id)
            return
        self._failures = 0
        is_due = self._looks % _LOOKS_PER_SILENT_SEARCH == 0
        if is_due and self._host.replicas[META_GROUP].is_leader:
            silent = {n.replica: n.address for n in cluster_map.nodes if not is_heard(n.replica)}
            if silent:
                await self._search_silent_nodes(cluster_map.cluster_id, silent)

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
