"""Gives up a node's leaderships while its disk or its links make it unfit to lead.

The node transfers leadership to fit voters, and tells its peers not to transfer any group back. The
decisions are in cluster/fitness.py.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

import structlog

from kvstore.cluster.disk_watch import DiskTimeout
from kvstore.cluster.fitness import (
    LinkWatch,
    StepDown,
    TransferLeadership,
    plan_step_down,
)
from kvstore.cluster.ids import GroupId, MemberId, ReplicaId, replica_of
from kvstore.cluster.links import LinkStatus
from kvstore.cluster.partition.placement import CAUGHT_UP_LAG_ENTRIES
from kvstore.cluster.raft.quorum import is_majority
from kvstore.control.disk_guard import DiskGuard
from kvstore.control.leader_balancer import transfer_candidates
from kvstore.control.link_monitor import LinkMonitor
from kvstore.replica.host import Host
from kvstore.replica.replica import Replica

_DECLARE_TICKS: Final = 5
"""Ticks between announcements that this node is unfit to lead. An announcement stays in effect for
longer than this."""
_NAMED_LINKS_MAX: Final = 4

_log = structlog.get_logger("kvstore.node")


class FitnessGuard:
    """Judges the node's links, and hands off leadership while they or the disk are bad."""

    def __init__(
        self,
        host: Host,
        disk: DiskGuard,
        traffic: Callable[[], tuple[int, int]],
        packets: Callable[[ReplicaId], tuple[int, int]],
    ) -> None:
        """`traffic` returns how many bytes this node has sent and received, and `packets` how many
        packets its connection to a peer has sent and retransmitted."""
        self._host = host
        self._disk = disk
        self._traffic = traffic
        self._packets = packets
        self._timeout = DiskTimeout.from_election_timeout(host.config.election_ticks_max)
        self._watch = LinkWatch(host.links)
        self._monitor = LinkMonitor(host)
        self._attempts: dict[GroupId, int] = {}
        """For each group that this node still leads: how often it has tried to hand it off."""

    @property
    def unfit_reason(self) -> str:
        """Why this node should not lead; empty if its disk and its links are healthy."""
        if self._disk.unfit_reason or not self._watch.is_unfit:
            return self._disk.unfit_reason
        problems = [link.problem for link in self.links() if link.fault][:_NAMED_LINKS_MAX]
        reason = "its links have recently been much worse than those between the other nodes"
        return f"{reason}: {', '.join(problems)}" if problems else reason

    def links(self) -> list[LinkStatus]:
        """Returns the link from each measured peer, and the faulty links to peers."""
        return self._monitor.report(self._watch.slow_peers)

    def tick(self) -> None:
        """Judges the links. While the node is unfit, tells the peers so and gives up leadership.

        Call this after the ticks of the host and of the disk guard.
        """
        host = self._host
        if host.is_stopped:
            return
        if host.ticks % host.config.election_ticks_min == 0:
            self._review_links()
            self._monitor.tick()
        if not (host.links.is_unfit or self._disk.unfit_reason):
            self._attempts.clear()
            return
        if host.ticks % _DECLARE_TICKS == 0:
            host.declare_unfit(takes_entries=not self._disk.is_stuck)
        # A transfer times out after this long; then try the next voter.
        if host.ticks % (host.config.election_ticks_min + 1) == 0:
            before, self._attempts = self._attempts, {}
            for group, replica in list(host.replicas.items()):
                if replica.is_leader:
                    self._attempts[group] = before.get(group, -1) + 1
                    self._give_up_leadership(replica)

    def _review_links(self) -> None:
        host, meter, now_s = self._host, self._host.links, self._host.monotonic_s()
        groups: Counter[frozenset[ReplicaId]] = Counter()
        for members, count in Counter([each.voters for each in host.replicas.values()]).items():
            if meter.me in (voters := frozenset(map(replica_of, members))):
                groups[voters] += count
        fellows = {voter for voters in groups for voter in voters}
        meter.record_traffic(now_s, *self._traffic())
        meter.begin_period([peer for peer in host.contacts.peers if peer in fellows], now_s)
        for peer in meter.peers:
            meter.record_packets(peer, *self._packets(peer))
        if host.meta.map is not None:
            self._watch.review(groups, host.meta.map)
        if meter.is_unfit and not self._watch.is_unfit:
            _log.info("this node's links are good again")
        was_unfit, meter.is_unfit = meter.is_unfit, self._watch.is_unfit
        if meter.is_unfit and not was_unfit:
            _log.warning("this node hands its leaderships over", reason=self.unfit_reason)

    def _give_up_leadership(self, replica: Replica) -> None:
        candidates = transfer_candidates(self._host, replica)
        decision = plan_step_down(
            self._timeout,
            writing_ticks=self._disk.writing_ticks,
            successors=candidates.caught_up(CAUGHT_UP_LAG_ENTRIES),
            attempt=self._attempts[replica.group],
            others_can_elect=self._others_can_elect(replica),
            has_bad_links=self._host.links.is_unfit,
            has_fit_voter=bool(candidates.lags),
        )
        if isinstance(decision, TransferLeadership):
            self._host.transfer_leadership(replica.group, decision.to)
        elif isinstance(decision, StepDown):
            self._host.step_down(replica.group)

    def _others_can_elect(self, replica: Replica) -> bool:
        return is_majority(
            replica.core.configuration,
            lambda voter: voter != replica.me and self._can_store_entries(voter),
        )

    def _can_store_entries(self, peer: MemberId) -> bool:
        """Whether `peer` was heard from recently and can store entries."""
        within_ticks = self._host.config.election_ticks_min
        return self._host.contacts.can_store_entries(replica_of(peer), within_ticks)
