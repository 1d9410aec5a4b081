"""The client that runs after the faults have ended, and retries until every call succeeds."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from kvstore.cluster.ids import PartitionId
from kvstore.cluster.partition.map import ClusterMap
from kvstore.codec.routing import partition_for
from kvstore.errors import KVStoreError
from kvstore.proof.judge.operation import OpKind
from kvstore.proof.simulation.clients.client import SimulatedClient
from kvstore.proof.simulation.clients.journal import RunJournal
from kvstore.proof.workloads import Workload

if TYPE_CHECKING:
    from kvstore.proof.simulation.cluster import SimulatedCluster

_PREFIX: Final = b"probe/"
_MAP_STEP: Final = "the cluster's map"


class LivenessProber(SimulatedClient):
    """The client that checks liveness after the faults have ended.

    It writes and reads in every partition with a majority, and reads back the other clients' data.
    """

    def __init__(
        self,
        cluster: SimulatedCluster,
        number: int,
        journal: RunJournal,
        healthy: list[str],
        workloads: list[Workload],
    ) -> None:
        super().__init__(cluster, number, journal)
        self._healthy = healthy
        self._workloads = workloads
        self.pending: Final[dict[str, None]] = {_MAP_STEP: None}
        """The names of steps that are not done yet."""

    def start(self) -> None:
        """Starts probing in a new process."""
        loop = self.new_process()
        self._session = self._new_session(all_endpoints=True)
        loop.spawn(self._probe())

    async def _probe(self) -> None:
        cluster_map = await self._find_map()
        partitions = len(cluster_map.partitions)
        served = self._served_partitions(cluster_map)

        def is_served(key: bytes) -> bool:
            return partition_for(key, partitions) in served

        steps: dict[bytes, list[Callable[[], Awaitable[None]]]] = {
            key: [partial(self.run_operation, OpKind.GET, key)]
            for key in self.keys
            if is_served(key)
        }
        for partition in sorted(served):
            key = key_in(partition, partitions)
            steps[key] = [partial(self.run_operation, op, key) for op in (OpKind.PUT, OpKind.GET)]
        needs = {key: frozenset([partition_for(key, partitions)]) for key in steps}
        for workload in self._workloads:
            for key in workload.all_objects():
                if is_served(key) and (not workload.spans_partitions or len(served) == partitions):
                    steps[key] = [partial(workload.read_back, self.session, key)]
                    own = frozenset([partition_for(key, partitions)])
                    needs[key] = served if workload.spans_partitions else own
        self.pending.update(dict.fromkeys(key.decode() for key in steps))
        del self.pending[_MAP_STEP]
        if self.loop is not None:
            # Run concurrently, so that a slow key does not delay the others.
            for key, of_key in steps.items():
                self.loop.spawn(self._retry_until_done(key, of_key, needs[key], cluster_map))

    def _served_partitions(self, cluster_map: ClusterMap) -> frozenset[PartitionId]:
        # The map that clients receive omits leaving members.
        whole = self._cluster.newest_map() or cluster_map
        return frozenset(self._cluster.quorums.served_partitions(whole, self._healthy))

    async def _find_map(self) -> ClusterMap:
        while True:
            try:
                return await self.session.client.cluster_map()
            except KVStoreError as problem:
                self.log("probe", str(problem))

    async def _retry_until_done(
        self,
        key: bytes,
        steps: list[Callable[[], Awaitable[None]]],
        needs: frozenset[PartitionId],
        cluster_map: ClusterMap,
    ) -> None:
        while steps:
            try:
                await steps[0]()
            except KVStoreError:
                # A move that a fault proposed earlier may since have removed a healthy replica.
                if needs <= self._served_partitions(cluster_map):
                    continue
                break
            del steps[0]
        del self.pending[key.decode()]


def key_in(partition: PartitionId, partitions: int, prefix: bytes = _PREFIX) -> bytes:
    """Returns a key with `prefix` that hashes to `partition`."""
    number = 0
    while partition_for(prefix + b"%d" % number, partitions) != partition:
        number += 1
    return prefix + b"%d" % number
