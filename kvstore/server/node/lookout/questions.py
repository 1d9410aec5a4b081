"""Gathers the facts from which a running node decides what to do (cluster/serving.py).

| the node asks | while |
| --- | --- |
| the other initial nodes | it has no cluster map, and may found a cluster |
| the voters of the meta group | it has no contact with a majority of them |
| the initial nodes that have never taken part | there are any |
| the addresses of removed nodes | it is recovered, has `--auto-join`, or knows no meta leader |
| all known addresses | its data are outdated |

Clients and settings may still name removed nodes. The node knows their addresses from its settings,
and from the time when it joined. It asks them without a leader because a recovery may then be near.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from itertools import islice
from typing import Final

from kvstore.client.admin.status_fetch import leaders_in
from kvstore.client.transport.channel import GET_MAP, STATUS, OpenChannel, call_once, try_call_nodes
from kvstore.cluster.ids import META_GROUP, ReplicaId
from kvstore.cluster.partition.map import ClusterMap, InvalidMap, NodeInfo
from kvstore.cluster.serving import Findings, OutdatedFacts, Process, ServingFacts
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.status import CallFailed
from kvstore.net.wire.map import map_from_wire
from kvstore.server.node.joining.arrival import newest_map
from kvstore.server.node.joining.cluster_checks import fetch_reports, other_initial_addresses
from kvstore.server.node.joining.discovery import SEARCHING
from kvstore.server.node.outdated.guard import OutdatedGuard
from kvstore.server.node.peers import Peers
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.replica.host import Host
from kvstore.server.service.admin.rejoin import why_groups_need
from kvstore.server.service.node_context import is_unused

_TIMEOUT_S: Final = 1.0
_FORMER_ADDRESSES_MAX: Final = 16
_WITHOUT_DATA: Final = (SEARCHING, "the cluster is still starting")
"""The messages with which a node that belongs to no cluster refuses to send a map."""


@dataclass(frozen=True, slots=True)
class Questions:
    """Asks other nodes whatever the state of this one makes relevant. It decides nothing."""

    host: Host
    peers: Peers
    guard: OutdatedGuard
    settings: NodeSettings
    first_addresses: Mapping[ReplicaId, str]
    """The addresses that the node knows from its settings, or from the time when it joined."""
    open_channel: OpenChannel
    uptime_s: Callable[[], float]

    async def gather(self, before: Findings, *, is_first: bool) -> ServingFacts:
        """Asks all nodes at once, and returns the facts.

        A node that has just started looks cut off, and may not have applied its log yet. So with
        `is_first`, it asks only what it must know before it serves.
        """
        own, settings = self.host.meta.map, self.settings
        reports, (unstarted, has_writes), former, outdated = await asyncio.gather(
            fetch_reports(self.open_channel, () if is_first else self._addresses_to_report(own)),
            self._ask_unstarted_nodes(own, before),
            self._ask_former_nodes(own),
            self._ask_as_outdated(own, is_due=self.guard.is_outdated and not is_first),
        )
        return ServingFacts(
            me=self.peers.me,
            name=settings.node_id,
            address=settings.advertised_address,
            data_dir=str(settings.data_dir),
            initial_nodes=settings.initial_nodes,
            other_addresses=settings.other_addresses,
            own=own,
            before=before,
            has_log=bool(self.host.replicas[META_GROUP].core.last_index),
            has_writes=has_writes,
            is_cut_off=self._is_cut_off(),
            absence=self.guard.refusal,
            outdated=outdated,
            reports=reports,
            unstarted=unstarted,
            former=former,
        )

    def _is_cut_off(self) -> bool:
        return not self.host.admission.reaches_majority(self.host.replicas[META_GROUP])

    def _addresses_to_report(self, own: ClusterMap | None) -> list[str]:
        """Returns the addresses of the nodes that may run a cluster in place of this one."""
        settings = self.settings
        if own is None:
            may_found = not (settings.join or settings.rejoin or self.guard.is_outdated)
            return other_initial_addresses(settings) if may_found else []
        if not self._is_cut_off():
            return []
        return [node.address for node in self._other_nodes(own) if node.replica in own.voters]

    def _other_nodes(self, own: ClusterMap) -> list[NodeInfo]:
        return [node for node in own.nodes if node.node_id != self.settings.node_id]

    async def _ask_unstarted_nodes(
        self, own: ClusterMap | None, before: Findings
    ) -> tuple[dict[str, str], bool]:
        """Returns the cluster ids of the initial nodes that have never taken part, by name, and
        whether this cluster has writes. The peers are asked for theirs only if that may matter."""
        if own is None:
            return {}, False
        nodes = own.unstarted_nodes
        clusters: dict[str, str] = {
            node.node_id: status.cluster_id
            for node, status in zip(nodes, await self._fetch_statuses(nodes), strict=True)
            if status is not None and status.node_id == node.node_id
        }
        may_refuse = before.stranger or {*clusters.values()} - {"", own.cluster_id}
        if before.has_data or not may_refuse or not is_unused(self.host):
            return clusters, not is_unused(self.host)
        # This node may hold only empty partitions.
        peers = [node.address for node in self._other_nodes(own) if node.incarnation]
        reports = (await fetch_reports(self.open_channel, peers)).values()
        return clusters, any(r.cluster_id == own.cluster_id and not r.is_unused for r in reports)

    async def _ask_former_nodes(self, own: ClusterMap | None) -> dict[ReplicaId, ClusterMap | None]:
        """Returns the maps at the addresses of removed nodes, and None for a node without data."""
        has_leader = self.host.replicas[META_GROUP].leader is not None
        if own is None or (has_leader and not own.recovery_index and not self.settings.auto_join):
            return {}
        in_use = {node.address for node in own.nodes}
        removed = (
            (replica, address)
            for replica, address in self.first_addresses.items()
            if own.has_replaced(replica) and address not in in_use
        )
        asked = dict(islice(removed, _FORMER_ADDRESSES_MAX))
        found = await asyncio.gather(*map(self._fetch_map, asked.values()))
        return {
            replica: None if isinstance(each, str) else each
            for replica, each in zip(asked, found, strict=True)
            if not isinstance(each, str) or each in _WITHOUT_DATA
        }

    async def _ask_as_outdated(
        self, own: ClusterMap | None, *, is_due: bool
    ) -> OutdatedFacts | None:
        """Finds out whether the cluster can do without this node, and who runs in its place."""
        if not is_due:
            return None
        me, newest = self.peers.me, own and await self._fetch_newest_map(own.cluster_id)
        if newest is None or newest.replica(me) is None:
            return OutdatedFacts(newest)
        earliest_s = self.uptime_s()
        responses = await self._fetch_statuses(newest.nodes)
        statuses = [each for each in responses if each and each.cluster_id == newest.cluster_id]
        holder = next((each for each in statuses if each.replica_id == me), None)
        leaders = leaders_in([each for each in statuses if each is not holder])
        return OutdatedFacts(
            newest,
            holder=Process.NONE if holder is None else self._process_of(holder, earliest_s),
            is_needed=bool(why_groups_need(newest, me, leaders)),
            was_called=bool(self.peers.refused_callers),
        )

    def _process_of(self, status: pb.StatusResponse, earliest_s: float) -> Process:
        """Returns whose `status` this is. Machines that boot together have similar uptimes, but
        only an outdated copy reports the refusal."""
        is_as_old = earliest_s <= status.uptime_s <= self.uptime_s()
        # The whole refusal is compared, because another outdated copy may have other evidence.
        is_own = is_as_old and self.guard.refusal in status.warnings
        return Process.THIS if is_own else Process.OTHER

    async def _fetch_newest_map(self, cluster_id: str) -> ClusterMap | None:
        peers = *self.peers.candidate_addresses(), *self.peers.refused_callers.values()
        known = dict.fromkeys((*peers, *self.settings.other_addresses))
        message = await newest_map(known, self.open_channel, cluster_id)
        try:
            return None if message is None else map_from_wire(message)
        except InvalidMap:
            return None

    async def _fetch_map(self, address: str) -> ClusterMap | str:
        """Returns the cluster map of the node at `address`, or the reason why there is none."""
        channel = self.open_channel(address)
        try:
            response = await call_once(channel, GET_MAP, pb.GetMapRequest(), _TIMEOUT_S)
            return map_from_wire(response.map)
        except CallFailed as error:
            return error.details
        except InvalidMap as problem:
            return str(problem)

    async def _fetch_statuses(self, nodes: Iterable[NodeInfo]) -> list[pb.StatusResponse | None]:
        addresses = [node.address for node in nodes]
        return await try_call_nodes(self.open_channel, addresses, STATUS, pb.StatusRequest())
