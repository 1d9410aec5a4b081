"""What features, such as watches and transactions, may ask and tell a client about its cluster.

They get it as `Dispatcher.cluster`, and leave the parts behind it to this package.
`tools/check_boundaries.py` enforces that.
"""

from asyncio import Future
from collections.abc import Iterable, Sequence
from itertools import compress, count, repeat
from operator import gt

from kvstore.client.dispatch.known_indexes import KnownIndexes
from kvstore.client.dispatch.lane import batch_request
from kvstore.client.dispatch.routing import Routing
from kvstore.client.transport.connection import ConnectionPool
from kvstore.client.transport.map_refresh import MapRefresher
from kvstore.cluster.ids import PartitionId, ReplicaId
from kvstore.cluster.partition.map import ClusterMap, NodeInfo
from kvstore.codec.limits import Limits
from kvstore.generated.kvstore.v1 import kv_pb2


class ClusterView:
    """The cluster as one client knows it. Other threads may read it, and raise its indexes."""

    def __init__(
        self,
        routing: Routing,
        connections: ConnectionPool,
        refresher: MapRefresher,
        indexes: KnownIndexes,
    ) -> None:
        self.connections = connections
        """For RPCs that the dispatcher does not queue, such as polls and administration."""
        self.limits = Limits()
        self.level = 0
        """The limits and the feature level of the map. Most calls read them."""
        self._routing = routing
        self._health = connections.health
        self._refresher = refresher
        self._indexes = indexes

    # --- the map

    def on_map(self) -> None:
        """Updates `limits` and `level`. Only the dispatcher calls this."""
        self.limits, self.level = self._routing.limits, self._routing.map.level

    @property
    def map(self) -> ClusterMap:
        """The newest cluster map, once there is one."""
        return self._routing.map

    @property
    def id(self) -> str:
        """The cluster's id, or "" until there is a map."""
        return self._routing.header[0]

    @property
    def nodes(self) -> dict[ReplicaId, NodeInfo]:
        """The nodes of the map."""
        return self._routing.nodes

    def request_map(self, avoid: str | None = None, prefer: Iterable[str] = ()) -> Future[bool]:
        """Refreshes the map in the background, as `MapRefresher.request` does."""
        return self._refresher.request(avoid, prefer)

    def record_own_cluster(self) -> None:
        """Records that a node of the client's cluster responded, so the cluster still exists."""
        self._routing.record_own_cluster()

    def require_own_cluster(self) -> None:
        """Raises ClusterReplaced if another cluster has taken the place of the client's."""
        self._routing.require_own_cluster()

    def batch_request(self, kind: int, partition: PartitionId, body: bytes) -> kv_pb2.BatchRequest:
        """Builds a Batch request with one encoded section of `kind`."""
        return batch_request(self._routing, kind, [partition], [body])

    # --- leaders

    def leader_of(self, partition: int) -> ReplicaId | None:
        """Returns the last known leader of `partition`, or None."""
        return self._health.leader_of(partition)

    def replicas_of(self, partition: int) -> tuple[ReplicaId, ...]:
        """Returns the replicas of `partition`."""
        return self._health.replicas_of(partition)

    def addresses_of(self, partitions: Iterable[PartitionId]) -> set[str]:
        """Returns the addresses of the replicas of `partitions`. Only they know the leaders."""
        return self._routing.addresses_of(partitions)

    def presumed_leader(self, partition: PartitionId) -> NodeInfo:
        """Returns the node to which requests for the leader of `partition` should go."""
        return self._routing.presumed_leader(partition)

    def avoid_replica(self, partition: PartitionId, replica: ReplicaId) -> None:
        """Records that `replica` did not serve the partition, so that others are tried first."""
        self._health.avoid_replica(partition, replica)

    async def ask_for_leader(self, partition: PartitionId) -> None:
        """Fetches the map from the replicas of `partition`, until one names its leader."""
        addresses = [self.nodes[each].address for each in self.replicas_of(partition)]
        await self._refresher.ask_for_leader(partition, addresses)

    # --- log indexes

    @property
    def seen_indexes(self) -> list[int]:
        """`Routing.seen_indexes`. Once there is a map, the list is updated in place."""
        return self._routing.seen_indexes

    @property
    def written_indexes(self) -> list[int]:
        """`Routing.written_indexes`. Once there is a map, the list is updated in place."""
        return self._routing.written_indexes

    def raise_seen_index(self, partition: PartitionId, index: int) -> None:
        """Records log `index` of `partition`, so that later session reads see nothing older."""
        self._routing.raise_seen_index(partition, index)

    def applied_index(self, partition: int) -> int:
        """Returns the highest index that `partition` is known to have applied."""
        return self._indexes.of(partition)

    # --- merged scans

    @property
    def can_merge_scans(self) -> bool:
        """Whether each leader holds all partitions, and may be asked for a merged scan."""
        return self._routing.can_merge_scans

    def next_merging_partition(self) -> PartitionId | None:
        """Returns the partition whose leader gets the next listing, or None to ask all leaders."""
        return self._routing.merged_scans.next_partition(len(self._routing.seen_indexes))

    def record_refused_merge(self, refusal: bytes) -> None:
        """Records that a node has refused a merged scan with the result `refusal`."""
        self._routing.merged_scans.record_refusal(refusal)

    def record_merge(self, indexes: Sequence[int], began_s: float) -> None:
        """Records the log index of each partition in a merged scan that began at `began_s`."""
        routing = self._routing
        for partition in compress(count(), map(gt, indexes, routing.seen_indexes)):
            routing.raise_seen_index(PartitionId(partition), indexes[partition])
        self._indexes.heard_s.update(zip(range(len(indexes)), repeat(began_s)))

    # --- load

    @property
    def has_delays(self) -> bool:
        """Whether a node has reported a delay. If not, work neither needs nor earns a ticket."""
        return bool(self._health.reports)

    @property
    def is_overloaded(self) -> bool:
        """Whether a node has recently said that it is overloaded."""
        return bool(self._health.overloaded())

    def timer_s(self, usual_s: float, address: str = "") -> float:
        """Returns how long to wait for the node at `address`, where `usual_s` would be normal."""
        return self._health.timer_s(usual_s, address)
