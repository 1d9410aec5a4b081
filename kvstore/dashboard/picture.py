"""Builds the JSON that the page shows (docs/dashboard.md). Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict
from itertools import chain
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from kvstore.client.admin.hot_keys import HotKey
from kvstore.client.admin.status import ClusterStatus, GroupStatus, NodeStatus
from kvstore.cluster.errors import REJOINING
from kvstore.cluster.ids import NodeId
from kvstore.codec.text import to_cell
from kvstore.dashboard.event_log import Event
from kvstore.dashboard.moments import KINDS, Moment, NodeMoment
from kvstore.dashboard.observer import View
from kvstore.dashboard.security import security_of
from kvstore.dashboard.verdict import verdict_on

_FRESH_S: Final = 30.0
"""A node's figures are not shown as current once they are older than this."""
_KEY_BYTES_SHOWN: Final = 200


def picture_of(view: View, moments: Sequence[Moment], events: Iterable[Event]) -> dict[str, Any]:
    """Builds the JSON for the dashboard's page: health, events, nodes, partitions and hot spots.

    `intervals` is the recent activity, oldest first. The charts' data come from `chart_rows`.
    """
    status = view.status
    picture: dict[str, Any] = {
        "at_s": view.at_s,
        "known_at_s": view.known_at_s,
        "is_silent": view.problem is not None,
        "verdict": asdict(verdict_on(status, view.problem, is_refused=view.is_refused)),
        "events": [asdict(event) for event in reversed([*events])],
        "refusals": refusals_in(moments),
        "cluster": None,
    }
    if status is None:
        return picture
    last = moments[-1] if moments and view.at_s - moments[-1].at_s < _FRESH_S else None
    places = {node.node_id: place for place, node in enumerate(status.nodes)}
    share = _share(status)
    picture["cluster"] = {
        "id": status.cluster_id,
        "level": status.level,
        "older_nodes": status.older_nodes,
        "security": asdict(security_of(status)),
        "is_paused": status.shape is not None and status.shape.is_paused,
        "moves": status.shape.moves if status.shape else 0,
        "waiting": status.shape.waiting if status.shape else "",
    }
    picture["nodes"] = [
        _node(status, node, last.nodes.get(node.node_id) if last else None, share)
        for node in status.nodes
    ]
    if view.problem is not None:
        for node in picture["nodes"]:
            node["state"] = "down"
    picture["partitions"] = [_partition(group, places) for group in status.partitions]
    picture["hot_spots"] = [
        {
            "partition": spot.partition,
            "share": spot.share,
            "advice": spot.advice,
            "keys": hot_keys_in(spot.keys),
        }
        for spot in status.hot_spots
    ]
    return picture


def rows_of(moments: Iterable[Moment], after_s: float) -> list[list[float | None]]:
    """Returns a chart row for each interval that ended after `after_s`: end, duration, refusals per
    second, and for each kind of operation the rate, p50 and p99.
    """
    return [
        [
            round(moment.at_s, 3),
            round(moment.took_s, 3),
            _rounded(moment.refused_per_s),
            *(
                _rounded(figure)
                for kind in KINDS
                for pace in (moment.paces[kind],)
                for figure in (pace.per_s, pace.p50_ms, pace.p99_ms)
            ),
        ]
        for moment in moments
        if moment.at_s > after_s
    ]


def hot_keys_in(keys: Iterable[HotKey]) -> list[dict[str, Any]]:
    """Converts hot keys to JSON, each key both as display text and URL-encoded for queries."""
    return [
        {
            "text": to_cell(each.key[:_KEY_BYTES_SHOWN]),
            "query": quote(each.key, safe=""),
            "partition": each.partition,
            "per_s": round(each.per_s, 1),
            "share": round(each.share, 4),
        }
        for each in keys
    ]


def why_silent(problem: str) -> str:
    """Translates a node's connection error into its likely cause."""
    if REJOINING in problem:
        return REJOINING.capitalize()
    if any(each in problem for each in ("refused", "Connect call failed")):
        return "Its process has ended"
    if any(each in problem for each in ("Deadline", "no answer", "no connection")):
        return "Silent: paused or cut off"
    return problem


def refusals_in(moments: Iterable[Moment]) -> dict[str, int]:
    """Counts the refused per-partition requests by reason, most frequent first."""
    found: dict[str, float] = {}
    for moment in moments:
        for node in moment.nodes.values():
            for reason, per_s in node.refused_per_s.items():
                found[reason] = found.get(reason, 0.0) + per_s * moment.took_s
    return {reason: round(found[reason]) for reason in sorted(found, key=lambda each: -found[each])}


def _node(
    status: ClusterStatus, node: NodeStatus, did: NodeMoment | None, share: _Share
) -> dict[str, Any]:
    own = status.shape.nodes.get(node.node_id) if status.shape else None
    why = node.problem and why_silent(node.problem)
    notes = [*filter(None, (why, node.unfit_reason, own and own.waiting))]
    return {
        "name": node.node_id,
        "address": node.address,
        "state": _state(node, is_draining=bool(own and own.is_draining)),
        "notes": [*notes, *(node.warnings or ())],
        "zone": own.zone if own else "",
        "leads": share.leads[node.node_id],
        "holds": share.holds[node.node_id],
        "coming": own.coming if own else 0,
        "lag": share.lags.get(node.node_id),
        "version": node.version,
        "tls": node.tls or None,
        "auth": node.auth or None,
        "uptime_s": node.uptime_s,
        "data_bytes": node.data_bytes,
        "log_bytes": node.log_bytes,
        "free_bytes": node.free_bytes or None,
        "memory_bytes": did and did.memory_bytes,
        "cpu": did and _rounded(did.cpu),
        "connections": did and did.connections,
        "per_s": did and _rounded(sum(pace.per_s for pace in did.paces.values())),
        "sync_ms": did and _rounded(did.log_write.p99_ms),
    }


def _state(node: NodeStatus, *, is_draining: bool) -> str:
    if not node.is_reachable:
        return "rejoining" if node.is_rejoining else "down"
    if node.short_of_space:
        return "full"
    return "draining" if is_draining else "up"


class _Share(NamedTuple):
    """How many partitions each node leads and holds, and how far it lags."""

    leads: Counter[NodeId | None]
    holds: Counter[NodeId]
    lags: dict[NodeId, int]
    """Each node's largest lag in any partition, in log entries."""


def _share(status: ClusterStatus) -> _Share:
    lags: dict[NodeId, int] = {}
    for group in status.partitions:
        for name, entries in (group.lag or {}).items():
            lags[name] = max(entries, lags.get(name, 0))
    leads = Counter(group.leader for group in status.partitions)
    return _Share(leads, Counter(chain(*(group.replicas for group in status.partitions))), lags)


def _partition(group: GroupStatus, places: Mapping[NodeId, int]) -> list[Any]:
    """Returns a compact row, since there may be many: leader, replicas, lag, and reads and writes
    per second. Nodes are given by index, and -1 means no leader.
    """
    return [
        -1 if group.leader is None else places[group.leader],
        [places[name] for name in group.replicas],
        max((group.lag or {}).values(), default=0),
        round(group.reads_per_s),
        round(group.writes_per_s),
    ]


def _rounded(figure: float | None) -> float | None:
    return None if figure is None else float(f"{figure:.4g}")
