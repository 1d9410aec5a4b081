"""Decides whether a node is fit to lead, and how an unfit node gives up its leaderships.

A node is unfit if its disk is full or stuck (disk_watch.py), or if its links (links.py) are bad.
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
from kvstore.cluster.links import BULK_BYTES_PER_S, STALL_PERIODS, LinkFigures, LinkMeter
from kvstore.cluster.partition.map import ClusterMap

_WORSE_FACTOR: Final = 3
# A difference matters only if it is large beside a period, the minimum election timeout.
_STALLED_PERIODS_MIN: Final = 2.5
_ROUND_TRIP_PERIODS_MIN: Final = 0.4
_BUSIER_FACTOR: Final = 1.5
_CONFIRM_PERIODS: Final = 4
"""How long a node's links must be bad. The peers' figures are older than its own, so a change of
all links at first looks like a change of this node's."""
RECOVERY_PERIODS: Final = 50
"""How long a node's links must be good before the node leads again."""
TRANSFERS_MAX: Final = 2
"""After this many failed transfers, a leader with bad links steps down."""


@dataclass(frozen=True, slots=True, order=True)
class BadLink:
    """A link of this node that is much worse than the links between the other voters."""

    sender: ReplicaId
    receiver: ReplicaId
    stalled_share: float = 0.0
    """The share of the time in which this direction stalled; 0 if the link is only slow."""
    round_trip_s: float = 0.0


class LinkWatch:
    """Finds this node unfit while its links are bad in at least half of its groups, and for
    RECOVERY_PERIODS afterwards."""

    def __init__(self, meter: LinkMeter) -> None:
        self._meter = meter
        self._good_periods = 0
        self._bad_periods = 0
        self.bad_links: Sequence[BadLink] = ()
        """The links that make this node unfit, as last measured; empty if it is fit."""

    def review(self, groups: Mapping[frozenset[ReplicaId], int], cluster_map: ClusterMap) -> None:
        """Judges the links, once per period.

        `groups` has each set of voters that includes this node, with the number of its groups.
        """
        is_gathered = _is_gathered_on(cluster_map, self._meter.me)
        found: set[BadLink] = set()
        affected = 0
        for voters, count in groups.items():
            others = sorted(voters - {self._meter.me})
            bad = self._stalling(others) or ([] if is_gathered else self._slow(others, cluster_map))
            found.update(bad)
            affected += count if bad else 0
        is_bad = bool(found) and 2 * affected >= sum(groups.values())
        self._bad_periods = self._bad_periods + 1 if is_bad else 0
        if self._bad_periods >= _CONFIRM_PERIODS:
            self.bad_links, self._good_periods = sorted(found), 0
        else:
            self._good_periods += 1
            if self._good_periods >= RECOVERY_PERIODS:
                self.bad_links = ()

    def _stalling(self, others: Sequence[ReplicaId]) -> list[BadLink]:
        meter, me = self._meter, self._meter.me
        window_s = STALL_PERIODS * meter.period_s
        found: list[BadLink] = []
        for peer in self._worse(others, lambda link: link.stalled_s, _STALLED_PERIODS_MIN):
            in_s, out_s = meter.figures(me, peer).stalled_s, meter.figures(peer, me).stalled_s
            sender, receiver = (peer, me) if in_s >= out_s else (me, peer)
            found.append(BadLink(sender, receiver, max(in_s, out_s) / window_s))
        return found

    def _slow(self, others: Sequence[ReplicaId], cluster_map: ClusterMap) -> list[BadLink]:
        meter, me = self._meter, self._meter.me
        least = min([meter.bytes_per_s(peer) for peer in others], default=0)
        if meter.bytes_per_s(me) >= max(BULK_BYTES_PER_S, _BUSIER_FACTOR * least):
            return []  # the delay may be a queue, which the others would have too with this load
        slow = self._worse(others, lambda link: link.round_trip_s, _ROUND_TRIP_PERIODS_MIN)
        return [
            BadLink(me, peer, 0.0, meter.figures(me, peer).round_trip_s)
            for peer in slow
            if not _are_in_different_zones(cluster_map, me, peer)
            or meter.added_delay_s(peer) > _ROUND_TRIP_PERIODS_MIN * meter.period_s
        ]

    def _worse(
        self, others: Sequence[ReplicaId], cost: Callable[[LinkFigures], float], periods_min: float
    ) -> list[ReplicaId]:
        """Returns the voters whose links to this node cost much more than another voter's links to
        a majority, if this node has no majority without such links."""
        meter, me = self._meter, self._meter.me
        needed = (len(others) + 1) // 2
        rivals: list[float] = []
        for rival in others:
            costs = sorted(self._costs(rival, others, cost))
            if len(costs) >= needed and meter.last_probe(rival) is not None:
                rivals.append(costs[needed - 1])
        if not rivals:
            return []
        limit = max(_WORSE_FACTOR * min(rivals), min(rivals) + periods_min * meter.period_s)
        if sum([each <= limit for each in self._costs(me, others, cost)]) >= needed:
            return []
        return [peer for peer in others if max(map(cost, self._directions(me, peer))) > limit]

    def _costs(
        self, node: ReplicaId, peers: Collection[ReplicaId], cost: Callable[[LinkFigures], float]
    ) -> list[float]:
        """Returns the cost of each link between `node` and `peers` that is not cut."""
        links = [self._directions(node, peer) for peer in peers if peer != node]
        return [max(cost(a), cost(b)) for a, b in links if not (a.is_cut or b.is_cut)]

    def _directions(self, one: ReplicaId, other: ReplicaId) -> tuple[LinkFigures, LinkFigures]:
        return self._meter.figures(one, other), self._meter.figures(other, one)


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
