"""Gives up a node's leaderships while its disk, its CPU or its links make it unfit to lead.

The node transfers leadership to fit voters, and tells its peers not to transfer any group back. The
decisions are in cluster/fitness/.
"""

from collections import Counter
from collections.abc import Callable
from math import inf
from typing import Final

import structlog

from kvstore.cluster.errors import BAD_LINKS
from kvstore.cluster.fitness.bad_links import LinkWatch
from kvstore.cluster.fitness.handover import (
    StepDown,
    TransferLeadership,
    plan_step_down,
    spread_successors,
)
from kvstore.cluster.fitness.slow_cpu import SlowCpuWatch
from kvstore.cluster.fitness.slow_disk import SlowDiskWatch
from kvstore.cluster.fitness.stuck_disk import DiskTimeout
from kvstore.cluster.ids import GroupId, ReplicaId, group_of, replica_of
from kvstore.cluster.links import LinkStatus
from kvstore.cluster.partition.placement import CAUGHT_UP_LAG_ENTRIES
from kvstore.server.control.candidates import transfer_candidates, voluntary_candidates
from kvstore.server.control.disk_guard import DiskGuard
from kvstore.server.control.link_monitor import LinkMonitor
from kvstore.server.replica.host import Host
from kvstore.server.replica.space import Space

_DECLARE_TICKS: Final = 5
"""The time between announcements that this node is unfit to lead. An announcement stays in effect
for longer than this."""
_NAMED_LINKS_MAX: Final = 4

_log = structlog.get_logger("kvstore.node")


class FitnessGuard:
    """Judges the node's links, disk and CPU, and hands off leadership while one of them is bad."""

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
        self._links = LinkWatch(host.links)
        self._syncs = SlowDiskWatch(host.links.tick_s)
        self._cpu = SlowCpuWatch(host.links.period_s)
        self._monitor = LinkMonitor(host)
        self._was_slow = False
        self._declared_s = -inf
        self._attempts: dict[GroupId, int] = {}
        """For each group that this node still leads: how often it has tried to hand it off."""

    @property
    def unfit_reason(self) -> str:
        """Why this node should not lead; empty if its disk, its CPU and its links are healthy."""
        return self._disk.unfit_reason or self._slow_reason()

    @property
    def is_short_of_cpu(self) -> bool:
        """Whether this node is unfit to lead because it gets too little CPU time."""
        return self._cpu.is_slow

    def _slow_reason(self) -> str:
        if self._cpu.is_slow:
            figures = self._cpu.slow_figures
            return (
                f"it is short of CPU: it recently got {figures.share:.0%} of a core, less than the"
                f" other nodes, and ran {1000 * figures.lag_s:.0f} ms late"
            )
        if self._syncs.is_slow:
            return (
                f"its disk is slow: a sync recently took {1000 * self._syncs.slow_sync_s:.0f} ms,"
                " several times as long as on the other nodes"
            )
        if self._disk.was_stuck:
            return "a write to the commit log took very long a moment ago"
        if not self._links.is_slow:
            return ""
        problems = [link.problem for link in self.links() if link.fault][:_NAMED_LINKS_MAX]
        return f"{BAD_LINKS}: {', '.join(problems)}" if problems else BAD_LINKS

    def links(self) -> list[LinkStatus]:
        """Returns the link from each measured peer, and the faulty links to peers."""
        return self._monitor.report(self._links.slow_peers)

    # Judging

    def time_tick(self, now_s: float, lag_s: float, cpu_s: float, read_s: float) -> None:
        """Records that a tick is `lag_s` late. Once per period, judges the CPU and the backlog.

        `cpu_s` is the total CPU time of the event loop, and `read_s` its total time in reads.
        """
        host = self._host
        if not self._cpu.tick(now_s, lag_s, cpu_s, read_s) or host.is_stopped:
            return
        host.links.cpu = self._cpu.figures
        probes = host.links.live_probes.values()
        self._cpu.review([each.cpu for each in probes if each.cpu is not None])
        busy = [
            each
            for each in host.replicas.values()
            if not each.core.is_quiet or each.core.applied < each.core.commit
        ]
        host.commit_history.record({each.group: each.core.commit for each in busy})
        host.links.has_backlog = any(
            each.me in each.voters and host.commit_history.is_backlog(each.group, each.core.applied)
            for each in busy
        )

    def tick(self) -> None:
        """Judges the links and the disk. While the node is unfit, tells the peers so and gives up
        leadership.

        Call this after the ticks of the host and of the disk guard.
        """
        host = self._host
        if host.is_stopped:
            return
        self._time_syncs()
        if host.ticks % host.config.election_ticks_min == 0:
            self._review_syncs()
            self._review_links()
            self._monitor.tick()
            host.links.unfit_reason = self.unfit_reason
        is_slow = self._cpu.is_slow or self._syncs.is_slow or self._links.is_slow
        if is_slow and not self._was_slow:
            _log.warning("this node hands its leaderships over", reason=self._slow_reason())
        elif self._was_slow and not is_slow:
            _log.info("this node is no longer slower than the others")
        self._was_slow = is_slow
        if not (is_slow or self._disk.was_stuck or self._disk.unfit_reason):
            self._attempts.clear()
            return
        # A transfer times out after this long; then try the next voter.
        is_due = host.ticks % (host.config.election_ticks_min + 1) == 0
        # A node that is short of CPU skips ticks, so it announces and begins by the clock.
        if not 0 <= host.monotonic_s() - self._declared_s < _DECLARE_TICKS * host.links.tick_s:
            self._declared_s = host.monotonic_s()
            host.declare_unfit(takes_entries=not self._disk.is_stuck)
            is_due |= self._cpu.is_slow and not self._attempts
        if is_due:
            self._hand_over()

    def _time_syncs(self) -> None:
        pipeline = self._host.parts.pipeline
        is_writing = pipeline.write_in_flight is not None
        self._syncs.tick(pipeline.writes_ended, self._disk.bytes_written, is_writing=is_writing)
        self._host.links.sync_s = self._syncs.sync_s

    def _review_syncs(self) -> None:
        """Compares the disk with its peers. Keeps testing a slow disk, to see it recover."""
        host, probes = self._host, self._host.links.live_probes
        usual_lag_s = min([each.cpu.lag_s for each in probes.values() if each.cpu], default=0.0)
        extra_wait_s = max(0.0, self._cpu.wait_s - usual_lag_s)
        self._syncs.review({peer: each.sync_s for peer, each in probes.items()}, extra_wait_s)
        if self._syncs.is_slow and host.space.space is Space.ENOUGH:
            host.parts.pipeline.test_disk()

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
            self._links.review(groups, host.meta.map)
        meter.is_unfit = self._links.is_slow

    # Handing over

    def _hand_over(self) -> None:
        """Tries to give up each leadership. A full or stuck disk must; a slow node may stay."""
        host, must_leave = self._host, bool(self._disk.unfit_reason)
        successors: dict[GroupId, list[ReplicaId]] = {}
        for group, replica in host.replicas.items():
            if replica.is_leader:
                find = transfer_candidates if must_leave else voluntary_candidates
                candidates = find(host, replica)
                if must_leave or candidates.lags:
                    successors[group] = candidates.caught_up(CAUGHT_UP_LAG_ENTRIES)
        self._attempts = {group: self._attempts.get(group, -1) + 1 for group in successors}
        if not successors:
            return
        for group, options in spread_successors(successors, self._other_leaders()).items():
            replica = host.replicas[group]
            decision = plan_step_down(
                self._timeout,
                writing_ticks=self._disk.writing_ticks,
                successors=options,
                attempt=self._attempts[group],
                others_can_elect=host.others_can_elect(replica),
                has_bad_links=self._links.is_slow
                and bool(voluntary_candidates(host, replica).lags),
            )
            if isinstance(decision, TransferLeadership):
                host.transfer_leadership(group, decision.to)
            elif isinstance(decision, StepDown):
                host.step_down(group)

    def _other_leaders(self) -> list[ReplicaId]:
        """Returns the leader of each partition that this node does not lead. For a partition that
        this node does not hold, that is the preferred leader."""
        host, leaders = self._host, []
        for info in () if host.meta.map is None else host.meta.map.partitions:
            replica = host.replicas.get(group_of(info.partition))
            leader = info.preferred_leader if replica is None else replica.leader
            if leader is not None and leader != host.links.me:
                leaders.append(leader)
        return leaders
