"""Chooses the node for each request from the cluster map and later leader hints. Does no I/O.

A session or stale read starts at a random replica, tries the next one if that is behind, and
finally goes to the leader. It avoids a replica that was silent for half a second, or that responds
four times as late as the others.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from random import Random
from typing import Final

from kvstore.cluster.ids import PartitionId, ReplicaId
from kvstore.cluster.levels import MERGED_SCANS
from kvstore.cluster.partition.map import ClusterMap, InvalidMap, NodeInfo
from kvstore.codec.limits import Limits
from kvstore.codec.merged_page import MERGED_PARTITIONS_MAX, Fallback
from kvstore.errors import ClusterReplaced, InvariantViolation
from kvstore.generated.kvstore.v1 import map_pb2
from kvstore.net.native import new_rlock, release_if_held
from kvstore.net.wire.map import map_from_wire, split_between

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
REPLACED_S: Final = 3.0
"""The cluster counts as replaced once only nodes of another cluster have responded for this long.

A single such response proves nothing: an address may have been reused.
"""
_REFUSAL_DEBT: Final = 32
_DEBT_ALLOWED: Final = 2 * _REFUSAL_DEBT
_DEBT_MAX: Final = 4096
"""Also the debt for a refusal that only an operator can end."""
_LASTING_REFUSAL: Final = bytes((Fallback.LEASES,))
_TIMEOUTS: Final = (bytes((Fallback.LEADER_UNCONFIRMED,)), bytes((Fallback.BEHIND,)))
"""One late peer fails all scans that wait for it, as at the start of a burst. If each of those
added a debt, the rest of the burst would go to the leaders, which have a third of the capacity."""


class MergedScanRoute:
    """Decides which listings go to a single node as a merged scan, and to which node.

    If the node refuses, the client asks the leaders, and has lost a round trip. So each refusal
    incurs a debt, which each listing pays off by one, and no listing is merged while the debt is
    high. Refusals then add at most one round trip to 32 listings.

    The scans go to the leader of each partition in turn. So the nodes share this work as they share
    the leaders, and a node that is distant, slow or down gets no scan once it leads nothing.
    """

    def __init__(self, random: Random) -> None:
        self._random = random
        self._debt = 0
        self._turn: int | None = None

    def next_partition(self, partitions: int) -> PartitionId | None:
        """Returns the partition whose leader gets the next listing, or None to ask all leaders."""
        self._debt = max(0, self._debt - 1)
        if self._debt > _DEBT_ALLOWED:
            return None
        self._turn = self._random.randrange(partitions) if self._turn is None else self._turn + 1
        return PartitionId(self._turn % partitions)

    def record_refusal(self, refusal: bytes) -> None:
        """Adds the debt for a merged scan that a node has refused with the result `refusal`."""
        if refusal in _TIMEOUTS and self._debt > _DEBT_ALLOWED:
            return
        debt = _DEBT_MAX if refusal == _LASTING_REFUSAL else _REFUSAL_DEBT
        self._debt = min(_DEBT_MAX, self._debt + debt)


class PartitionRoute:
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


class Routing:
    """A client's cluster map, known leaders and highest seen log indexes.

    Empty until it gets a map.
    """

    def __init__(
        self, random: Random, now_s: Callable[[], float], is_down: Callable[[str], bool]
    ) -> None:
        """`is_down` reports whether the node at an address is currently unreachable."""
        self._random = random
        self._now_s = now_s
        self._is_down_at = is_down
        self._map: ClusterMap | None = None
        self.nodes: dict[ReplicaId, NodeInfo] = {}
        self._silent_until_s: dict[ReplicaId, float] = {}
        self._slow_s: dict[ReplicaId, float] = {}
        self._read_s: dict[ReplicaId, float] = {}
        """For each node, a moving average of the time of its session and stale reads."""
        self._late_until_s: dict[ReplicaId, float] = {}
        self.routes: list[PartitionRoute] = []
        """The route to each partition."""
        self.seen_indexes: list[int] = []
        """By partition, the highest log index in any response. Session reads see at least this."""
        self.written_indexes: list[int] = []
        """By partition, the highest log index of this client's writes and merged tokens.

        A transaction that was prepared at or before this index may have committed in another
        partition, without raising this partition's entry in `seen_indexes`.
        """
        self._seen_indexes_lock = new_rlock()
        """Guards `seen_indexes`, which other threads update too (client/sync/direct.py)."""
        self.limits = Limits()
        self.can_merge_scans = False
        """Whether each leader holds all partitions, and may be asked for a merged scan."""
        self.merged_scans = MergedScanRoute(random)
        self.header = ("", 0)
        """Cluster id and map epoch, for requests."""
        self._foreign_since_s: float | None = None
        """When a node of another cluster first responded. Reset by a response from our cluster."""
        self._replaced_by = ""

    @property
    def map(self) -> ClusterMap:
        """The newest cluster map, once there is one."""
        if self._map is None:
            raise InvariantViolation("operations are queued although no map is known")
        return self._map

    def adopt_map(self, message: map_pb2.ClusterMap) -> str | None:
        """Switches to the map in `message` if it is newer. Returns why it is unusable, or None."""
        cluster_id, epoch = self.header
        if not message.partitions:
            return "the cluster is still starting: its map has no partitions yet"
        if self._map is not None:
            if message.cluster_id != cluster_id:
                self._record_foreign_cluster(message.cluster_id)
                return f"belongs to cluster {message.cluster_id}, not {cluster_id}"
            self.record_own_cluster()
            if problem := self._reason_to_keep_map(message):
                return problem
        if self._map is None or message.epoch > epoch:
            try:
                self._set_map(map_from_wire(message))
            except InvalidMap as problem:
                return f"its map is not valid: {problem}"
        return None

    def _reason_to_keep_map(self, message: map_pb2.ClusterMap) -> str | None:
        """Returns why `message`, a map of the client's cluster, must not replace the known one."""
        if message.recovery_index != self.map.recovery_index and (
            split := split_between(self.map, message)
        ):
            return split
        if message.epoch < self.map.epoch:
            return f"knows an older map, epoch {message.epoch}"
        if len(message.partitions) != len(self.routes):
            return f"has {len(message.partitions)} partitions, not {len(self.routes)}"
        return None

    def _record_foreign_cluster(self, cluster_id: str) -> None:
        """Records a response from a node of a different cluster.

        Once only such nodes have responded for REPLACED_S, the client concludes that its
        cluster has been replaced.
        """
        now_s = self._now_s()
        if self._foreign_since_s is None:
            self._foreign_since_s = now_s
        elif now_s - self._foreign_since_s >= REPLACED_S:
            self._replaced_by = cluster_id

    def record_own_cluster(self) -> None:
        """Records that a node of the client's cluster responded, so the cluster still exists."""
        self._foreign_since_s, self._replaced_by = None, ""

    def require_own_cluster(self) -> None:
        """Raises ClusterReplaced if another cluster has taken the place of the client's."""
        if self._replaced_by:
            raise ClusterReplaced(
                f"cluster {self._replaced_by} has replaced cluster {self.header[0]} at this "
                "client's addresses: make a new client, and begin again without old cursors"
            )

    def _set_map(self, cluster_map: ClusterMap) -> None:
        if self._map is None:
            self.routes = [PartitionRoute() for _ in cluster_map.partitions]
            self.seen_indexes = [0] * len(cluster_map.partitions)
            self.written_indexes = [0] * len(cluster_map.partitions)
        self._map = cluster_map
        for info in cluster_map.partitions:  # session reads must see the recovered state
            self.raise_seen_index(info.partition, cluster_map.recovery_index)
        self.nodes = {node.replica: node for node in cluster_map.nodes}
        self.header = (cluster_map.cluster_id, cluster_map.epoch)
        self.can_merge_scans = (
            cluster_map.level >= MERGED_SCANS
            and 1 < len(self.routes) <= MERGED_PARTITIONS_MAX
            and len({frozenset(info.replicas) for info in cluster_map.partitions}) == 1
        )
        settings = cluster_map.settings
        self.limits = Limits(settings.value_bytes_max, settings.key_bytes_max)
        for route, info in zip(self.routes, cluster_map.partitions, strict=True):
            route.replicas, route.next_position = info.replicas, 0
            if route.leader not in info.replicas:
                route.leader = None

    def raise_seen_index(self, partition: PartitionId, index: int) -> None:
        """Records that the client has seen log `index` of `partition`.

        Later session reads see no state that is older than the highest index recorded.
        """
        if index > self.seen_indexes[partition]:
            try:
                with self._seen_indexes_lock:
                    self.seen_indexes[partition] = max(self.seen_indexes[partition], index)
            except BaseException:
                release_if_held(self._seen_indexes_lock)
                raise

    def raise_written_index(self, partition: int, index: int) -> None:
        """Records a write at log `index` of `partition`. Only the event loop calls this."""
        self.written_indexes[partition] = max(self.written_indexes[partition], index)

    def learn_leaders(self, leaders: Mapping[PartitionId, ReplicaId]) -> list[PartitionId]:
        """Records leader hints, and returns the partitions whose leader changed.

        Outdated hints are ignored: a hint that names no replica of the partition is from another
        version of the cluster map, and a hint that names an unreachable replica is from a node that
        has not noticed yet.
        """
        changed = []
        for partition, leader in leaders.items():
            if partition >= len(self.routes):
                continue
            route = self.routes[partition]
            if route.leader != leader and leader in route.replicas and not self._is_down(leader):
                route.leader = leader
                changed.append(partition)
        return changed

    # --- requests for the leader

    def presumed_leader(self, partition: PartitionId) -> NodeInfo:
        """Returns the node to which requests for the leader of `partition` should go.

        That is the leader if known. Otherwise it is each replica in turn, since one of them is the
        leader or knows it. Unreachable replicas come last.
        """
        route = self.routes[partition]
        if route.leader is not None:
            return self.nodes[route.leader]
        candidates = route.rotated(route.next_position)
        return self.nodes[
            next((each for each in candidates if not self._is_down(each)), candidates[0])
        ]

    def addresses_of(self, partitions: Iterable[PartitionId]) -> set[str]:
        """Returns the addresses of the replicas of `partitions`. Only they know the leaders."""
        return {self.nodes[each].address for at in partitions for each in self.routes[at].replicas}

    def avoid_replica(self, partition: PartitionId, replica: ReplicaId) -> None:
        """Records that `replica` did not serve the partition, so that others are tried first."""
        route = self.routes[partition]
        if route.leader == replica:
            route.leader = None
        if replica in route.replicas:
            route.next_position = route.replicas.index(replica) + 1

    # --- requests for any replica

    def next_reader(self, partition: PartitionId) -> NodeInfo:
        """Returns the next replica for a read: round-robin from a random start, skipping replicas
        that failed recently. If none is left, returns the leader, which is the most up to date.
        """
        route = self.routes[partition]
        if route.next_reader_position is None:
            route.next_reader_position = self._random.randrange(len(route.replicas))
        candidates = route.rotated(route.next_reader_position)
        route.next_reader_position = (route.next_reader_position + 1) % len(route.replicas)
        up = [each for each in candidates if not self._is_down(each)]
        usable = [each for each in up if not self._is_skipped(route, each)]
        leader = [each for each in up if each == route.leader]
        if self._late_until_s:
            usable.sort(key=self._is_late)
        if self._slow_s:
            usable.sort(key=self.is_slow)
        return self.nodes[(usable or leader or up or candidates)[0]]

    def other_reader(
        self, partition: PartitionId, asked: list[ReplicaId], *, may_be_slow: bool
    ) -> NodeInfo | None:
        """Returns a replica to hedge a read that the replicas `asked` have not answered, if any."""
        route = self.routes[partition]
        others = [each for each in route.replicas if each not in asked]
        for each in sorted(others, key=self.is_slow):
            is_usable = not self._is_down(each) and not self._is_skipped(route, each)
            if is_usable and (may_be_slow or not self.is_slow(each)):
                return self.nodes[each]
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
        route = self.routes[partition]
        return any(
            not self._is_down(each) and not self._is_skipped(route, each) for each in route.replicas
        )

    def mark_lagging(self, partition: PartitionId, replica: ReplicaId) -> None:
        """Records that `replica` lags too far to serve a read of `partition`."""
        self.routes[partition].behind_until_s[replica] = self._now_s() + SKIP_LAGGING_S

    def mark_unresponsive(self, replica: ReplicaId) -> None:
        """Records that the node of `replica` did not respond, or cannot serve."""
        self._silent_until_s[replica] = self._now_s() + SKIP_UNRESPONSIVE_S

    def mark_responsive(self, replica: ReplicaId) -> None:
        """Records that the node of `replica` has served a read."""
        self._silent_until_s.pop(replica, None)

    def _is_skipped(self, route: PartitionRoute, replica: ReplicaId) -> bool:
        """Returns whether reads avoid `replica`, because it recently lagged or did not respond."""
        silent_until_s = self._silent_until_s.get(replica, 0.0)
        return max(silent_until_s, route.behind_until_s.get(replica, 0.0)) > self._now_s()

    def _is_down(self, replica: ReplicaId) -> bool:
        return self._is_down_at(self.nodes[replica].address)
