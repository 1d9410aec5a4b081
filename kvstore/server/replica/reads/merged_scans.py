"""Serves merged scans: linearizable scans of all partitions, read from this node's replicas.

```
 arrived ─▶ reports requested ─▶ read indexes known ─▶ all applied ─▶ read and merged
    ╰───────────────┴──────────────────────┴────────────────┴─▶ in doubt: refused
```

The scans that arrive in one round share a request for reports (peer_reports.py), and pass these
stages together.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from operator import lt
from random import Random
from typing import Final

from kvstore.cluster.ids import GroupId, Index, PartitionId, group_of
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.raft.read_indexes import ReadIndexes
from kvstore.codec.merged_page import (
    MERGED_PARTITIONS_MAX,
    Fallback,
    MergedPage,
    encode_merged_page,
)
from kvstore.codec.peer.host_messages import ReportRequest, ReportResponse
from kvstore.codec.scan import Page, Scan
from kvstore.errors import ResourceExhausted
from kvstore.server.replica.admission import STOPPED
from kvstore.server.replica.context import HostContext
from kvstore.server.replica.part import HostPart
from kvstore.server.replica.reads.peer_reports import PeerReports
from kvstore.server.replica.reads.read_gate import ReadGate
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.requests import MergedScan, SectionResult, SectionStatus
from kvstore.server.storage.state.merged_read import read_merged
from kvstore.server.storage.state.partition_state import PartitionState

_SYNC_WAIT_S_MIN: Final = 0.001
_SYNC_WAIT_ROUND_TRIPS: Final = 2
"""A follower applies an entry only after its own sync, for which a read at the leader does not
wait. So on average, scans may wait for entries only _SYNC_WAIT_S_MIN, plus this many times as long
as for reports."""
_WEIGHT: Final = 1 / 16


class _Cohort:
    """Scans that share a request for reports."""

    def __init__(self, scans: list[MergedScan], number: int, tick: int, now_s: float) -> None:
        self.scans = scans
        self.number = number
        self.tick = tick
        self.since_s = now_s
        """When the current stage began."""
        self.indexes: list[int] = []
        """The read index of each partition, once known."""


class MergedScans(HostPart):
    """Serves merged scans, or refuses them at once if the leaders would serve them better."""

    def __init__(
        self,
        shared: HostContext,
        random: Random,
        catch_up: Callable[[list[GroupId]], None],
        gate: ReadGate,
        has_undecided_scrub: Callable[[], bool],
    ) -> None:
        """`catch_up` applies those committed entries of some groups that were postponed."""
        self._shared = shared
        self._catch_up = catch_up
        self._gate = gate
        self._has_undecided_scrub = has_undecided_scrub
        self._reports = PeerReports(shared, random)
        self._groups: tuple[GroupId, ...] = ()
        self._replicas: list[Replica] = []
        self._states: list[PartitionState] = []
        """The groups, replicas and states of all partitions; empty if this node lacks one."""
        self.arrived: list[MergedScan] = []
        self._unconfirmed: deque[_Cohort] = deque()
        self.unapplied: Final[deque[_Cohort]] = deque()
        self._ticks = 0
        self._is_leader_distant, self._judged_tick = False, -1
        self._report_s = self._apply_s = 0.0
        """Moving averages of the waits for reports, and for entries to be applied."""
        self.served = 0
        self.fallbacks: Final = dict.fromkeys(Fallback, 0)
        """The number of scans that were left to the leaders, by reason."""

    def submit(self, scan: MergedScan, expires_in_ticks: int) -> None:
        """Queues a merged scan, which is answered within `expires_in_ticks`."""
        shared = self._shared
        if shared.guard.is_stopped:
            scan.settle(STOPPED)
            return
        shared.admission.expire_in(scan, expires_in_ticks)
        self.arrived.append(scan)
        shared.scheduler.schedule()

    def request_reports(self) -> None:
        """Requests the reports for the scans that have arrived. Call this in a round."""
        scans, self.arrived = self.arrived, []
        cluster_map = self._shared.stores.meta.map
        if cluster_map is None or not (self._groups or self._find_replicas(cluster_map)):
            self._fall_back(scans, Fallback.LAYOUT)
        elif (reason := self._reason_to_refuse()) is not None:
            self._fall_back(scans, reason)
        else:
            nodes = cluster_map.partitions[0].replicas
            number = self._reports.request(nodes, self._ticks)
            self._unconfirmed.append(
                _Cohort(scans, number, self._ticks, self._shared.monotonic_s())
            )
            if len(nodes) == 1:
                self._confirm()

    def _find_replicas(self, cluster_map: ClusterMap) -> bool:
        """Lists the replicas of all partitions. Returns False if this node cannot merge scans."""
        count, own = len(cluster_map.partitions), self._shared.replicas
        if not 0 < count <= MERGED_PARTITIONS_MAX:
            return False
        groups = tuple([group_of(PartitionId(number)) for number in range(count)])
        if all(group in own for group in groups):
            self._groups, self._replicas = groups, [own[group] for group in groups]
            self._states = [each.state for each in self._replicas if each.state is not None]
        return bool(self._groups)

    def _reason_to_refuse(self) -> Fallback | None:
        if self._shared.config.lease is not None:
            return Fallback.LEASES
        if self._has_undecided_scrub():
            return Fallback.SCRUB
        return Fallback.DISTANT_LEADER if self._has_distant_leader() else None

    def _has_distant_leader(self) -> bool:
        if self._judged_tick != self._ticks:
            leaders = {each.leader or self._shared.me for each in self._replicas}
            self._is_leader_distant = any(map(self._shared.links.is_distant, leaders))
            self._judged_tick = self._ticks
        return self._is_leader_distant

    def receive(self, message: ReportRequest | ReportResponse) -> None:
        """Answers a peer's request for a report, or serves the scans that its report confirms."""
        if isinstance(message, ReportRequest):
            self._reports.respond(message)
        else:
            self._reports.record(message, self._ticks)
            self._confirm()

    def _confirm(self) -> None:
        """Passes on the scans whose read indexes are known, or will not become known."""
        while self._unconfirmed:
            cohort = self._unconfirmed[0]
            found = self._reports.read_indexes(self._groups, cohort.number)
            if found is None and self._expects_reports(cohort):
                break
            self._unconfirmed.popleft()
            reason = Fallback.LEADER_UNCONFIRMED if found is None else self._commit(cohort, found)
            if reason is None:
                self.unapplied.append(cohort)
            else:
                self._fall_back(cohort.scans, reason)
        if self.unapplied:
            self.serve_applied()

    def _expects_reports(self, cohort: _Cohort) -> bool:
        since = self._reports.awaited_since(cohort.number)
        return since is not None and (since == self._ticks or since >= self._overdue_tick())

    def _commit(self, cohort: _Cohort, found: ReadIndexes) -> Fallback | None:
        """Commits each replica's entries up to its read index, or returns why `cohort` cannot wait
        for them.

        Enforces invariant R6 of docs/internals/protocols.md.
        """
        now_s = self._shared.monotonic_s()
        self._report_s += (now_s - cohort.since_s - self._report_s) * _WEIGHT
        cohort.indexes, cohort.since_s, cohort.tick = found.indexes, now_s, self._ticks
        wait_s_max = _SYNC_WAIT_S_MIN + _SYNC_WAIT_ROUND_TRIPS * self._report_s
        for at in self._lagging(cohort):
            replica, leader, index = self._replicas[at], found.leaders[at], found.indexes[at]
            core = replica.core
            if core.commit < index:
                core.confirm_leader(leader.leader, leader.term, Index(min(index, core.last_index)))
                self._shared.scheduler.mark_dirty(replica)
            if core.commit < index or replica.is_installing:
                return Fallback.BEHIND
            if core.persisted < index and self._apply_s > wait_s_max:
                self._apply_s -= self._apply_s * _WEIGHT
                return Fallback.SLOW_DISK
        return None

    def _lagging(self, cohort: _Cohort) -> list[int]:
        """Returns the partitions that have not applied their read index."""
        applied = [state.applied_index for state in self._states]
        if not any(map(lt, applied, cohort.indexes)):
            return []
        return [at for at, index in enumerate(cohort.indexes) if applied[at] < index]

    def serve_applied(self) -> None:
        """Applies the entries that scans wait for, and serves the scans that need no more."""
        while self.unapplied:
            cohort = self.unapplied[0]
            if lagging := self._lagging(cohort):
                self._catch_up([self._groups[at] for at in lagging])
                if self._lagging(cohort):
                    return
            self.unapplied.popleft()
            waited_s = self._shared.monotonic_s() - cohort.since_s
            self._apply_s += (waited_s - self._apply_s) * _WEIGHT
            for scan in cohort.scans:
                self._gate.in_turn(scan, scan.expiry_tick, partial(self._serve, scan, self._states))

    def _serve(self, request: MergedScan, states: list[PartitionState]) -> None:
        """Reads the range of `request` from `states`, which have applied its read indexes.

        Enforces invariant R6 of docs/internals/protocols.md.
        """
        scan = request.scan
        if scan is None:
            return  # it has expired, or its caller has gone
        if states is not self._states or True in [each.is_installing for each in self._replicas]:
            self._fall_back([request], Fallback.BEHIND)
            return
        try:
            page = read_merged(self._shared.stores.engine, states, scan)
        except ResourceExhausted:
            page = None
        if page is None or _has_intents(states, scan, page):
            self._fall_back([request], Fallback.TOO_LARGE if page is None else Fallback.INTENT)
            return
        merged = MergedPage(
            page,
            [state.applied_index for state in states],
            [state.term for state in states],
            [state.revision for state in states],
        )
        own = states[request.partition]
        self.served += 1
        where = own.applied_index, own.term, own.revision
        request.settle(
            SectionResult(SectionStatus.OK, encode_merged_page(merged), "", None, *where)
        )

    def _fall_back(self, scans: list[MergedScan], reason: Fallback) -> None:
        refusal = SectionResult(SectionStatus.ASK_LEADERS, bytes((reason,)), reason.name.lower())
        for scan in scans:
            self.fallbacks[reason] += not scan.is_settled
            scan.settle(refusal)

    def _overdue_tick(self) -> int:
        """Returns the tick before which a wait must have begun to be given up now.

        After a heartbeat interval, a leader would have turned to its other peer. But a busy node is
        only slow, and asking the leaders would add to its load.
        """
        links, config = self._shared.links, self._shared.config
        probes = links.live_probes.values()
        if links.overload_ms or any(each.overload_ms for each in probes):
            return self._ticks - config.round_trip_ticks_max
        lag_s = max([each.cpu.lag_s for each in probes if each.cpu is not None], default=0.0)
        travel_ticks = int(2 * (links.longest_round_trip_s + lag_s) / links.tick_s)
        return self._ticks - config.heartbeat_ticks - travel_ticks

    def tick(self) -> None:
        """Refuses the scans that have waited in vain for a peer or for entries."""
        self._ticks += 1
        if self._unconfirmed or self.unapplied:
            self._confirm()
            while self.unapplied and self.unapplied[0].tick < self._overdue_tick():
                self._fall_back(self.unapplied.popleft().scans, Fallback.BEHIND)

    def drop(self, group: GroupId) -> None:
        """Refuses the waiting scans, because this node no longer has all partitions."""
        self.close()

    def close(self) -> None:
        """Refuses the waiting scans."""
        self._groups, self._replicas, self._states = (), [], []
        scans, self.arrived = self.arrived, []
        for waiting in (self._unconfirmed, self.unapplied):
            while waiting:
                scans += waiting.popleft().scans
        self._fall_back(scans, Fallback.BEHIND)


def _has_intents(states: list[PartitionState], scan: Scan, page: Page) -> bool:
    """Returns whether a transaction has prepared a write in the part of the range that `page`
    covers. Only its primary partition knows whether the transaction has committed."""
    start, end = scan.start, scan.end
    if page.more:
        start, end = (page.keys[-1], end) if scan.reverse else (start, page.keys[-1] + b"\0")
    tables = filter(None, [state.intents for state in states])
    return any(intents.written_between(start, end) for intents in tables)
