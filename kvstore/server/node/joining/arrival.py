"""Gathers the facts from which a starting node decides what to do (cluster/starting.py).

The arriving node asks for these facts itself, so its decision needs no feature level.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from kvstore.client.transport.channel import GET_MAP, STATUS, OpenChannel, call_once, try_call_nodes
from kvstore.cluster.errors import REJOINING
from kvstore.cluster.ids import META_GROUP
from kvstore.cluster.starting import Answer, Disk, Holder, StartFacts
from kvstore.errors import CannotStartYet
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.generated.kvstore.v1 import map_pb2
from kvstore.net.status import CallFailed
from kvstore.server.node.joining.callers import Calls
from kvstore.server.node.settings.settings import NodeSettings

_TIMEOUT_S: Final = 2.0


def own_facts(settings: NodeSettings, disk: Disk) -> StartFacts:
    """Returns what a node with these `settings` and this `disk` knows before it asks anyone."""
    return StartFacts(
        name=settings.node_id,
        address=settings.advertised_address,
        disk=disk,
        is_initial=settings.node_id in settings.initial_nodes,
        join=bool(settings.join),
        rejoin=settings.rejoin,
        auto_join=settings.auto_join,
        join_again=settings.join_again,
    )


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
    if clusters := _describe_two_clusters(maps):
        raise CannotStartYet(
            f"this node finds more than one cluster ({clusters}): stop the nodes of the wrong one,"
            " or name only nodes of the right one"
        )
    return max(maps.values(), key=_recency, default=None)


def _recency(cluster_map: map_pb2.ClusterMap) -> tuple[int, int]:
    return cluster_map.recovery_index, cluster_map.epoch


def _describe_two_clusters(maps: Mapping[str, map_pb2.ClusterMap]) -> str:
    """Lists the clusters of `maps`, which are keyed by their source. Empty if there is only one."""
    sources = {each.cluster_id: address for address, each in maps.items()}
    if len(sources) < 2:
        return ""
    return ", ".join(f"{address} runs {cluster_id}" for cluster_id, address in sources.items())


@dataclass(frozen=True, slots=True)
class Survey:
    """What a node without data has found out about its cluster."""

    facts: StartFacts
    members: Sequence[str] = ()
    """The addresses at which the node may ask to be admitted."""
    details: str = ""
    """What the addresses have answered, if they do not lead to one cluster."""


class ArrivalCheck:
    """Examines the cluster before each attempt of a node without data to be admitted."""

    def __init__(self, facts: StartFacts, open_channel: OpenChannel, calls: Calls) -> None:
        """`calls` are those of members to this node, and grow while it waits."""
        self._facts = facts
        self._open_channel = open_channel
        self._calls = calls
        self._silent: tuple[int, float] | None = None
        """The replica that holds this node's name, and since when it has been silent."""

    async def survey(self, endpoints: Sequence[str]) -> Survey:
        """Asks `endpoints` about this node. If none of them has a cluster map, as when they are all
        retired, asks the nodes that have called this one."""
        found = await self._fetch_maps(endpoints)
        if all(isinstance(each, str) for each in found.values()):
            found |= await self._fetch_maps([*self._calls.addresses.values()])
        maps = {at: each for at, each in found.items() if not isinstance(each, str)}
        silent, self._silent = self._silent, None
        facts = self._facts
        if not maps:
            problems = sorted(f"{at}: {why}" for at, why in found.items())
            return Survey(facts, details="; ".join(problems))
        if clusters := _describe_two_clusters(maps):
            return Survey(replace(facts, answer=Answer.TWO_CLUSTERS), details=clusters)
        newest = max(maps.values(), key=_recency)
        node = next((each for each in newest.nodes if each.node_id == facts.name), None)
        if node is None:
            return Survey(replace(facts, answer=Answer.UNLISTED), [*maps])
        self._silent = silent
        holder = await self._observe(node, newest.cluster_id, [*maps])
        is_reached = holder.address != facts.address or await self._is_reached(node)
        facts = replace(facts, answer=Answer.LISTED, holder=holder, is_reached=is_reached)
        return Survey(facts, [*maps])

    async def _fetch_maps(self, addresses: Sequence[str]) -> dict[str, map_pb2.ClusterMap | str]:
        responses = await asyncio.gather(*map(self._fetch_map, addresses))
        return dict(zip(addresses, responses, strict=True))

    async def _fetch_map(self, address: str) -> map_pb2.ClusterMap | str:
        """Returns the cluster map of the node at `address`, or the reason why there is none."""
        request = pb.GetMapRequest(with_current_addresses=True)
        try:
            return (await call_once(self._open_channel(address), GET_MAP, request, _TIMEOUT_S)).map
        except CallFailed as error:
            return error.details

    async def _is_reached(self, node: map_pb2.Node) -> bool:
        """Returns whether the address of `node` leads to this process. Behind NAT, only the calls
        of other nodes may show that."""
        if node.replica_id in self._calls.receivers:
            return True
        return await self._fetch_map(node.address) == REJOINING

    async def _observe(self, node: map_pb2.Node, cluster_id: str, members: Sequence[str]) -> Holder:
        """Finds out whether `node` runs, or for how long it has been silent.

        Time in which `members` have no leader does not count, because after an outage all nodes
        are starting.
        """
        addresses, now_s = [node.address, *members], asyncio.get_running_loop().time()
        responses = await try_call_nodes(self._open_channel, addresses, STATUS, pb.StatusRequest())
        statuses = [each for each in responses if each and each.cluster_id == cluster_id]
        is_running = any(each.replica_id == node.replica_id for each in statuses)
        has_leader = any(
            replica.group_id == META_GROUP and replica.leader_replica_id
            for status in statuses
            for replica in status.replicas
        )
        if not has_leader or self._silent is None or self._silent[0] != node.replica_id:
            self._silent = node.replica_id, now_s
        return Holder(node.address, is_running, now_s - self._silent[1])
