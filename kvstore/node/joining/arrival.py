"""Decides whether a node without data may ask for a replica id, and whom it may ask.

Such a node cannot prove who it is. It may be a retired machine that has booted with stale settings,
so it never picks one of two clusters, and never takes the name of a node that only stalls.

The machine that arrives gives way. Old data prove that a machine is retired, so its node exits. An
empty machine proves nothing: a replacement and a reinstalled old machine look alike. It therefore
takes a name from another address only after 15 s of silence, and exits if the holder responds. The
arriving node makes these checks, so they need no feature level.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from kvstore.client.transport.channel import GET_MAP, STATUS, OpenChannel, call_once, try_call_nodes
from kvstore.cluster.ids import META_GROUP
from kvstore.errors import CannotStartYet, ConfigurationError, Unavailable
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.generated.kvstore.v1 import map_pb2
from kvstore.net.status import CallFailed
from kvstore.node.settings.settings import NodeSettings

TAKEOVER_SILENCE_S: Final = 15.0
"""How long a node must be silent before a machine at another address may take its name. That is
longer than a usual restart or live migration."""
_TIMEOUT_S: Final = 2.0


async def newest_map(
    addresses: Iterable[str], open_channel: OpenChannel, cluster_id: str | None = None
) -> map_pb2.ClusterMap | None:
    """Returns the newest map of the cluster `cluster_id` at `addresses`, or None if there is none.

    Without `cluster_id`, raises CannotStartYet if the addresses lead to several clusters.
    """
    addresses, request = list(addresses), pb.GetMapRequest(with_current_addresses=True)
    responses = await try_call_nodes(open_channel, addresses, GET_MAP, request)
    maps = {
        address: each.map
        for address, each in zip(addresses, responses, strict=True)
        if each is not None and cluster_id in (None, each.map.cluster_id)
    }
    if ambiguity := _describe_two_clusters(maps):
        raise CannotStartYet(ambiguity)
    return max(maps.values(), key=_recency, default=None)


def _recency(cluster_map: map_pb2.ClusterMap) -> tuple[int, int]:
    return cluster_map.recovery_index, cluster_map.epoch


def _describe_two_clusters(maps: Mapping[str, map_pb2.ClusterMap]) -> str:
    """Returns advice if `maps`, by the address of their source, differ in their cluster, or ""."""
    sources = {each.cluster_id: address for address, each in maps.items()}
    if len(sources) < 2:
        return ""
    found = ", ".join(f"{address} runs {cluster_id}" for cluster_id, address in sources.items())
    return (
        f"this node finds more than one cluster ({found}): stop the nodes of the wrong one, or"
        " name only nodes of the right one"
    )


def name_in_use_error(holder: map_pb2.Node, settings: NodeSettings) -> ConfigurationError:
    """Returns the error for a machine whose name belongs to `holder`, at another address."""
    return ConfigurationError(
        f"node {holder.node_id} is at {holder.address}, and this machine, at"
        f" {settings.advertised_address}, must not displace it. If this machine is retired, disable"
        " its service. To add it, give it another --node-id, an empty directory and --join. To"
        f" replace {holder.address}, stop the node there, and let this one rejoin on an empty"
        " directory"
    )


class ArrivalCheck:
    """Examines the cluster before each attempt of a node without data to rejoin."""

    def __init__(self, settings: NodeSettings, open_channel: OpenChannel) -> None:
        self._settings = settings
        self._open_channel = open_channel
        self._silent: tuple[int, float] | None = None
        """The replica that holds this node's name, and since when it has been silent."""

    async def select(self, endpoints: Sequence[str]) -> Sequence[str]:
        """Returns those of `endpoints` that the node may ask now.

        Raises Unavailable if the node must wait, and ConfigurationError if its name is in use.
        """
        responses = await asyncio.gather(*map(self._fetch_map, endpoints))
        found = dict(zip(endpoints, responses, strict=True))
        maps = {at: each for at, each in found.items() if not isinstance(each, str)}
        silent, self._silent = self._silent, None
        if not maps:
            raise Unavailable("; ".join(sorted(f"{at}: {why}" for at, why in found.items())))
        if ambiguity := _describe_two_clusters(maps):
            raise Unavailable(ambiguity)
        newest = max(maps.values(), key=_recency)
        name, address = self._settings.node_id, self._settings.advertised_address
        for node in newest.nodes:
            if node.node_id == name and node.address != address:
                self._silent = silent
                await self._require_silence(node, newest.cluster_id, [*maps])
        return [*maps]

    async def _fetch_map(self, address: str) -> map_pb2.ClusterMap | str:
        """Returns the cluster map of the node at `address`, or the reason why there is none."""
        request = pb.GetMapRequest(with_current_addresses=True)
        try:
            return (await call_once(self._open_channel(address), GET_MAP, request, _TIMEOUT_S)).map
        except CallFailed as error:
            return error.details

    async def _require_silence(
        self, holder: map_pb2.Node, cluster_id: str, members: Sequence[str]
    ) -> None:
        """Raises unless `holder` has been silent for long, while `members` had a leader.

        Time without a leader does not count, because after an outage all nodes are starting.
        """
        addresses, now_s = [holder.address, *members], asyncio.get_running_loop().time()
        responses = await try_call_nodes(self._open_channel, addresses, STATUS, pb.StatusRequest())
        statuses = [each for each in responses if each and each.cluster_id == cluster_id]
        if any(each.replica_id == holder.replica_id for each in statuses):
            raise name_in_use_error(holder, self._settings)
        has_leader = any(
            replica.group_id == META_GROUP and replica.leader_replica_id
            for status in statuses
            for replica in status.replicas
        )
        if not has_leader or self._silent is None or self._silent[0] != holder.replica_id:
            self._silent = holder.replica_id, now_s
        if now_s - self._silent[1] < TAKEOVER_SILENCE_S:
            raise Unavailable(
                f"node {holder.node_id} at {holder.address} may only be stalling: this node"
                f" replaces it once a majority has run without it for {TAKEOVER_SILENCE_S:.0f} s"
            )
