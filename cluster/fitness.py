"""Decides whether a node is fit to lead, and how an unfit node gives up its leaderships.

A node is unfit if its disk is full, stuck (disk_watch.py) or slow (slow_disk.py), or if its links
(links.py) are bad.

Links are bad only by comparison: in a group, another voter must reach a majority over links that
are much better. So a cluster that is distant, lossy or overloaded as a whole has no unfit node.
Between zones, the usual round trip is no fault either, however long; only added delay is.

An unfit node still votes, and leads if no other node can.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kvstore.cluster.disk_watch import DiskTimeout
from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.links import BULK_BYTES_PER_S, LinkFigures, LinkMeter
from kvstore.cluster.partition.map import ClusterMap

_WORSE_FACTOR: Final = 3
# A difference matters only if it is large beside a period, the minimum election timeout.
STALLED_PERIODS_MIN: Final = 2.5
_ROUND_TRIP_PERIODS_MIN: Final = 0.4
_BUSIER_FACTOR: Final = 1.5
_CONFIRM_PERIODS: Final = 4
"""How long a node's links must be bad. The peers' figures are older than its own, so a change of
all links at first looks like a change of this node's."""
RECOVERY_PERIODS: Final = 50
"""How long a node's links, or its slow disk, must be good before the node leads again."""
TRANSFERS_MAX: Final = 2
"""After this many failed transfers, a leader with bad links steps down."""


class LinkWatch:
    """Finds this node unfit while its links are bad in at least half of its groups, and for
    RECOVERY_PERIODS afterwards."""

    def __init__(self, meter: LinkMeter) -> None:
        self._meter = meter
        self._good_periods = 0
        self._bad_periods = 0
        self.is_unfit = False
        self.slow_peers: set[ReplicaId] = set()
        """The peers whose distance makes this node unfit, or has grown far beyond the others'."""

    def review(self, groups: Mapping[frozenset[ReplicaId], int], cluster_map: ClusterMap) -> None:
        """Judges the links, once per period.

        `groups` has each set of voters that includes this node, with the number of its groups.
        """
        me = self._meter.me
        is_gathered = _is_gathered_on(cluster_map, me)
        self.slow_peers = set()
        affected = 0
        for voters, count in groups.items():
            others = sorted(voters - {me})
            stalling = self._worse(others, lambda link: link.stalled_s, STALLED_PERIODS_MIN)
            is_slow = not is_gathered and self._review_delay(others, cluster_map)
            affected += count if is_slow or self._depends_on(stalling, others) else 0
        is_bad = affected > 0 and 2 * affected >= sum(groups.values())
        self._bad_periods = self._bad_periods + 1 if is_bad else 0
        is_confirmed = self._bad_periods >= _CONFIRM_PERIODS
        self._good_periods = 0 if is_confirmed else self._good_periods + 1
        self.is_unfit = is_confirmed or (self.is_unfit and self._good_periods < RECOVERY_PERIODS)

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
                if self.is_unfit:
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
        if not rivals:
            return []
        limit = max(_WORSE_FACTOR * min(rivals), min(rivals) + periods_min * meter.period_s)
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


def _is_gathered_on(cluster_map: ClusterMap, me: ReplicaId) -> bool:
    """Returns whether `kvstore leaders gather` has put the leaders on the node `me` or its zone,
    which then leads however far away the others are."""
    if cluster_map.gathered_on:  # recorded from feature level 4 on
        return me in cluster_map.replicas_named(cluster_map.gathered_on)
    held = [cluster_map.partitions[partition] for partition in cluster_map.partitions_of(me)]
    return bool(held) and all(info.preferred_leader == me or info.is_moving for info in held)


@dataclass(frozen=True, slots=True)
class TransferLeadership:
    """The decision to transfer leadership to replica `to`."""

    to: ReplicaId


@dataclass(frozen=True, slots=True)
class StepDown:
    """The decision to step down without waiting for a successor."""


def plan_step_down(
    timeout: DiskTimeout,
    *,
    writing_ticks: int,
    successors: Sequence[ReplicaId],
    attempt: int,
    others_can_elect: bool,
    has_bad_links: bool = False,
    has_fit_voter: bool = True,
) -> TransferLeadership | StepDown | None:
    """Decides how an unfit leader gives up leadership; None means not yet.

    `writing_ticks` is the age of the leader's current log write. `successors` are the voters that
    are nearly caught up, recently active and fit to lead; each `attempt`, counted from 0, picks the
    next of them, since a transfer may fail. Over bad links, every transfer may expire, so the
    leader then steps down, provided that another voter is fit, however far behind.

    `others_can_elect` says whether the other voters are believed to form a majority that can
    persist its votes. Without one, a stuck disk lets no other node be elected, and stepping down
    would only stop reads, which need no disk. Any other leader would also depend on the bad links.
    """
    if (has_bad_links or writing_ticks >= timeout.stuck_ticks) and not others_can_elect:
        return None
    if writing_ticks >= timeout.step_down_ticks:
        return StepDown()
    if has_bad_links and has_fit_voter and attempt >= TRANSFERS_MAX:
        return StepDown()
    if successors:
        return TransferLeadership(successors[attempt % len(successors)])
    return None
