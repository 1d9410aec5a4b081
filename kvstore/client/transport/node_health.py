"""All that a client has learned about the nodes, and the rules that follow from it. Does no I/O.

| event | consequence | until |
| --- | --- | --- |
| `learn_leaders` | requests for the leader go there | the next hint or refusal |
| `avoid_replica` | requests for the leader try the next replica | the next hint |
| `mark_lagging` | reads of that partition skip the replica | SKIP_LAGGING_S |
| `mark_unresponsive` | all reads skip the replica | SKIP_UNRESPONSIVE_S, or `mark_responsive` |
| `mark_slow` | reads try the replica last | SKIP_SLOW_S |
| a late `record_read` | reads prefer punctual replicas | 30 times as long as the read took |
| `mark_silent` | calls to the node count as slow almost at once | `record_response` |
| `record_delay` | timers grow, and new work may need a ticket | REPORT_S_MAX, or the next report |

"Reads" are session and stale reads, which any replica may serve. They start at a random replica,
try the next one if that is behind, and finally go to the leader.

A busy node reports its delay in its responses (cluster/overload.py). The client's timers that take
a slow call for a failure grow with that delay, because their map refreshes, hedges and new
connections would slow the node down further. Without such reports, the timers keep their usual
times, so that a failover takes no longer.

A node may hang just after its report. So that report postpones the search for new leaders by about
half a timeout at most. Searching sooner, or ending the report of a silent node, would let the many
clients of one hot node overload all the others.
"""

from collections.abc import Callable, Container, Mapping
from random import Random
from typing import Final, NamedTuple

from kvstore.cluster.ids import PartitionId, ReplicaId
from kvstore.cluster.partition.map import ClusterMap

SKIP_LAGGING_S: Final = 0.25
"""How long a lagging replica is skipped for reads of its partition."""
SKIP_UNRESPONSIVE_S: Final = 2.0
"""How long a node that failed to serve is skipped for reads of all partitions."""
SKIP_SLOW_S: Final = 30.0
"""How long reads prefer other replicas to one whose response has arrived slowly."""
LATE_READ_S_MIN: Final = 0.01
LATE_READ_FACTOR: Final = 4
"""A read is late if it takes this many times as long as reads from the quickest other replica."""
_AVOIDED_READS: Final = 30
"""Reads avoid a replica for this many times as long as its late read took, up to SKIP_SLOW_S."""
SLOW_S: Final = 0.5
"""A call is slow once it has been in flight this long, and so is a response in transit."""
SILENT_SLOW_S: Final = 0.02
"""Replaces SLOW_S at a node that has let an earlier call wait in vain."""
OVERDUE_S_MIN: Final = 0.02
OVERDUE_S_MAX: Final = 0.5
OVERDUE_FACTOR: Final = 4
"""A call is overdue at this multiple of the usual latency, so a busy node does not seem stuck."""
DISTANT_S: Final = 0.015
"""If no call was ever served faster than this, the lane waits for the network, not for the node."""
REPORT_S_MAX: Final = 15.0
"""A report holds for this long, unless a newer response of the node replaces it."""
_DELAYS_PER_TIMER: Final = 3
_OVERLOAD_TIMER_S: Final = 2.5
FAILOVER_S: Final = 1.2
"""The other nodes have replaced a hung leader after about this long."""


class _Report(NamedTuple):
    delay_s: float
    is_overloaded: bool
    is_crowded: bool
    until_s: float


class _Partition:
    """One partition's replicas, its last known leader, and which replica to try next."""

    __slots__ = ("behind_until_s", "leader", "next_position", "next_reader_position", "replicas")

    def __init__(self) -> None:
        self.replicas: tuple[ReplicaId, ...] = ()
        self.leader: ReplicaId | None = None
        self.next_position = 0
        """The position of the replica to try next while no leader is known."""
        self.next_reader_position: int | None = None
        """The position of the replica for the next session or stale read; None before the first."""
        self.behind_until_s: dict[ReplicaId, float] = {}
        """For each lagging replica, the time until which reads skip it."""

    def rotated(self, position: int) -> list[ReplicaId]:
        """Returns all replicas, rotated to begin at position `position`."""
        first = position % len(self.replicas)
        return [*self.replicas[first:], *self.replicas[:first]]


class Pace:
    """How long a node takes for one kind of call. Each lane has its own."""

    def __init__(self) -> None:
        self.latency_s = 0.0
        """A moving average of the duration of calls."""
        self.fastest_s = 0.0
        """The duration of the fastest call that was served, or 0 before the first."""
        self.was_slow = False
        """Whether the latest response came slowly, which may mean that the node is overloaded."""

    @property
    def usual_s(self) -> float:
        """How long a call usually takes."""
        return max(self.latency_s, self.fastest_s)  # the average starts at 0

    @property
    def overdue_s(self) -> float:
        """The age at which a call no longer holds back the next one."""
        return min(OVERDUE_S_MAX, max(OVERDUE_S_MIN, OVERDUE_FACTOR * self.usual_s))

    def record_end(self, took_s: float) -> None:
        """Records the duration of a call, whether or not it got a response."""
        self.latency_s += (min(took_s, OVERDUE_S_MAX) - self.latency_s) / 8


class NodeHealth:
    """Takes events, and says in which order to try replicas, and when a call is slow.

    Only the event loop may change it, except with `mark_silent`. Calls and load are recorded by
    address, because a client also calls endpoints whose replica ids it does not know.
    """

    def __init__(self, now_s: Callable[[], float], is_down: Callable[[str], bool]) -> None:
        """`is_down` reports whether the node at an address is currently unreachable."""
        self._now_s = now_s
        self._is_down_at = is_down
        self._addresses: dict[ReplicaId, str] = {}
        self._partitions: list[_Partition] = []
        self._unresponsive_until_s: dict[ReplicaId, float] = {}
        self._slow_s: dict[ReplicaId, float] = {}
        self._read_s: dict[ReplicaId, float] = {}
        """For each node, a moving average of the time of its session and stale reads."""
        self._late_until_s: dict[ReplicaId, float] = {}
        self._silent: set[str] = set()
        self.reports: dict[str, _Report] = {}
        """The latest report of each node that has a delay. Empty in a healthy cluster, so the
        frequent paths test only this."""
        self.on_overload_end: Callable[[], Callable[[], object] | None] | None = None
        """A weak reference to what is called when a node no longer counts as overloaded."""

    def adopt_map(self, cluster_map: ClusterMap) -> None:
        """Takes the addresses and replicas of a newer map. A leader that has left is forgotten."""
        self._addresses = {node.replica: node.address for node in cluster_map.nodes}
        if not self._partitions:
            self._partitions = [_Partition() for _ in cluster_map.partitions]
        for route, info in zip(self._partitions, cluster_map.partitions, strict=True):
            route.replicas, route.next_position = info.replicas, 0
            if route.leader not in info.replicas:
                route.leader = None

    def replicas_of(self, partition: int) -> tuple[ReplicaId, ...]:
        """Returns the replicas of `partition`."""
        return self._partitions[partition].replicas

    # --- requests for the leader

    def leader_of(self, partition: int) -> ReplicaId | None:
        """Returns the last known leader of `partition`, or None."""
        return self._partitions[partition].leader

    def learn_leaders(self, leaders: Mapping[PartitionId, ReplicaId]) -> list[PartitionId]:
        """Records leader hints, and returns the partitions whose leader changed.

        Outdated hints are ignored: a hint that names no replica of the partition is from another
        version of the cluster map, and a hint that names an unreachable replica is from a node that
        has not noticed yet.
        """
        changed = []
        for partition, leader in leaders.items():
            if partition >= len(self._partitions):
                continue
            route = self._partitions[partition]
            if route.leader == leader:
                continue
            if leader in route.replicas and not self._is_down(leader):
                route.leader = leader
                changed.append(partition)
        return changed

    def presumed_leader(self, partition: PartitionId) -> ReplicaId:
        """Returns the replica to which requests for the leader of `partition` should go.

        That is the leader if known. Otherwise it is each replica in turn, since one of them is the
        leader or knows it. Unreachable replicas come last.
        """
        route = self._partitions[partition]
        if route.leader is not None:
            return route.leader
        candidates = route.rotated(route.next_position)
        return next((each for each in candidates if not self._is_down(each)), candidates[0])

    def avoid_replica(self, partition: PartitionId, replica: ReplicaId) -> None:
        """Records that `replica` did not serve the partition, so that others are tried first."""
        route = self._partitions[partition]
        if route.leader == replica:
            route.leader = None
        if replica in route.replicas:
            route.next_position = route.replicas.index(replica) + 1

    # --- requests for any replica

    def next_reader(self, partition: PartitionId, random: Random) -> ReplicaId:
        """Returns the next replica for a read: round-robin from a random start, skipping replicas
        that failed recently. If none is left, returns the leader, which is the most up to date.
        """
        route = self._partitions[partition]
        if route.next_reader_position is None:
            route.next_reader_position = random.randrange(len(route.replicas))
        candidates = route.rotated(route.next_reader_position)
        route.next_reader_position = (route.next_reader_position + 1) % len(route.replicas)
        up = [each for each in candidates if not self._is_down(each)]
        usable = [each for each in up if not self._is_skipped(route, each)]
        leader = [each for each in up if each == route.leader]
        if self._late_until_s:
            usable.sort(key=self._is_late)
        if self._slow_s:
            usable.sort(key=self.is_slow)
        return (usable or leader or up or candidates)[0]

    def other_reader(
        self, partition: PartitionId, asked: list[ReplicaId], *, may_be_slow: bool
    ) -> ReplicaId | None:
        """Returns a replica to hedge a read that the replicas `asked` have not answered, if any."""
        route = self._partitions[partition]
        others = [each for each in route.replicas if each not in asked]
        for each in sorted(others, key=self.is_slow):
            if self._is_down(each) or self._is_skipped(route, each):
                continue
            if may_be_slow or not self.is_slow(each):
                return each
        return None

    def record_read(self, replica: ReplicaId, took_s: float) -> None:
        """Records how long the node of `replica` took for a small session or stale read."""
        usual_s = self._read_s.get(replica, took_s)
        self._read_s[replica] = usual_s + (took_s - usual_s) / 4
        if took_s > LATE_READ_S_MIN:
            others_s = [self._read_s[each] for each in self._read_s if each != replica]
            if others_s and took_s > LATE_READ_FACTOR * min(others_s):
                avoided_s = min(_AVOIDED_READS * took_s, SKIP_SLOW_S)
                self._late_until_s[replica] = self._now_s() + avoided_s

    def _is_late(self, replica: ReplicaId) -> bool:
        if self._late_until_s.get(replica, 0.0) > self._now_s():
            return True
        self._late_until_s.pop(replica, None)
        return False

    def mark_slow(self, replica: ReplicaId) -> None:
        """Records that a response of the node of `replica` is arriving slowly."""
        self._slow_s[replica] = self._now_s()

    def is_slow(self, replica: ReplicaId, within_s: float = SKIP_SLOW_S) -> bool:
        """Returns whether a response of that node has arrived slowly in the last `within_s`."""
        return replica in self._slow_s and self._now_s() - self._slow_s[replica] < within_s

    def has_readers(self, partition: PartitionId) -> bool:
        """Returns whether some replica is reachable and has not failed recently."""
        route = self._partitions[partition]
        return any(
            not self._is_down(each) and not self._is_skipped(route, each) for each in route.replicas
        )

    def mark_lagging(self, partition: PartitionId, replica: ReplicaId) -> None:
        """Records that `replica` lags too far to serve a read of `partition`."""
        self._partitions[partition].behind_until_s[replica] = self._now_s() + SKIP_LAGGING_S

    def mark_unresponsive(self, replica: ReplicaId) -> None:
        """Records that the node of `replica` did not respond, or cannot serve."""
        self._unresponsive_until_s[replica] = self._now_s() + SKIP_UNRESPONSIVE_S

    def mark_responsive(self, replica: ReplicaId) -> None:
        """Records that the node of `replica` has served a read."""
        self._unresponsive_until_s.pop(replica, None)

    def _is_skipped(self, route: _Partition, replica: ReplicaId) -> bool:
        """Returns whether reads avoid `replica`, because it recently lagged or did not respond."""
        until_s = self._unresponsive_until_s.get(replica, 0.0)
        return max(until_s, route.behind_until_s.get(replica, 0.0)) > self._now_s()

    def _is_down(self, replica: ReplicaId) -> bool:
        return self._is_down_at(self._addresses[replica])

    # --- slow calls

    def mark_silent(self, address: str) -> None:
        """Records that a call has waited in vain for the node at `address`."""
        self._silent.add(address)

    def is_silent(self, address: str) -> bool:
        """Returns whether a call has waited in vain, and no batch was answered since."""
        return address in self._silent

    def forget(self, address: str) -> None:
        """Forgets the silence of a node whose connection the client has closed."""
        self._silent.discard(address)

    def record_response(self, address: str, pace: Pace, took_s: float, is_served: bool) -> None:
        """Records a response to a batch. `is_served` is False if the node refused all of it."""
        if self._silent:
            self._silent.discard(address)
        pace.was_slow = took_s >= SLOW_S
        if not is_served:
            return
        if pace.fastest_s == 0 or took_s < pace.fastest_s:
            pace.fastest_s = took_s

    def slow_after_s(self, address: str, timeout_s: float) -> float:
        """Returns the age at which a call with `timeout_s` is slow, and looks for new leaders."""
        is_silent = address in self._silent
        usual_s = SILENT_SLOW_S if is_silent else SLOW_S
        if not self.reports:
            return usual_s
        if is_silent and self.may_have_hung((address,)):
            return usual_s  # an earlier call has done the waiting
        timer_s = self.retry_timer_s(usual_s, address, timeout_s)
        return self.failover_timer_s(timer_s, (address,), timeout_s)

    # --- load

    def record_delay(
        self, address: str, delay_ms: int, is_overloaded: bool, is_crowded: bool = False
    ) -> None:
        """Records what a response of the node at `address` has said."""
        now_s = self._now_s()
        if not delay_ms and not self.reports:
            return
        was_overloaded = self._has_reported_overload(address)
        reports = {
            at: each for at, each in self.reports.items() if at != address and each.until_s > now_s
        }
        if delay_ms:
            until_s = now_s + REPORT_S_MAX
            reports[address] = _Report(delay_ms / 1000, is_overloaded, is_crowded, until_s)
        self.reports = reports  # other threads may be reading the former dict
        has_overload_ended = was_overloaded and not self._has_reported_overload(address)
        if has_overload_ended and self.on_overload_end is not None:
            listener = self.on_overload_end()
            if listener is not None:
                listener()

    def _has_reported_overload(self, address: str) -> bool:
        report = self.reports.get(address)
        return report is not None and report.is_overloaded

    def overloaded(self) -> dict[str, float]:
        """Returns the delay of each overloaded node, by address."""
        now_s = self._now_s()
        return {
            address: each.delay_s
            for address, each in self.reports.items()
            if each.is_overloaded and each.until_s > now_s
        }

    def is_crowded(self) -> bool:
        """Returns whether a node has said that more clients wait than can get a ticket in time."""
        now_s = self._now_s()
        return any(each.is_crowded and each.until_s > now_s for each in self.reports.values())

    def delay_s(self, address: str = "") -> float:
        """Returns the delay of the node at `address`, or else the longest delay of any node.

        The delay of an overloaded node counts for all, because the others wait for that node too.
        """
        now_s, delay_s = self._now_s(), 0.0
        for at, each in self.reports.items():
            if each.until_s <= now_s:
                continue
            if each.is_overloaded or address in ("", at):
                delay_s = max(delay_s, each.delay_s)
        return delay_s

    def timer_s(self, usual_s: float, address: str = "") -> float:
        """Returns how long to wait for the node at `address`, where `usual_s` would be normal."""
        if not self.reports:
            return usual_s
        return max(usual_s, _DELAYS_PER_TIMER * self.delay_s(address))

    def retry_timer_s(self, usual_s: float, address: str, timeout_s: float) -> float:
        """Returns when a call with `timeout_s` counts as slow, where `usual_s` would be normal.

        At a busy node, the call keeps two thirds of its time for a retry. In an overload, the delay
        may have grown since its last report, and a retry would only add to the load.
        """
        timer_s = self.timer_s(usual_s, address)
        if self.reports and self.overloaded():
            return max(timer_s, min(timeout_s / 2, _OVERLOAD_TIMER_S))
        return max(usual_s, min(timer_s, timeout_s / 3))

    def failover_timer_s(self, timer_s: float, suspects: Container[str], timeout_s: float) -> float:
        """Returns when to ask other nodes about the leaders at the addresses `suspects`.

        That is after `timer_s`. If the suspects may have hung, a call with `timeout_s` keeps half
        of that time for a new leader.
        """
        if self.may_have_hung(suspects):
            return min(timer_s, max(FAILOVER_S, timeout_s / 2))
        return timer_s

    def may_have_hung(self, suspects: Container[str]) -> bool:
        """Returns whether the only signs of an overload are reports of the silent `suspects`."""
        overloaded = self.overloaded()
        are_all_suspects = all(address in suspects for address in overloaded)
        return bool(overloaded) and are_all_suspects and not self.is_crowded()

    def note(self, address: str) -> str:
        """Returns what an error adds to the `address` of a node, if the cluster is overloaded."""
        overloaded = self.overloaded()
        if not overloaded:
            return ""
        return ", overloaded" if address in overloaded else ", in an overloaded cluster"
