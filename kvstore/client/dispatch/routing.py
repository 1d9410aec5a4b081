"""The cluster map, and whom to ask by it and by what was learned since. It does no I/O."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from random import Random
from threading import Lock
from typing import Final

from kvstore.cluster.ids import PartitionId, ReplicaId
from kvstore.cluster.partition.map import ClusterMap, InvalidMap, NodeInfo
from kvstore.codec.limits import Limits
from kvstore.errors import ClusterReplaced, InvariantViolation
from kvstore.generated.kvstore.v1 import map_pb2
from kvstore.net.wire.map import map_from_wire

BEHIND_S: Final = 0.25
"""For how long a replica that was behind is passed over, for its partition."""
SILENT_S: Final = 2.0
"""For how long a node that did not serve is, for all."""
REPLACED_S: Final = 3.0
"""The cluster counts as replaced when only nodes of another one have answered for so long. A single
foreign answer proves nothing: an address may have been reused."""


class Route:
    """The way to one partition, as far as it is known."""

    __slots__ = ("behind_until_s", "leader", "reader_turn", "replicas", "turn")

    def __init__(self) -> None:
        self.replicas: tuple[ReplicaId, ...] = ()
        self.leader: ReplicaId | None = None
        self.turn = 0
        """Which replica is asked next while no leader is known."""
        self.reader_turn: int | None = None
        """Which is asked next for what any of them may serve; None: nobody has asked yet."""
        self.behind_until_s: dict[ReplicaId, float] = {}

    def in_turn(self, turn: int) -> list[ReplicaId]:
        """All replicas, from one on."""
        first = turn % len(self.replicas)
        return [*self.replicas[first:], *self.replicas[:first]]


class Routing:
    """Empty until a first map is adopted."""

    def __init__(
        self, random: Random, now_s: Callable[[], float], is_down: Callable[[str], bool]
    ) -> None:
        """`is_down`: whether the node at an address cannot be reached now."""
        self._random = random
        self._now_s = now_s
        self._is_down_at = is_down
        self._map: ClusterMap | None = None
        self.nodes: dict[ReplicaId, NodeInfo] = {}
        self._silent_until_s: dict[ReplicaId, float] = {}
        self.routes: list[Route] = []
        """By partition."""
        self.floors: list[int] = []
        """By partition: the greatest index that an answer has named. Sessions see all up to it."""
        self.write_floors: list[int] = []
        """By partition: the greatest index of this client's writes and of the tokens that it
        merged. A transaction that was prepared up to there may have committed in another partition,
        and that does not raise the floor here."""
        self._noting = Lock()
        """Threads take note of indexes, too (direct.py)."""
        self.limits = Limits()
        self.header = ("", 0)
        """Cluster id and map epoch, for requests."""
        self._foreign_since_s: float | None = None
        """When a node of another cluster first answered; None: one of ours has answered since."""
        self._replaced_by = ""

    @property
    def map(self) -> ClusterMap:
        """The newest map, once there is one."""
        if self._map is None:
            raise InvariantViolation("operations are queued although no map is known")
        return self._map

    def adopt(self, message: map_pb2.ClusterMap) -> str | None:
        """Takes a map where it is newer; else says what is wrong with it."""
        cluster_id, epoch = self.header
        if not message.partitions:
            return "the cluster is still starting: its map has no partitions yet"
        if self._map is not None:
            if message.cluster_id != cluster_id:
                self._note_foreign(message.cluster_id)
                return f"belongs to cluster {message.cluster_id}, not {cluster_id}"
            self.note_own_cluster()
            if message.epoch < epoch:
                return f"knows an older map, epoch {message.epoch}"
            if len(message.partitions) != len(self.routes):
                return f"has {len(message.partitions)} partitions, not {len(self.routes)}"
        if self._map is None or message.epoch > epoch:
            try:
                self._replace(map_from_wire(message))
            except InvalidMap as problem:
                return f"its map is not valid: {problem}"
        return None

    def _note_foreign(self, cluster_id: str) -> None:
        now_s = self._now_s()
        if self._foreign_since_s is None:
            self._foreign_since_s = now_s
        elif now_s - self._foreign_since_s >= REPLACED_S:
            self._replaced_by = cluster_id

    def note_own_cluster(self) -> None:
        """A node of the client's cluster has answered, so that cluster still exists."""
        self._foreign_since_s, self._replaced_by = None, ""

    def require_own_cluster(self) -> None:
        """Raises ClusterReplaced if another cluster has taken the place of the client's."""
        if self._replaced_by:
            raise ClusterReplaced(
                f"cluster {self._replaced_by} has replaced cluster {self.header[0]} at this "
                "client's addresses: make a new client, and begin again without old cursors"
            )

    def _replace(self, cluster_map: ClusterMap) -> None:
        if self._map is None:
            self.routes = [Route() for _ in cluster_map.partitions]
            self.floors = [0] * len(cluster_map.partitions)
            self.write_floors = [0] * len(cluster_map.partitions)
        self._map = cluster_map
        self.nodes = {node.replica: node for node in cluster_map.nodes}
        self.header = (cluster_map.cluster_id, cluster_map.epoch)
        settings = cluster_map.settings
        self.limits = Limits(settings.value_bytes_max, settings.key_bytes_max)
        for route, info in zip(self.routes, cluster_map.partitions, strict=True):
            route.replicas, route.turn = info.replicas, 0
            if route.leader not in info.replicas:
                route.leader = None

    def note_index(self, partition: PartitionId, index: int) -> None:
        """Later session reads must not see less than the answer that has named `index`."""
        if index > self.floors[partition]:
            with self._noting:
                self.floors[partition] = max(self.floors[partition], index)

    def note_write(self, partition: int, index: int) -> None:
        """Raises the write floor of `partition` to `index`. Only the event loop calls this."""
        self.write_floors[partition] = max(self.write_floors[partition], index)

    def learn(self, leaders: Mapping[PartitionId, ReplicaId]) -> list[PartitionId]:
        """Takes hints of who leads; gives the partitions for which they are news.

        One that names no replica of the partition is of another epoch. One that names a replica
        that is down is of somebody who has not noticed yet.
        """
        news = []
        for partition, leader in leaders.items():
            if partition >= len(self.routes):
                continue
            route = self.routes[partition]
            if route.leader != leader and leader in route.replicas and not self._is_down(leader):
                route.leader = leader
                news.append(partition)
        return news

    # --- what the leader serves

    def target(self, partition: PartitionId) -> NodeInfo:
        """The node to ask next: the leader's where one is known, else those of the replicas in
        turn: one of them leads or knows who does. Replicas that are down come last."""
        route = self.routes[partition]
        if route.leader is not None:
            return self.nodes[route.leader]
        in_turn = route.in_turn(route.turn)
        return self.nodes[next((each for each in in_turn if not self._is_down(each)), in_turn[0])]

    def blame(self, partition: PartitionId, replica: ReplicaId) -> None:
        """`replica` did not serve the partition: others are asked first."""
        route = self.routes[partition]
        if route.leader == replica:
            route.leader = None
        if replica in route.replicas:
            route.turn = route.replicas.index(replica) + 1

    # --- what any replica may serve

    def reader(self, partition: PartitionId) -> NodeInfo:
        """The node to ask next: replicas in turn, from a random one on, without those that did not
        serve lately. Where none is left, the leader is asked: it lacks the least."""
        route = self.routes[partition]
        if route.reader_turn is None:
            route.reader_turn = self._random.randrange(len(route.replicas))
        in_turn = route.in_turn(route.reader_turn)
        route.reader_turn = (route.reader_turn + 1) % len(route.replicas)
        up = [each for each in in_turn if not self._is_down(each)]
        fit = [each for each in up if not self._is_passed_over(route, each)]
        leader = [each for each in up if each == route.leader]
        return self.nodes[(fit or leader or up or in_turn)[0]]

    def has_readers(self, partition: PartitionId) -> bool:
        """Whether there is a replica that may serve at once."""
        route = self.routes[partition]
        return any(
            not self._is_down(each) and not self._is_passed_over(route, each)
            for each in route.replicas
        )

    def behind(self, partition: PartitionId, replica: ReplicaId) -> None:
        """`replica` cannot serve the partition as it was asked to."""
        self.routes[partition].behind_until_s[replica] = self._now_s() + BEHIND_S

    def silent(self, replica: ReplicaId) -> None:
        """The node of `replica` did not answer, or cannot serve."""
        self._silent_until_s[replica] = self._now_s() + SILENT_S

    def answered(self, replica: ReplicaId) -> None:
        """The node of `replica` has served."""
        self._silent_until_s.pop(replica, None)

    def _is_passed_over(self, route: Route, replica: ReplicaId) -> bool:
        silent_until_s = self._silent_until_s.get(replica, 0.0)
        return max(silent_until_s, route.behind_until_s.get(replica, 0.0)) > self._now_s()

    def _is_down(self, replica: ReplicaId) -> bool:
        return self._is_down_at(self.nodes[replica].address)
