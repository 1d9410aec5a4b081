"""Builds the `ClusterStatus` of a cluster in any state."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from kvstore.client.admin.health import NodeState
from kvstore.client.admin.status import ClusterStatus, GroupStatus, NodeShape, NodeStatus, Shape
from kvstore.cluster.errors import FROZEN, OUTDATED_COPY, REJOINING
from kvstore.cluster.ids import META_GROUP, NodeId, PartitionId, ReplicaId, group_of
from kvstore.cluster.links import LinkStatus
from kvstore.cluster.survival import Quorum

NODE_SHAPE = NodeShape("", 100, False, True, 0, 0, 0.0, "")


def _healthy_node(name: NodeId, place: int) -> NodeStatus:
    return NodeStatus(
        name,
        ReplicaId(place),
        f"10.0.0.{place}:7001",
        version="1",
        uptime_s=800_000.0 - 5_000 * place,
        data_bytes=(3 << 30) + (place << 24),
        free_bytes=(80 << 30) - (place << 24),
    )


def cluster_of(
    nodes: int = 3,
    partitions: int = 16,
    replicas: int = 3,
    *,
    down: str = "",
    leaderless: int = 0,
    about: Mapping[str, Mapping[str, Any]] | None = None,
) -> ClusterStatus:
    """Returns the status of a healthy cluster, except that the nodes in `down` are down and the
    first `leaderless` partitions have no leader. `about` overrides fields of nodes, by name."""
    names = [NodeId(f"n{number}") for number in range(1, nodes + 1)]
    silent = down.split()
    groups = []
    for number in range(partitions):
        members = tuple(names[(number + step) % nodes] for step in range(min(replicas, nodes)))
        up = [name for name in members if name not in silent]
        leader = up[0] if number >= leaderless and len(up) > len(members) // 2 else None
        lag = None if leader is None else dict.fromkeys(set(members) - {leader}, 0)
        groups.append(GroupStatus(group_of(PartitionId(number)), members, leader, 1, 9, 9, lag))
    found = tuple(
        NodeStatus(name, ReplicaId(place), f"10.0.0.{place}:7001", "cannot connect")
        if name in silent
        else replace(_healthy_node(name, place), **(about or {}).get(name, {}))
        for place, name in enumerate(names, 1)
    )
    meta = GroupStatus(META_GROUP, tuple(names), names[0])
    shape = Shape(dict.fromkeys(names, NODE_SHAPE), False, 0, True, "")
    meta, *groups = (with_quorum(each, silent) for each in (meta, *groups))
    return ClusterStatus("a-cluster", 1, found, meta, tuple(groups), 1, shape)


def cluster_with(state: NodeState, *, down: str = "") -> ClusterStatus:
    """Returns the status of three nodes, of which n3 is in `state`, and `down` is down."""
    fields = {
        "late": {"problem": "no response", "is_heard": True},
        "rejoining": {"problem": REJOINING},
        "unknown": {"problem": "the token is not valid", "problem_kind": "denied"},
        "outdated": {"warnings": (f"node n3 {OUTDATED_COPY}, and takes no part",)},
        "frozen": {"warnings": (FROZEN,)},
        "full": {"short_of_space": True},
        "unfit": {"unfit_reason": "its disk is slow"},
        "overloaded": {"overload_ms": 900},
    }
    takes_part = state not in ("down", "rejoining", "unknown", "outdated", "frozen")
    status = cluster_of(down=down if takes_part else f"{down} n3")
    n1, n2, n3 = status.nodes
    if state != "down":
        n3 = replace(_healthy_node(n3.node_id, 3), **fields.get(state, {}))
    own = replace(NODE_SHAPE, is_draining=state == "draining", partitions=16 * (state != "joining"))
    shape = Shape({**status.shape.nodes, "n3": own}, False, 0, state != "joining", "")
    shape.nodes.update(dict.fromkeys(("n1", "n2"), replace(NODE_SHAPE, partitions=16)))
    links = tuple(_cut_link(each) for each in ("n1", "n2") if state == "degraded")
    slow = ("n3",) if state == "late" else ()
    return replace(status, nodes=(n1, n2, n3), shape=shape, links=links, slow_nodes=slow)


def _cut_link(receiver: str) -> LinkStatus:
    return LinkStatus(
        NodeId("n3"), NodeId(receiver), fault="cut", problem=f"n3 to {receiver} is cut"
    )


def with_drained(status: ClusterStatus, name: str) -> ClusterStatus:
    """Returns `status` with one more node, `name`, which is empty after its drain."""
    nodes = {**status.shape.nodes, name: replace(NODE_SHAPE, is_draining=True, votes=False)}
    node = _healthy_node(NodeId(name), len(nodes))
    return replace(status, nodes=(*status.nodes, node), shape=replace(status.shape, nodes=nodes))


def with_quorum(group: GroupStatus, down=()) -> GroupStatus:
    """Returns `group` with all its replicas as voters, which are ready unless they are `down`."""
    voters = frozenset(group.replicas)
    ready = voters.difference(down) if group.leader else frozenset()
    return replace(group, quorum=Quorum((voters,), ready))
