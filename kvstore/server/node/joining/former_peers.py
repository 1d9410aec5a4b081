"""Watches the addresses of removed nodes, which clients and settings may still name.

| at such an address runs | this node |
| --- | --- |
| a node without data | calls it, so that it joins this cluster instead of founding another |
| a removed node with its old data | calls it, so that it learns of its removal, and exits |
| a separately recovered part of this cluster | refuses clients for as long as that part responds |
| lost nodes that have removed a survivor in turn | warns in its log and its status |

A node watches if its cluster was recovered, if it runs with `--auto-join`, or while the meta group
has no leader, since a recovery may then be near. It knows the addresses from its settings, and from
the time when it joined.
"""

from __future__ import annotations

import asyncio
from itertools import islice
from typing import Final

import structlog

from kvstore.client.transport.channel import GET_MAP, call_once
from kvstore.cluster.errors import STARTING
from kvstore.cluster.ids import META_GROUP, ReplicaId
from kvstore.cluster.partition.map import ClusterMap, InvalidMap
from kvstore.cluster.splits import describe_rival, describe_split
from kvstore.generated.kvstore.v1 import admin_pb2
from kvstore.net.status import CallFailed
from kvstore.net.wire.map import map_from_wire
from kvstore.server.node.dependencies import NodeDependencies, PeerLinks
from kvstore.server.node.joining.discovery import SEARCHING
from kvstore.server.node.local_member import LocalMember
from kvstore.server.node.peers import Peers
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.replica.host import Host

_INTERVAL_MS: Final = 1000
_TIMEOUT_S: Final = 1.0
_ADDRESSES_MAX: Final = 16
_WITHOUT_DATA: Final = (SEARCHING, "the cluster is still starting")
"""The messages with which a node that belongs to no cluster refuses to send a map."""

_log: Final = structlog.get_logger("kvstore.node")


class FormerPeers:
    """Periodically asks for the cluster map at the addresses of removed nodes."""

    def __init__(
        self,
        host: Host,
        peers: Peers,
        local_member: LocalMember,
        settings: NodeSettings,
        dependencies: NodeDependencies,
    ) -> None:
        self._host = host
        self._peers = peers
        self._known = local_member.addresses
        self._settings = settings
        self._dependencies = dependencies
        self._interval_ticks = max(1, _INTERVAL_MS // settings.tick_ms)
        self._ticks = 0
        self._task: asyncio.Task[None] | None = None
        self._links: PeerLinks | None = None
        self._called: dict[ReplicaId, tuple[str]] = {}
        self._split: str | None = None
        self._rival: str | None = None
        self.refusal = STARTING if host.meta.map and host.meta.map.recovery_index else ""
        """Why this node refuses calls on keys. A recovered node first looks for another part."""

    def tick(self) -> None:
        """Starts a check if one is due, and sends keep-alives to the nodes that it calls."""
        if self._links is not None:
            for replica in self._called:
                self._links.send(replica, ())
        cluster_map, is_due = self._host.meta.map, self._ticks % self._interval_ticks == 0
        self._ticks += 1
        if is_due and cluster_map is not None and (self._task is None or self._task.done()):
            addresses = self._addresses_to_watch(cluster_map)
            if addresses or self._called or self.warnings():
                self._task = asyncio.create_task(self._check(cluster_map, addresses))
            else:
                self.refusal = ""

    def warnings(self) -> list[str]:
        """Returns the warning for the node's status, if the cluster has split."""
        warning = self._split or self._rival
        return [warning] if warning else []

    async def close(self) -> None:
        """Cancels the check in progress, and closes all connections."""
        if self._task is not None:
            self._task.cancel()
        if self._links is not None:
            await self._links.close()

    def _addresses_to_watch(self, cluster_map: ClusterMap) -> dict[ReplicaId, str]:
        has_leader = self._host.replicas[META_GROUP].leader is not None
        if has_leader and not cluster_map.recovery_index and not self._settings.auto_join:
            return {}
        in_use = {node.address for node in cluster_map.nodes}
        former = (
            (replica, address)
            for replica, address in self._known.items()
            if cluster_map.has_replaced(replica) and address not in in_use
        )
        return dict(islice(former, _ADDRESSES_MAX))

    async def _check(self, own: ClusterMap, addresses: dict[ReplicaId, str]) -> None:
        found = await asyncio.gather(*map(self._fetch_map, addresses.values()))
        maps = [each for each in found if isinstance(each, ClusterMap)]
        split = next(filter(None, (describe_split(own, each) for each in maps)), None)
        rival = next(filter(None, (describe_rival(own, each) for each in maps)), None)
        if rival and not (split or self._rival):
            _log.critical("the cluster has split", reason=rival)
        if split and not self._split:
            _log.critical("the node refuses clients", reason=split)
        elif self._split and not split:
            _log.warning("the other part of the cluster no longer responds: the node serves again")
        self._split, self._rival, self.refusal = split, rival, split or ""
        self._call(
            {
                replica: (address,)
                for (replica, address), each in zip(addresses.items(), found, strict=True)
                if _must_learn_of(own, each)
            }
        )

    async def _fetch_map(self, address: str) -> ClusterMap | str:
        """Returns the cluster map of the node at `address`, or the reason why there is none."""
        channel = self._dependencies.open_channel(address)
        try:
            response = await call_once(channel, GET_MAP, admin_pb2.GetMapRequest(), _TIMEOUT_S)
            return map_from_wire(response.map)
        except CallFailed as error:
            return error.details
        except InvalidMap as problem:
            return str(problem)

    def _call(self, peers: dict[ReplicaId, tuple[str]]) -> None:
        """Keeps links to exactly `peers`. They are not members, so their refusals do not count."""
        self._called = peers
        if peers and self._links is None:
            self._links = self._dependencies.open_peer_links(
                self._peers.me,
                self._peers.handshake_for,
                lambda _refusal: None,
                self._dependencies.random,
            )
        if self._links is not None:
            self._links.set_peers(peers)


def _must_learn_of(own: ClusterMap, found: ClusterMap | str) -> bool:
    """Returns whether a node that has responded with `found` must learn of the cluster `own`.

    Nodes that a recovery has declared lost are left alone. A recovered copy of one volume would
    otherwise stop the cluster from which the copy was taken.
    """
    if isinstance(found, str):
        return found in _WITHOUT_DATA
    return (found.cluster_id, found.lineage) == (own.cluster_id, own.lineage) and (
        found.epoch < own.epoch
    )
