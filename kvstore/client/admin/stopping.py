"""Answers `kvstore node ok-to-stop`: whether the cluster keeps serving without certain nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kvstore.client.admin.catching_up import INTERVAL_S, caught_up_quorums, node_reason
from kvstore.client.admin.health import describe_faulty_links, describe_groups
from kvstore.client.admin.status import ClusterStatus, zones_of
from kvstore.cluster.ids import META_GROUP, GroupId, NodeId, partition_of
from kvstore.cluster.survival import Quorum, groups_without_majority, tolerated_failures
from kvstore.errors import InvalidArgument, Unavailable

_LISTED_MAX: Final = 16

_FetchStatus = Callable[[], Awaitable[ClusterStatus]]


@dataclass(frozen=True, slots=True)
class StopVerdict:
    """What would happen if some nodes stopped now."""

    nodes: tuple[NodeId, ...]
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
            return f"ok to stop {names}"
        numbers = [str(partition_of(group)) for group in self.groups if group != META_GROUP]
        listed = " ".join(numbers[:_LISTED_MAX]) + (" ..." if numbers[_LISTED_MAX:] else "")
        effect = f"not ok to stop {names}: {describe_groups(self.groups)} would have no majority"
        return "; ".join([f"{effect} (partitions: {listed})" if listed else effect, *self.reasons])


@dataclass(frozen=True, slots=True)
class StopCheck:
    """The question whether `nodes`, and all nodes of `zones`, may stop together."""

    nodes: Sequence[str] = ()
    zones: Sequence[str] = ()

    async def ask(self, status: _FetchStatus) -> StopVerdict:
        """Returns the verdict. Raises InvalidArgument for an unknown node or zone."""
        first = await status()
        if (verdict := self.judge(first, first)).is_ok:
            return verdict
        await asyncio.sleep(INTERVAL_S)  # followers of a busy leader always lag within one status
        return self.judge(first, await status())

    async def wait(self, status: _FetchStatus, report: Callable[[str], None]) -> StopVerdict:
        """Asks until the answer is yes. Calls `report` whenever the reason for waiting changes."""
        reported = ""
        while True:
            try:
                if (verdict := await self.ask(status)).is_ok:
                    return verdict
                reason = verdict.describe()
            except Unavailable as problem:
                reason = str(problem)
                await asyncio.sleep(INTERVAL_S)
            if reason != reported:
                report(reported := reason)

    def judge(self, before: ClusterStatus, now: ClusterStatus) -> StopVerdict:
        """Returns the verdict for the status `now`. The remaining replicas must have applied what
        the earlier status `before` shows as committed."""
        stopped, quorums = self._stopped_nodes(now), caught_up_quorums(before, now)
        names = tuple(node.node_id for node in now.nodes if node.node_id in stopped)
        if now.split or now.frozen_nodes:
            return StopVerdict(names, tuple(quorums), (now.split or "a recovery is unfinished",))
        lost = {group: quorums[group] for group in groups_without_majority(quorums, stopped)}
        return StopVerdict(names, tuple(lost), tuple(_reasons(now, lost, stopped)))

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
    status: ClusterStatus, lost: Mapping[GroupId, Quorum], stopped: frozenset[NodeId]
) -> Iterator[str]:
    """Yields why the groups in `lost` have no majority without the nodes in `stopped`."""
    voters = [each.voter_sets[0] for each in lost.values()]
    if any(len(each & stopped) > tolerated_failures(len(each)) for each in voters):
        yield "too few of their replicas are on other nodes"
    needed = {node for each in lost.values() for node in each.nodes - stopped}
    behind = {node for each in lost.values() if each.ready for node in each.nodes - each.ready}
    for node in status.nodes:
        lags = f"{node.node_id} has not caught up" if node.node_id in behind else ""
        if node.node_id in needed and (reason := node_reason(status, node) or lags):
            yield reason
    if leaderless := [group for group, each in lost.items() if not each.ready]:
        yield f"no working leader responds for {describe_groups(leaderless)}"
    if any(each.possible_sets or each.voter_sets[1:] for each in lost.values()):
        yield "replicas are moving"
    if any(each.cut_links for each in lost.values()):
        yield describe_faulty_links(status)
