"""Builds the JSON that the page shows (docs/operate/monitoring.md). Pure."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict
from itertools import chain
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from kvstore.client.admin.callers import Caller
from kvstore.client.admin.health import (
    describe_faulty_links,
    describe_survival,
)
from kvstore.client.admin.hot_keys import HotKey
from kvstore.client.admin.security import security_of
from kvstore.client.admin.status import ClusterStatus, GroupStatus, NodeStatus
from kvstore.cluster.errors import BAD_LINKS, REJOINING
from kvstore.cluster.ids import NodeId
from kvstore.codec.text import to_cell
from kvstore.dashboard.activity import OPERATION_KINDS, ClusterActivity, NodeActivity
from kvstore.dashboard.event_log import ClusterEvent
from kvstore.dashboard.observer import PollResult

_FRESH_S: Final = 30.0
"""A node's figures are not shown as current once they are older than this."""
_SHOWN_S: Final = 900.0
"""How far back the charts and the count of refusals reach."""
_KEY_BYTES_SHOWN: Final = 200


def page_state(
    poll: PollResult, intervals: Sequence[ClusterActivity], events: Iterable[ClusterEvent]
) -> dict[str, Any]:
    """Builds the JSON for the dashboard's page: health, events, nodes, partitions and hot spots.

    `intervals` comes from `shown_intervals`. The charts' data come from `chart_rows`.
    """
    status = poll.status
    state: dict[str, Any] = {
        "at_s": poll.at_s,
        "known_at_s": poll.known_at_s,
        "is_silent": poll.problem is not None,
        "observed_s": round(sum(each.duration_s for each in intervals)),
        "verdict": asdict(poll.verdict),
        "events": [asdict(event) for event in reversed([*events])],
        "refusals": count_refusals(intervals),
        "cluster": None,
    }
    if status is None:
        return state
    last = intervals[-1] if intervals and poll.at_s - intervals[-1].at_s < _FRESH_S else None
    activity = last.nodes if last else {}
    node_indexes = {node.node_id: index for index, node in enumerate(status.nodes)}
    counts = _count_replicas(status)
    state["cluster"] = {
        "id": status.cluster_id,
        "level": status.level,
        "survival": "" if poll.problem else f"The cluster {describe_survival(status)}.",
        "older_nodes": status.older_nodes,
        "security": asdict(security_of(status)),
        "is_paused": status.shape is not None and status.shape.is_paused,
        "takes_changes": poll.problem is None and status.shape is not None,
        "moves": status.shape.moves if status.shape else None,
        "waiting": status.shape.waiting if status.shape else "",
    }
    state["nodes"] = [
        {
            "state": poll.state_of(node),
            **_node_record(status, node, activity.get(node.node_id), counts),
        }
        for node in status.nodes
    ]
    state["callers"] = [_caller_record(each) for each in poll.callers]
    state["callers_problem"] = poll.callers_problem
    state["partitions"] = [_partition_row(group, node_indexes) for group in status.partitions]
    state["hot_spots"] = [
        {
            "partition": spot.partition,
            "share": spot.share,
            "advice": spot.advice,
            "keys": hot_keys_to_json(spot.keys),
        }
        for spot in status.hot_spots
        if poll.problem is None
    ]
    return state


def shown_intervals(intervals: Iterable[ClusterActivity], now_s: float) -> list[ClusterActivity]:
    """Returns the intervals that lie within the last quarter of an hour."""
    return [each for each in intervals if each.at_s - each.duration_s >= now_s - _SHOWN_S]


def chart_rows(intervals: Iterable[ClusterActivity], after_s: float) -> list[list[float | None]]:
    """Returns a chart row for each interval that ended after `after_s`: end, duration, refusals per
    second, and for each kind of operation the rate, p50 and p99.
    """
    return [
        [
            round(interval.at_s, 3),
            round(interval.duration_s, 3),
            _rounded(interval.refused_per_s),
            *(
                _rounded(figure)
                for kind in OPERATION_KINDS
                for rate in (interval.rates[kind],)
                for figure in (rate.per_s, rate.p50_ms, rate.p99_ms)
            ),
        ]
        for interval in intervals
        if round(interval.at_s, 3) > after_s
    ]


def hot_keys_to_json(keys: Iterable[HotKey]) -> list[dict[str, Any]]:
    """Converts hot keys to JSON, each key both as display text and URL-encoded for queries."""
    return [
        {
            "text": _shown_key(each.key),
            "query": quote(each.key, safe=""),
            "partition": each.partition,
            "per_s": round(each.per_s, 1),
            "share": round(each.share, 4),
        }
        for each in keys
    ]


def _shown_key(key: bytes) -> str:
    """Returns `key` as text. A long key keeps both ends, because related keys differ at the end."""
    if len(key) <= _KEY_BYTES_SHOWN:
        return to_cell(key)
    half = _KEY_BYTES_SHOWN // 2
    return f"{to_cell(key[:half])}…{to_cell(key[-half:])}"


def _caller_record(caller: Caller) -> dict[str, Any]:
    """Converts a caller to JSON, with the control characters in its names escaped."""
    names = {"program": to_cell(caller.program.encode()), "host": to_cell(caller.host.encode())}
    return asdict(caller) | names


def explain_unreachable(node: NodeStatus) -> str | None:
    """Returns the likely reason why `node` did not respond, or None if it did."""
    if node.is_rejoining:
        return REJOINING.capitalize()
    if node.problem_kind == "refused":
        return "Its process has ended"
    if node.problem_kind == "timeout":
        return "Silent: paused or cut off"
    return node.problem


def count_refusals(intervals: Iterable[ClusterActivity]) -> dict[str, int]:
    """Counts the refused per-partition requests by reason, most frequent first."""
    found: dict[str, float] = {}
    for interval in intervals:
        for node in interval.nodes.values():
            for reason, per_s in node.refused_per_s.items():
                found[reason] = found.get(reason, 0.0) + per_s * interval.duration_s
    return {reason: round(found[reason]) for reason in sorted(found, key=lambda each: -found[each])}


def _node_record(
    status: ClusterStatus, node: NodeStatus, activity: NodeActivity | None, counts: _ReplicaCounts
) -> dict[str, Any]:
    placement = status.shape.nodes.get(node.node_id) if status.shape else None
    why = explain_unreachable(node)
    if node.is_heard:
        why = "Other nodes hear from it"
    is_badly_linked = node.node_id in status.badly_linked_nodes
    links = describe_faulty_links(status, node.node_id) if is_badly_linked else ""
    unfit = "" if links and BAD_LINKS in (node.unfit_reason or "") else node.unfit_reason
    notes = [*filter(None, (why, unfit, links, placement and placement.waiting))]
    return {
        "name": node.node_id,
        "address": node.address,
        "notes": [*notes, *(node.warnings or ())],
        "zone": placement.zone if placement else "",
        "leads": counts.leads[node.node_id],
        "holds": counts.holds[node.node_id],
        "coming": placement.coming if placement else 0,
        "lag": counts.lags.get(node.node_id),
        "version": node.version,
        "tls": node.tls or None,
        "auth": node.auth or None,
        "uptime_s": node.uptime_s,
        "data_bytes": node.data_bytes,
        "log_bytes": node.log_bytes,
        "free_bytes": node.free_bytes or None,
        "memory_bytes": activity and activity.memory_bytes,
        "cpu": activity and _rounded(activity.cpu),
        "connections": activity and activity.connections,
        "per_s": activity and _rounded(sum(rate.per_s for rate in activity.rates.values())),
        "sync_ms": activity and _rounded(activity.log_write.p99_ms),
    }


class _ReplicaCounts(NamedTuple):
    """How many partitions each node leads and holds, and how far it lags."""

    leads: Counter[NodeId | None]
    holds: Counter[NodeId]
    lags: dict[NodeId, int]
    """Each node's largest lag in any partition, in log entries."""


def _count_replicas(status: ClusterStatus) -> _ReplicaCounts:
    lags: dict[NodeId, int] = {}
    for group in status.partitions:
        for name, entries in (group.lag or {}).items():
            lags[name] = max(entries, lags.get(name, 0))
    leads = Counter(group.leader for group in status.partitions)
    return _ReplicaCounts(
        leads, Counter(chain(*(group.replicas for group in status.partitions))), lags
    )


def _partition_row(group: GroupStatus, node_indexes: Mapping[NodeId, int]) -> list[Any]:
    """Returns a partition's row: leader, replicas, lag, and reads and writes per second.

    The row is a compact list, because there may be many partitions. Nodes are given by
    their indexes, and -1 means that there is no leader.
    """
    return [
        -1 if group.leader is None else node_indexes[group.leader],
        [node_indexes[name] for name in group.replicas],
        max((group.lag or {}).values(), default=0),
        round(group.reads_per_s),
        round(group.writes_per_s),
    ]


def _rounded(figure: float | None) -> float | None:
    return None if figure is None else float(f"{figure:.4g}")
