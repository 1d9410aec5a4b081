"""Pure functions that build the first cluster map and plan leadership transfers."""

import re
from collections.abc import Callable, Container, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kvstore.cluster.ids import GroupId, MemberId, NodeId, PartitionId, ReplicaId, member_of
from kvstore.cluster.partition.hot_partitions import count_shared, separate
from kvstore.cluster.partition.map import (
    ClusterMap,
    ClusterSettings,
    InvalidMap,
    NodeInfo,
    PartitionInfo,
)
from kvstore.cluster.partition.ranges import range_of_partition
from kvstore.cluster.partition.ring import assign
from kvstore.cluster.partition.spread import load_profile, spread

FIRST_EPOCH: Final = 1
CAUGHT_UP_LAG_ENTRIES: Final = 1024
"""The maximum lag of a follower that can take over leadership. It receives the remaining entries
within a round or two. A lag of zero would never be reached under steady writes."""

_DIGITS: Final = re.compile("([0-9]+)")


@dataclass(frozen=True, slots=True)
class TransferCandidates:
    """The voters to which a leader could transfer its group's leadership, with their lag."""

    lags: Mapping[ReplicaId, int]
    """How many entries each other voter lags. Omits voters that were not heard from recently."""

    def caught_up(self, lag_max: int) -> list[ReplicaId]:
        """Returns the voters that lag by at most `lag_max` entries, smallest lag first."""
        ready = [replica for replica, lag in self.lags.items() if lag <= lag_max]
        return sorted(ready, key=lambda replica: (self.lags[replica], replica))


def natural_order(node_id: NodeId) -> tuple[list[str | int], str]:
    """Returns a sort key that compares digits in names numerically: n2 comes before n10."""
    # Text and digits alternate, beginning with text, so two keys never compare a str with an int.
    # The name itself breaks the tie between "n1" and "n01".
    parts = _DIGITS.split(node_id)
    return [int(part) if position % 2 else part for position, part in enumerate(parts)], node_id


def initial_map(
    cluster_id: str,
    initial_nodes: Mapping[NodeId, str],
    settings: ClusterSettings,
    hash64: Callable[[bytes], int],
) -> ClusterMap:
    """Returns the first cluster map, given its nodes and their addresses ("host:port").

    Every node computes the same map, regardless of the order of `initial_nodes`. Replica ids are 1
    to N, in natural order of the names. With P partitions and R replicas each (the replication
    factor, or N if that is less), every node holds floor or ceil of P·R/N partitions and is the
    preferred leader of floor or ceil of P/N. Raises InvalidMap.
    """
    if not initial_nodes:
        raise InvalidMap("nodes: a cluster needs at least one")
    names = sorted(initial_nodes, key=natural_order)
    ids = {name: ReplicaId(number) for number, name in enumerate(names, start=1)}
    count = min(settings.replication_factor, len(names))
    each, extra = divmod(settings.partitions * count, len(names))
    quotas = {name: each + (position < extra) for position, name in enumerate(names)}
    points = [
        range_of_partition(PartitionId(number), settings.partitions)[0]
        for number in range(settings.partitions)
    ]
    held = [[ids[name] for name in placed] for placed in assign(points, count, quotas, hash64)]
    # With shares this even, an even choice of leaders exists: were each partition led by all its
    # replicas in equal parts, a node would lead 1/R of what it holds, between floor and ceil of
    # P/N, and such a fractional choice can be rounded. So `spread` finds one.
    leaders = spread(held)
    return ClusterMap(
        cluster_id=cluster_id,
        epoch=FIRST_EPOCH,
        nodes=tuple(NodeInfo(ids[name], name, initial_nodes[name]) for name in names),
        partitions=tuple(
            PartitionInfo(PartitionId(number), members_of(with_first(replicas, leader)))
            for number, (replicas, leader) in enumerate(zip(held, leaders, strict=True))
        ),
        settings=settings,
    )


def count_founders(cluster_map: ClusterMap, assumed: int = 0) -> int:
    """Returns how many nodes founded the cluster. Their replica ids are 1 to that number.

    Every founder got a partition, unless there were too few replicas to go round. The result is
    then exact only until the meta group's voters change, after which the group records them itself.
    A larger `assumed` number, which such a map cannot refute, is then returned instead.
    """
    placed = [founder for info in cluster_map.partitions for founder in info.founders]
    highest = max(placed)
    return highest if highest < len(placed) else max(highest, len(cluster_map.voters), assumed)


def members_of(replicas: Sequence[ReplicaId]) -> tuple[MemberId, ...]:
    """Returns the member ids of `replicas` as original members of a group."""
    return tuple(member_of(replica, 0) for replica in replicas)


def with_first[M: int](members: Sequence[M], leader: M) -> tuple[M, ...]:
    """Returns `members` with `leader` moved to the front, and the others in the same order."""
    others = [member for member in members if member != leader]
    return (leader, *others)


def transfers_to_preferred(
    cluster_map: ClusterMap,
    me: ReplicaId,
    leads: Mapping[PartitionId, TransferCandidates],
    lag_max: int = CAUGHT_UP_LAG_ENTRIES,
) -> list[tuple[PartitionId, ReplicaId]]:
    """Returns the leadership transfers from `me` to preferred leaders, sorted by partition.

    `leads` has the partitions that `me` leads. A partition is transferred if its preferred leader
    is another replica that is active and lags by at most `lag_max` entries, so leadership converges
    on the cluster map. Partitions that are not in the map are skipped.

    Moving partitions are skipped too: a new leader would have to restart any snapshot in flight.
    """
    transfers: list[tuple[PartitionId, ReplicaId]] = []
    for partition in sorted(leads):
        if partition >= len(cluster_map.partitions):
            continue
        info = cluster_map.partitions[partition]
        preferred = info.preferred_leader
        lag = leads[partition].lags.get(preferred)
        if preferred != me and not info.is_moving and lag is not None and lag <= lag_max:
            transfers.append((partition, preferred))
    return transfers


def concentrate_leaders(
    cluster_map: ClusterMap, replica: ReplicaId
) -> dict[PartitionId, ReplicaId]:
    """Returns the changes that make `replica` the preferred leader of every partition it holds."""
    return {
        info.partition: replica
        for info in cluster_map.partitions
        if replica in info.settled and info.preferred_leader != replica
    }


def spread_leaders(
    cluster_map: ClusterMap, zone: Container[ReplicaId] = (), hot: Sequence[PartitionId] = ()
) -> dict[PartitionId, ReplicaId]:
    """Returns the changes of preferred leaders that spread leadership evenly.

    Weights do not count: they describe disks, and every node serves its calls on one thread.

    A partition with a replica on the nodes of `zone` is led there. The `hot` partitions get
    different leaders, as far as even counts allow. The result is empty if nothing would improve.
    """
    options = [
        [each for each in info.settled if each in zone] or info.settled or info.replicas
        for info in cluster_map.partitions
    ]
    preferred = [info.preferred_leader for info in cluster_map.partitions]
    even = separate(hot, options, preferred)
    if (
        all(leader in each for leader, each in zip(preferred, options, strict=True))
        and load_profile(preferred) == load_profile(even)
        and count_shared([preferred[each] for each in hot])
        <= count_shared([even[each] for each in hot])
    ):
        return {}
    return {
        info.partition: leader
        for info, leader in zip(cluster_map.partitions, even, strict=True)
        if leader != info.preferred_leader
    }


def drain_targets[K: (PartitionId, GroupId)](
    me: ReplicaId, leads: Mapping[K, TransferCandidates], lag_max: int = CAUGHT_UP_LAG_ENTRIES
) -> list[tuple[K, ReplicaId]]:
    """Chooses a new leader for each group that node `me` leads, so that `me` can stop.

    Preferred leaders are ignored. The keys of `leads` may be partition ids or group ids, so
    that the meta group can be included. Only active replicas that lag by at most `lag_max`
    entries qualify. The groups are spread over these replicas as evenly as possible, and
    ties go to the replica with the smallest lag. A group without such a replica is omitted:
    the caller can retry, or stop and let the group hold an election. The result is sorted
    by group.
    """
    options = {
        led: [replica for replica in leads[led].caught_up(lag_max) if replica != me]
        for led in sorted(leads)
    }
    movable = [led for led in options if options[led]]
    return list(zip(movable, spread([options[led] for led in movable]), strict=True))
