"""Detects a node whose links (../links.py) are much worse than those between its peers.

In a group, another voter must reach a majority over links that are much better. So a cluster that
is distant, lossy or overloaded as a whole has no unfit node. Between zones, the usual round trip is
no fault either, however long; only added delay is.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

from kvstore.cluster.fitness.verdict import SLOWER_FACTOR, SlowVerdict
from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.links import BULK_BYTES_PER_S, LinkFigures, LinkMeter
from kvstore.cluster.partition.map import ClusterMap

# A difference matters only if it is large beside a period, the minimum election timeout.
STALLED_PERIODS_MIN: Final = 2.5
_ROUND_TRIP_PERIODS_MIN: Final = 0.4
_BUSIER_FACTOR: Final = 1.5
_CONFIRM_PERIODS: Final = 4
"""How long a node's links must be bad. The peers' figures are older than its own, so a change of
all links at first looks like a change of this node's."""


class LinkWatch:
    """Finds this node slow if its links are bad in at least half of its groups."""

    def __init__(self, meter: LinkMeter) -> None:
        self._meter = meter
        self._verdict = SlowVerdict(_CONFIRM_PERIODS, _CONFIRM_PERIODS)
        self.slow_peers: set[ReplicaId] = set()
        """The peers whose distance makes this node unfit, or has grown far beyond the others'."""

    @property
    def is_slow(self) -> bool:
        """Whether this node's links count as bad."""
        return self._verdict.is_slow

    def review(self, groups: Mapping[frozenset[ReplicaId], int], cluster_map: ClusterMap) -> None:
        """Judges the links, once per period.

        `groups` has each set of voters that includes this node, with the number of its groups.
        """
        me = self._meter.me
        is_gathered = is_gathered_on(cluster_map, me)
        self.slow_peers = set()
        affected = 0
        for voters, count in groups.items():
            others = sorted(voters - {me})
            stalling = self._worse(others, lambda link: link.stalled_s, STALLED_PERIODS_MIN)
            is_slow = not is_gathered and self._review_delay(others, cluster_map)
            affected += count if is_slow or self._depends_on(stalling, others) else 0
        self._verdict.record(is_bad=affected > 0 and 2 * affected >= sum(groups.values()))

    def _review_delay(self, others: Sequence[ReplicaId], cluster_map: ClusterMap) -> bool:
        """Adds to `slow_peers`, and returns whether this node needs a slow link for a majority."""
        meter, me = self._meter, self._meter.me
        if self._is_busiest(me, others):
            return False
        far = self._worse(others, lambda link: link.round_trip_s, _ROUND_TRIP_PERIODS_MIN)
        is_needed, is_slow = self._depends_on(far, others), False
        for peer in far:
            has_grown = meter.added_delay_s(peer) > _ROUND_TRIP_PERIODS_MIN * meter.period_s
            if is_needed and (has_grown or not _are_in_different_zones(cluster_map, me, peer)):
                is_slow = True
                if self.is_slow:
                    self.slow_peers.add(peer)
            elif has_grown and not self._is_busiest(peer, [me, *others]):
                self.slow_peers.add(peer)
        return is_slow

    def _is_busiest(self, node: ReplicaId, voters: Sequence[ReplicaId]) -> bool:
        """Returns whether the delay of `node` may be a queue, which the other `voters` would have
        too with its load."""
        least = min([self._meter.bytes_per_s(each) for each in voters], default=0)
        return self._meter.bytes_per_s(node) >= max(BULK_BYTES_PER_S, _BUSIER_FACTOR * least)

    def _worse(
        self, others: Sequence[ReplicaId], cost: Callable[[LinkFigures], float], periods_min: float
    ) -> list[ReplicaId]:
        """Returns the voters whose links to this node cost much more than the best rival pays for a
        majority without this node.

        For example, this node is n1, and the round trips are 300 ms to n2, 10 ms to n3, and 20 ms
        between n2 and n3. Either rival has a majority in 20 ms. The limit is three times that, but
        at least `periods_min` (240 ms) more: 260 ms. So the result is n2. With n3, this node still
        has a majority, and stays fit (`_depends_on`).
        """
        meter, me = self._meter, self._meter.me
        needed = (len(others) + 1) // 2
        rivals: list[float] = []
        for rival in others:
            reached = [peer for peer in others if peer != rival and not meter.is_cut(rival, peer)]
            if len(reached) >= needed and meter.last_probe(rival) is not None:
                costs = [self._cost(rival, peer, cost) for peer in reached]
                rivals.append(sorted(costs)[needed - 1])
        if not rivals and not self.is_slow:
            return []
        best = min(rivals, default=0.0)  # the loss of a rival does not clear this node
        limit = max(SLOWER_FACTOR * best, best + periods_min * meter.period_s)
        return [peer for peer in others if self._cost(me, peer, cost) > limit]

    def _depends_on(self, bad: Collection[ReplicaId], others: Sequence[ReplicaId]) -> bool:
        """Returns whether this node reaches no majority without its links to the `bad` voters."""
        meter = self._meter
        good = [peer for peer in others if peer not in bad and not meter.is_cut(meter.me, peer)]
        return bool(bad) and len(good) < (len(others) + 1) // 2

    def _cost(
        self, one: ReplicaId, other: ReplicaId, cost: Callable[[LinkFigures], float]
    ) -> float:
        return max(cost(self._meter.figures(one, other)), cost(self._meter.figures(other, one)))


def _are_in_different_zones(cluster_map: ClusterMap, one: ReplicaId, other: ReplicaId) -> bool:
    nodes = (cluster_map.replica(one), cluster_map.replica(other))
    return len({node.zone for node in nodes if node is not None}) > 1


def is_gathered_on(cluster_map: ClusterMap, node: ReplicaId) -> bool:
    """Returns whether `kvstore leaders gather` has put the leaders on `node` or its zone, which
    then leads however far away the others are."""
    if cluster_map.gathered_on:
        return node in cluster_map.replicas_named(cluster_map.gathered_on)
    infos, held = cluster_map.partitions, cluster_map.partitions_of(node)
    return len(held) > 1 and all(
        infos[each].preferred_leader == node or infos[each].is_moving for each in held
    )
