"""Decides which Raft groups lose their majority without certain nodes.

The status, `kvstore node ok-to-stop`, the dashboard and the metrics all ask
`groups_without_majority`, so that they cannot disagree.

That function also takes the voters that a group is about to get, because a leader may promote a
node that has just been stopped.
"""

from collections import Counter
from collections.abc import Hashable, Iterable, Mapping
from dataclasses import dataclass

from kvstore.cluster.ids import GroupId, NodeId


@dataclass(frozen=True, slots=True)
class Quorum:
    """The nodes on which a Raft group depends."""

    voter_sets: tuple[frozenset[NodeId], ...]
    """The voters and, in joint consensus, also the outgoing voters. Each set needs a majority."""
    ready: frozenset[NodeId]
    """The nodes that are known to be up, caught up and able to write. All others count as down."""
    possible_sets: tuple[frozenset[NodeId], ...] = ()
    """Other sets of voters that the group may adopt before it notices that a node has stopped,
    such as the target of a move."""
    cut_links: frozenset[frozenset[NodeId]] = frozenset()
    """The pairs of nodes that cannot exchange messages."""

    @property
    def nodes(self) -> frozenset[NodeId]:
        """All nodes that vote, or may vote soon."""
        return frozenset([node for each in self.voter_sets + self.possible_sets for node in each])


@dataclass(frozen=True, slots=True)
class Survival:
    """The single failures that a cluster would not survive.

    Group 0 is the meta group, and partition N is group N + 1.
    """

    unavailable: tuple[GroupId, ...]
    """The Raft groups that are not known to have a majority even now."""
    critical_nodes: Mapping[NodeId, tuple[GroupId, ...]]
    """The nodes whose loss would stop further groups, each with those groups."""
    critical_zones: Mapping[str, tuple[GroupId, ...]]
    """The zones whose loss would stop further groups, each with those groups."""


def groups_without_majority(
    quorums: Mapping[GroupId, Quorum], stopped: frozenset[NodeId] = frozenset()
) -> tuple[GroupId, ...]:
    """Returns the groups that cannot commit without the nodes in `stopped`."""
    return tuple([group for group, each in quorums.items() if not _has_majority(each, stopped)])


def _has_majority(quorum: Quorum, stopped: frozenset[NodeId]) -> bool:
    """Returns whether some remaining voter reaches a majority of each set of voters."""
    left = quorum.ready - stopped
    # A leader adopts no voters that lack a majority because of failures that it already knows.
    needed = [*quorum.voter_sets, *[each for each in quorum.possible_sets if each & stopped]]
    for leader in left & quorum.voter_sets[0]:
        reached = {node for node in left if frozenset((leader, node)) not in quorum.cut_links}
        if all(2 * len(voters & reached) > len(voters) for voters in needed):
            return True
    return False


def survival_of(
    quorums: Mapping[GroupId, Quorum], zones: Mapping[str, frozenset[NodeId]]
) -> Survival:
    """Tries the loss of each node, and of each of `zones`, which are given with their nodes.

    A node without a zone may be in any of them, and so stops with each.
    """
    unavailable = groups_without_majority(quorums)
    held: dict[NodeId, dict[GroupId, Quorum]] = {}
    for group in sorted(set(quorums).difference(unavailable)):
        for node in quorums[group].nodes:
            held.setdefault(node, {})[group] = quorums[group]

    def stopped_by(nodes: frozenset[NodeId]) -> tuple[GroupId, ...]:
        affected = {group: quorums[group] for node in nodes for group in held.get(node, {})}
        return tuple(sorted(groups_without_majority(affected, nodes)))

    by_node = {node: stopped_by(frozenset((node,))) for node in sorted(held)}
    unknown = frozenset(held).difference(*zones.values())
    by_zone = {zone: stopped_by(zones[zone] | unknown) for zone in sorted(zones)}
    return Survival(
        unavailable,
        {node: groups for node, groups in by_node.items() if groups},
        {zone: groups for zone, groups in by_zone.items() if groups},
    )


def nodes_by_zone(zones: Mapping[NodeId, str]) -> dict[str, frozenset[NodeId]]:
    """Groups nodes by their zones, and omits the nodes that have none."""
    return {
        zone: frozenset([node for node in zones if zones[node] == zone])
        for zone in sorted(set(zones.values()) - {""})
    }


def tolerated_failures(voters: int) -> int:
    """Returns how many of its voters a group can lose, and still have a majority."""
    return (voters - 1) // 2


def can_survive_a_zone(voters: int, zones: Iterable[Hashable]) -> bool:
    """Returns whether a group of `voters` can be placed so that it survives the loss of any zone.

    `zones` has the zone of each available node.
    """
    limit = tolerated_failures(voters)
    return sum([min(nodes, limit) for nodes in Counter(zones).values()]) >= voters


def attainable_replicas(replication_factor: int, nodes: int) -> int:
    """Returns the size to which groups grow: the replication factor or, with too few nodes, an odd
    number below it. An even size would tolerate no more failures."""
    return replication_factor if nodes >= replication_factor else nodes - (nodes + 1) % 2
