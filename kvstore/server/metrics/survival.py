"""Reads the metrics on the failures that the Raft groups led by a node would survive."""

from collections.abc import Iterable

from kvstore.cluster.ids import META_GROUP, GroupId, MemberId, NodeId, replica_of
from kvstore.cluster.survival import Quorum, can_survive_a_zone, nodes_by_zone, survival_of
from kvstore.server.control.rebalancer import ready_members
from kvstore.server.metrics.sources import MetricSources
from kvstore.server.replica.host import Host
from kvstore.system.exposition import Labels, MetricValue


def count_short_of_replicas(sources: MetricSources) -> int:
    """Counts the partitions led by this node that have a voter which is down, full or behind."""
    quorums = _led_quorums(sources.this_node.host)
    return sum(bool(each.nodes - each.ready) for led, each in quorums.items() if led != META_GROUP)


def count_at_risk(sources: MetricSources) -> dict[Labels, MetricValue]:
    """Counts the groups led by this node that would stop with one node, and with one zone."""
    host, cluster_map = sources.this_node.host, sources.this_node.host.meta.map
    if cluster_map is None:
        return {}
    nodes, replicas = cluster_map.nodes, cluster_map.settings.replication_factor
    zones = nodes_by_zone({_name(node.replica): node.zone for node in nodes})
    survival = survival_of(_led_quorums(host), zones)
    losses = [("node", survival.critical_nodes.values(), min(replicas, len(nodes)) >= 3)]
    if zones:
        is_avoidable = can_survive_a_zone(replicas, [node.zone for node in nodes if node.zone])
        losses.append(("zone", survival.critical_zones.values(), is_avoidable))
    return {
        (loss, str(is_avoidable).lower()): len(set(survival.unavailable).union(*groups))
        for loss, groups, is_avoidable in losses
    }


def _led_quorums(host: Host) -> dict[GroupId, Quorum]:
    quorums = {}
    for group, replica in host.replicas.items():
        if replica.is_leader:
            both = replica.core.configuration.voters, replica.core.configuration.outgoing
            voter_sets = tuple(_names(each) for each in both if each)
            quorums[group] = Quorum(voter_sets, _names(ready_members(host, replica)))
    return quorums


def _names(members: Iterable[MemberId]) -> frozenset[NodeId]:
    return frozenset(_name(replica_of(member)) for member in members)


def _name(replica: int) -> NodeId:
    """Names a node by its replica id, which also a replaced voter has."""
    return NodeId(str(replica))
