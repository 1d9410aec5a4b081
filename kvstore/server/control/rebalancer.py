"""Starts moves of partitions between nodes. Runs on the leader of the meta group.

The planner (cluster/partition/planner.py) decides which partitions move next. This module
collects the planner's input, and proposes the planner's commands, which change the cluster map.
Each Raft group then changes its own membership to match the map (membership.py).
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final, Protocol

import structlog

from kvstore.cluster.errors import ProposalRefused
from kvstore.cluster.ids import META_GROUP, GroupId, MemberId, ReplicaId, replica_of
from kvstore.cluster.levels import BASE_LEVEL
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.partition.planner import Plan, plan
from kvstore.cluster.partition.planner_state import (
    SILENT_AFTER_S,
    GroupReport,
    NodeObservation,
    PlannerSettings,
)
from kvstore.codec.routing import hash64
from kvstore.server.control.candidates import has_backlog
from kvstore.server.control.leader_balancer import applied_map
from kvstore.server.control.membership import reachable_lags
from kvstore.server.replica.host import Host
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.space import Space

_BUSY_PAUSE_S: Final = 1.0
_WAITING_PAUSE_S: Final = 5.0
_SETTLED_PAUSE_S: Final = 30.0
"""The pause between polls of all nodes. A map change, or a node that falls silent or returns,
triggers a poll at once.
"""
_MISSED_POLLS_MIN: Final = 3
"""A running node that has missed this many polls in a row is named as the reason for waiting."""
_EMPTY_PLAN: Final = Plan((), {})

_log: Final = structlog.get_logger("kvstore.node")


class ReportPoller(Protocol):
    """Polls nodes for reports on themselves and on the groups that they lead."""

    @property
    def count(self) -> int:
        """The number of finished polls, whether or not every node responded."""
        ...

    def start_poll(self) -> bool:
        """Starts polling all nodes for their status; returns False if a poll is still running."""
        ...

    def nodes(self) -> Mapping[ReplicaId, NodeObservation]:
        """Returns the report of each node."""
        ...

    def groups(self) -> Mapping[GroupId, GroupReport]:
        """Returns the report of each group that has a leader."""
        ...


class Rebalancer:
    """Polls the nodes, runs the planner on their reports, and proposes the resulting commands."""

    def __init__(
        self, host: Host, reports: ReportPoller, settings: PlannerSettings, ticks_per_s: float
    ) -> None:
        self._host = host
        self._reports = reports
        self.settings: Final = settings
        self._ticks_per_s = ticks_per_s
        self._pause_s = _BUSY_PAUSE_S
        self._polls_planned = 0
        """The value of `ReportPoller.count` when the last plan was made."""
        self._seen: object = None
        """The map's epoch and the silent nodes at the last poll. A change triggers a new poll."""
        self._polled_at = 0
        self._missed_polls: dict[ReplicaId, int] = {}
        self.last_plan = _EMPTY_PLAN
        """The last plan; empty if this node is not the meta leader."""
        self._settled_epoch = 0
        """The map epoch at which nothing was left to do; 0 if work may remain."""

    @property
    def is_settled(self) -> bool:
        """Whether the planner found nothing left to do for the newest cluster map."""
        cluster_map = self._host.meta.map
        return cluster_map is not None and cluster_map.epoch == self._settled_epoch

    def tick(self) -> None:
        """On the meta group's leader, polls the nodes when due, and plans and proposes partition
        moves after each poll. Call this after the host's tick."""
        host, cluster_map = self._host, self._host.meta.map
        if host.ticks % host.config.heartbeat_ticks:
            return
        is_raised = cluster_map is not None and cluster_map.level >= BASE_LEVEL
        if not host.replicas[META_GROUP].is_leader or cluster_map is None or not is_raised:
            self.last_plan, self._settled_epoch, self._seen = _EMPTY_PLAN, 0, None
            return
        if applied_map(host) is None:
            return
        if self._reports.count != self._polls_planned:
            self._polls_planned = self._reports.count
            self._plan(cluster_map)
        seen = cluster_map.epoch, tuple(host.contacts.suspects())
        elapsed_s = (host.ticks - self._polled_at) / self._ticks_per_s
        if (seen != self._seen or elapsed_s >= self._pause_s) and self._reports.start_poll():
            self._seen, self._polled_at = seen, host.ticks

    def _plan(self, cluster_map: ClusterMap) -> None:
        nodes = self._reports.nodes()
        new_plan = plan(cluster_map, nodes, self._reports.groups(), self.settings, hash64)
        new_plan = replace(new_plan, waiting={**self._late_reports(nodes), **new_plan.waiting})
        self._log_blocked(cluster_map, new_plan)
        self.last_plan = new_plan
        is_known = all(
            node.free_bytes is not None for node in nodes.values() if node.silent_s < SILENT_AFTER_S
        )
        is_moving = any(info.is_moving for info in cluster_map.partitions)
        is_busy = bool(new_plan.commands) or new_plan.is_busy or is_moving or not is_known
        self._settled_epoch = 0 if is_busy or new_plan.waiting else cluster_map.epoch
        self._pause_s = _WAITING_PAUSE_S if new_plan.waiting else _SETTLED_PAUSE_S
        if is_busy or new_plan.is_filling_up:
            self._pause_s = _BUSY_PAUSE_S
        for command in new_plan.commands:
            try:
                self._host.propose_meta(command)
            except ProposalRefused:
                return  # the rest is planned again later
            _log.info("the map is changed", command=command)

    def _late_reports(self, nodes: Mapping[ReplicaId, NodeObservation]) -> dict[ReplicaId, str]:
        """Counts a poll, and returns a reason for each running node that keeps missing polls."""
        self._missed_polls = {
            replica: self._missed_polls.get(replica, 0) + 1
            for replica, node in nodes.items()
            if node.free_bytes is None and node.is_responding
        }
        return {
            replica: "it runs, but has not reported its free space in time"
            for replica, count in self._missed_polls.items()
            if count >= _MISSED_POLLS_MIN
        }

    def _log_blocked(self, cluster_map: ClusterMap, new_plan: Plan) -> None:
        """Logs why the plan is waiting for a node, once per reason."""
        for replica, reason in new_plan.waiting.items():
            if self.last_plan.waiting.get(replica) != reason:
                node = cluster_map.replica(replica)
                _log.warning("waiting", node=node and node.node_id, reason=reason)


def ready_members(host: Host, replica: Replica) -> set[MemberId]:
    """Returns the members of the group that `replica` leads which are reachable, have caught up,
    and can store further entries."""
    lag_max = host.config.promotion_lag_max
    ready = {
        member
        for member, lag in reachable_lags(host, replica).items()
        if lag <= lag_max
        and host.contacts.accepts_entries(replica_of(member))
        and not has_backlog(host, replica.group, replica_of(member), replica.core.last_index - lag)
    }
    return ready - {replica.me} if host.space.space is Space.NONE else ready
