"""Reports a node's links for the status and the metrics, and names their faults.

| fault | meaning |
| --- | --- |
| cut | nothing arrives (cluster/links.py) |
| lossy | messages keep stalling, and TCP retransmits many packets or one end is unfit |
| flapping | the sender keeps going silent, and gets no leaderships back (cluster/flapping.py) |
| slow | the round trip is far longer than between the other voters (cluster/fitness/bad_links.py) |
| stuck | a voter sends heartbeats, but stores none of the committed entries that it lacks |
"""

from collections.abc import Collection, Iterator
from typing import Final

from kvstore.cluster.fitness.bad_links import STALLED_PERIODS_MIN
from kvstore.cluster.ids import GroupId, NodeId, ReplicaId, replica_of
from kvstore.cluster.links import STALL_PERIODS, LinkStatus
from kvstore.server.replica.host import Host

_SAMPLE_PERIODS: Final = 4
_LOSSY_PERIODS_MIN: Final = 5
"""The stalls that make a link between fit nodes lossy: more than two outages can add up to."""


class LinkMonitor:
    """Tracks the progress of this node's followers, and describes its links."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._behind: dict[tuple[GroupId, ReplicaId], tuple[tuple[int, int], int]] = {}
        """For each voter that lacks committed entries: its progress, and the tick of that."""

    def tick(self) -> None:
        """Now and then, records how far the voters of the groups that this node leads have got."""
        host = self._host
        if host.ticks % (_SAMPLE_PERIODS * host.config.election_ticks_min):
            return
        before, self._behind = self._behind, {}
        for group, replica in host.replicas.items():
            for follower in replica.core.status().peers if replica.is_leader else ():
                peer = replica_of(follower.replica)
                is_behind = follower.match < replica.core.commit
                # A dead peer and a full disk are no faults of a link.
                can_store = host.contacts.is_alive(peer) and host.contacts.accepts_entries(peer)
                if is_behind and can_store and follower.replica in replica.voters:
                    progress = (follower.match, host.links.snapshot_acks(peer))
                    last = before.get((group, peer), (progress, host.ticks))
                    since = last[1] if last[0] == progress else host.ticks
                    self._behind[group, peer] = (progress, since)

    def report(self, slow_peers: Collection[ReplicaId]) -> list[LinkStatus]:
        """Returns the link from each measured peer, and the faulty links to peers."""
        meter = self._host.links
        stuck = dict(self._stuck())
        found: list[LinkStatus] = []
        for peer in meter.peers:
            silent_s = self._host.contacts.silent_ticks(peer) * meter.tick_s
            found.append(self._status(peer, meter.me, silent_s, self._fault_from(peer, silent_s)))
            if peer in stuck:
                found.append(self._status(meter.me, peer, 0.0, ("stuck", stuck[peer])))
            elif peer in slow_peers:
                round_trip_ms = 1000 * meter.figures(meter.me, peer).round_trip_s
                symptom = f"has a round trip of {round_trip_ms:.0f} ms"
                found.append(self._status(meter.me, peer, 0.0, ("slow", symptom)))
        return found

    def _fault_from(self, peer: ReplicaId, silent_s: float) -> tuple[str, str] | None:
        """Returns the present fault of the link from `peer` and its symptom, if there is one."""
        meter = self._host.links
        figures, probe = meter.figures(meter.me, peer), meter.last_probe(peer)
        is_flapping = self._host.flap_damping.must_wait(peer, within_periods=STALL_PERIODS)
        heartbeat_s = meter.heartbeat_s(peer)
        # A peer that stays silent for twice its interval has another fault by now.
        if (is_flapping or figures.is_cut) and heartbeat_s >= max(meter.period_s, silent_s / 2):
            return "flapping", (
                f"sends heartbeats {heartbeat_s:.1f} s apart, but the receiver's election timeout"
                f" begins at {meter.period_s:.1f} s"
            )
        if figures.is_cut:
            return "cut", f"has delivered nothing for {silent_s:.0f} s"
        has_unfit_end = meter.is_unfit or (probe is not None and probe.is_unfit)
        periods_min = STALLED_PERIODS_MIN if has_unfit_end else _LOSSY_PERIODS_MIN
        stalled_periods = figures.stalled_s / meter.period_s
        # A link that is merely full stalls too.
        is_faulty = has_unfit_end or meter.is_losing(peer)
        if is_faulty and stalled_periods >= periods_min and meter.has_just_stalled(peer):
            return "lossy", f"stalls {min(1.0, stalled_periods / STALL_PERIODS):.0%} of the time"
        return ("flapping", "keeps going silent") if is_flapping else None

    def _stuck(self) -> Iterator[tuple[ReplicaId, str]]:
        meter = self._host.links
        for (_, peer), (_, since) in sorted(self._behind.items(), key=lambda each: -each[1][1]):
            stuck_s = (self._host.ticks - since) * meter.tick_s
            if stuck_s >= STALL_PERIODS * meter.period_s:
                yield peer, f"has replicated no entries for {stuck_s:.0f} s"

    def _status(
        self, sender: ReplicaId, receiver: ReplicaId, silent_s: float, fault: tuple[str, str] | None
    ) -> LinkStatus:
        meter = self._host.links
        figures = meter.figures(receiver, sender)
        return LinkStatus(
            self._name(sender),
            self._name(receiver),
            1000 * figures.round_trip_s,
            min(1.0, figures.stalled_s / (STALL_PERIODS * meter.period_s)),
            silent_s,
            fault[0] if fault else "",
            f"{self._name(sender)} -> {self._name(receiver)} {fault[1]}" if fault else "",
        )

    def _name(self, replica: ReplicaId) -> NodeId:
        cluster_map = self._host.meta.map
        node = None if cluster_map is None else cluster_map.replica(replica)
        return NodeId(f"replica {replica}") if node is None else node.node_id
