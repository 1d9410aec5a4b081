"""Answers `kvstore node ok-to-stop`: whether the cluster keeps serving without certain nodes."""

import asyncio
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import compress
from typing import Final, Protocol

from kvstore.client.admin.catching_up import INTERVAL_S, caught_up_quorums, node_reason
from kvstore.client.admin.health import describe_faulty_links, describe_groups
from kvstore.client.admin.status import ClusterStatus, nodes_without_zone, zones_of
from kvstore.client.dispatch.core import ClientCore
from kvstore.client.transport.channel import STATUS
from kvstore.cluster.ids import META_GROUP, GroupId, NodeId, partition_of
from kvstore.cluster.survival import Quorum, groups_without_majority, tolerated_failures
from kvstore.errors import InvalidArgument, Unavailable
from kvstore.generated.kvstore.v1.admin_pb2 import StatusRequest
from kvstore.net.status import CallFailed

_LISTED_MAX: Final = 16
_SYNC_TIMEOUT_S: Final = 3.5
"""A node waits 2 s for its disk. The rest is for the network."""


class _Client(Protocol):
    @property
    def _core(self) -> ClientCore: ...

    async def status(self) -> ClusterStatus: ...


@dataclass(frozen=True, slots=True)
class StopVerdict:
    """What would happen if some nodes stopped now."""

    nodes: tuple[NodeId, ...]
    addresses: tuple[str, ...]
    """The addresses of `nodes`, which show an operator which cluster has answered."""
    groups: tuple[GroupId, ...]
    """The Raft groups that would have no majority."""
    reasons: tuple[str, ...]
    """Why the remaining replicas of those groups are not enough."""

    @property
    def is_ok(self) -> bool:
        """Whether all groups would keep serving."""
        return not self.groups

    def describe(self) -> str:
        """Returns the verdict as one line."""
        names = ", ".join(self.nodes) or "the zone"
        if self.is_ok:
            return f"ok to stop {names} at {', '.join(each or '-' for each in self.addresses)}"
        numbers = [str(partition_of(group)) for group in self.groups if group != META_GROUP]
        listed = " ".join(numbers[:_LISTED_MAX]) + (" ..." if numbers[_LISTED_MAX:] else "")
        effect = f"not ok to stop {names}: {describe_groups(self.groups)} would have no majority"
        return "; ".join([f"{effect} (partitions: {listed})" if listed else effect, *self.reasons])


@dataclass(frozen=True, slots=True)
class StopCheck:
    """The question whether `nodes`, and all nodes of `zones`, may stop together."""

    nodes: Sequence[str] = ()
    zones: Sequence[str] = ()

    async def ask(self, client: _Client) -> StopVerdict:
        """Returns the verdict. Raises InvalidArgument for an unknown node or zone."""
        synced = await self._sync_disks(client)
        first = await client.status()
        if (verdict := self._judge(first, first, synced)).is_ok:
            return verdict
        await asyncio.sleep(INTERVAL_S)  # followers of a busy leader always lag within one status
        return self._judge(first, await client.status(), synced)

    async def wait(self, client: _Client, report: Callable[[str], None]) -> StopVerdict:
        """Asks until the answer is yes. Calls `report` whenever the reason for waiting changes."""
        reported = ""
        while True:
            try:
                if (verdict := await self.ask(client)).is_ok:
                    return verdict
                reason = verdict.describe()
            except Unavailable as problem:
                reason = str(problem)
                await asyncio.sleep(INTERVAL_S)
            if reason != reported:
                report(reported := reason)

    async def _sync_disks(self, client: _Client) -> frozenset[NodeId]:
        """Has the other nodes sync their disks, and returns those that finish. An idle disk can
        hang unnoticed."""
        dispatcher, _ = await client._core.begin_with_fresh_map(None)

        async def syncs(address: str) -> bool:
            request = StatusRequest(sync_disk=True)
            try:
                await dispatcher.cluster.connections.to(address).call(
                    STATUS, request, _SYNC_TIMEOUT_S
                )
            except CallFailed:
                return False
            return True

        nodes = [node for node in dispatcher.cluster.map.nodes if node.node_id not in self.nodes]
        have_synced = await asyncio.gather(*(syncs(node.address) for node in nodes))
        return frozenset(node.node_id for node in compress(nodes, have_synced))

    def _judge(
        self, before: ClusterStatus, now: ClusterStatus, synced: frozenset[NodeId]
    ) -> StopVerdict:
        """Returns the verdict for the status `now`. The remaining replicas must be on `synced`
        nodes, and must have applied what the earlier status `before` shows as committed."""
        stopped, quorums = self._stopped_nodes(now), caught_up_quorums(before, now)
        named = {node.node_id: node.address for node in now.nodes if node.node_id in stopped}
        verdict = partial(StopVerdict, tuple(named), tuple(named.values()))
        if now.split or now.frozen_nodes:
            return verdict(tuple(quorums), (now.split or "a recovery is unfinished",))
        doubts = {
            node.node_id: f"{node.node_id} did not sync its disk in time"
            for node in now.nodes
            if node.is_reachable and node.node_id not in synced
        }
        for name in nodes_without_zone(now) if self.zones else ():
            doubts[name] = f"{name} has no zone, and may stop too: restart it with --zone"
        halted = groups_without_majority(quorums, stopped.union(doubts))
        lost = {group: quorums[group] for group in halted}
        return verdict(halted, tuple(_reasons(now, lost, stopped, doubts)))

    def _stopped_nodes(self, status: ClusterStatus) -> frozenset[NodeId]:
        zones = zones_of(status)
        _require_known("node", self.nodes, [node.node_id for node in status.nodes])
        if status.meta.lag is not None:  # without its leader's response, the answer is no anyway
            _require_known("zone", self.zones, zones)
        in_zones = (zones.get(zone, ()) for zone in self.zones)
        return frozenset(map(NodeId, self.nodes)).union(*in_zones)


def _require_known(kind: str, names: Sequence[str], known: Collection[str]) -> None:
    for name in names:
        if name not in known:
            has = ", ".join(known) or "no zones (see kvstore serve --zone)"
            raise InvalidArgument(f"there is no {kind} {name!r} in this cluster; it has {has}")


def _reasons(
    status: ClusterStatus,
    lost: Mapping[GroupId, Quorum],
    stopped: frozenset[NodeId],
    doubts: Mapping[NodeId, str],
) -> Iterator[str]:
    """Yields why the groups in `lost` have no majority without the nodes in `stopped`.

    `doubts` says why further nodes count as down.
    """
    voters = [each.voter_sets[0] for each in lost.values()]
    if any(len(each & stopped) > tolerated_failures(len(each)) for each in voters):
        yield "too few of their replicas are on other nodes"
    needed = {node for each in lost.values() for node in each.nodes - stopped}
    behind = {node for each in lost.values() if each.ready for node in each.nodes - each.ready}
    for node in status.nodes:
        lags = f"{node.node_id} has not caught up" if node.node_id in behind else ""
        reason = node_reason(status, node) or doubts.get(node.node_id, lags)
        if node.node_id in needed and reason:
            yield reason
    if leaderless := [group for group, each in lost.items() if not each.ready]:
        yield f"no working leader responds for {describe_groups(leaderless)}"
    if any(each.possible_sets or each.voter_sets[1:] for each in lost.values()):
        yield "replicas are moving"
    if any(each.cut_links for each in lost.values()):
        yield describe_faulty_links(status)
