"""Chooses the voters of the meta group: three to five nodes, an odd number, spread over zones.

A change avoids depending on a dead node. A learner gets its vote only after it has acknowledged the
map that names it, and a majority of the new voters must have that map. While one of three voters is
unreachable, a newcomer replaces it instead of becoming a fourth. When the group shrinks,
unreachable voters are removed first.
"""

from typing import Final

from kvstore.cluster.ids import META_GROUP, ReplicaId, replica_of
from kvstore.cluster.partition.meta import SetMetaVoters
from kvstore.cluster.partition.planner_state import PlannerState
from kvstore.cluster.survival import can_survive_a_zone

_SIZES: Final = (5, 3)


def next_voter_change(planner: PlannerState) -> SetMetaVoters | None:
    """Returns a command that adds, removes or replaces one voter of the meta group.

    Returns None if no change is needed, or while the group is still applying the previous
    change. The exception is a change that may never complete because a newly chosen voter
    is unreachable. That voter is replaced.

    A voter is removed if it is draining or dead, or if there are too many voters. It is
    also removed if it shares its zone with another voter, and a node in a zone with fewer
    voters could take its place. A dead voter is removed only together with a replacement,
    since a smaller group would tolerate fewer further failures.

    The group does not grow if it would then need the new voter to form a majority. Instead,
    the new voter replaces an unresponsive voter. When the group shrinks, an unresponsive
    voter is removed first, even before a draining voter.
    """
    group, voters = planner.groups.get(META_GROUP), set(planner.map.voters)
    if group is None:
        return None
    present = {replica_of(member) for member in group.voters}
    unreachable = voters & {node.replica for node in planner.silent} if present != voters else set()
    if present != voters and not unreachable:
        planner.is_busy = True
        return None
    draining = {node.replica for node in planner.map.nodes if node.is_draining}
    to_remove = unreachable or voters & (draining | {node.replica for node in planner.dead})
    spare = [replica for replica in planner.eligible if replica not in voters]
    size = _wanted_size(planner, voters - draining, spare)
    ready = {replica_of(member) for member in group.ready}
    needs_newcomer = (
        len(voters) < size and not to_remove and 2 * len(voters & ready) <= len(voters) + 1
    )
    is_too_large = len(voters) > size and size in _SIZES and not unreachable
    if needs_newcomer or is_too_large:
        to_remove = voters - ready or to_remove

    def crowd(replica: ReplicaId, others: set[ReplicaId]) -> int:
        """Counts the `others` that may be in the zone of `replica`."""
        if replica in planner.unzoned:
            return len(others) + 1  # any known zone is better
        known = planner.known_zones(others)
        return known.count(planner.zones[replica]) + len(others) - len(known)

    worst = max(
        to_remove or voters, key=lambda voter: (crowd(voter, voters), voter != group.leader, voter)
    )
    staying = voters - {worst}
    if len(voters) < size and not to_remove:
        staying = voters
    elif (to_remove or len(voters) > size) and len(staying) >= size:
        return _set_voters_command(staying)
    caught_up = [replica for replica in spare if replica in ready]
    if not spare:
        return None
    best = min(caught_up or spare, key=lambda replica: (crowd(replica, staying), replica))
    if to_remove or len(voters) < size or crowd(best, staying) < crowd(worst, staying):
        if caught_up:
            return _set_voters_command(staying | {best})
        planner.record_blocked(best, "it will vote in the meta group once it has caught up")
    return None


def _wanted_size(planner: PlannerState, staying: set[ReplicaId], spare: list[ReplicaId]) -> int:
    """Returns the number of voters that the meta group should have.

    Three are better than five if only three can survive the loss of any zone, as with 3+1+1 nodes.
    But the group never tolerates fewer failed nodes than the partitions do.
    """
    large, small = _SIZES
    nodes = [*staying, *spare]
    if len(nodes) < small:
        return len(staying)
    zones = planner.known_zones(nodes)
    only_small_survives = planner.allows_zone_safety(small) and not can_survive_a_zone(large, zones)
    is_small = len(nodes) < large or (only_small_survives and planner.group_size < large)
    return small if is_small else large


def _set_voters_command(voters: set[ReplicaId]) -> SetMetaVoters | None:
    return SetMetaVoters(tuple(sorted(voters))) if voters else None
