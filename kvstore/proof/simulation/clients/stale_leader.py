"""Checks that a node which may have been deposed serves no outdated read of any partition.

Histories rarely show such a read: the key must have changed, and a scan fails as a whole while one
partition is unavailable. So this check compares log indexes, partition by partition.
"""

from kvstore.client.dispatch.read_sections import EMPTY_SCAN
from kvstore.client.transport.channel import BATCH
from kvstore.cluster.ids import META_GROUP, partition_of
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.status import CallFailed
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.cluster import SimulatedCluster
from kvstore.proof.simulation.runtime.machine import SimulatedMachine


async def check_reads_at(cluster: SimulatedCluster, client: SimulatedMachine, address: str) -> None:
    """Scans all partitions with one call to `address`, so that they share a leadership check.

    Fails the run if a result lacks an entry that was committed before the call. The same call has
    a merged scan, which the cluster checks like any other (merged_scans.py).
    """
    committed: dict[int, int] = {}
    for node in cluster.nodes:
        for group, replica in node.host.replicas.items():
            if group != META_GROUP:
                number = partition_of(group)
                committed[number] = max(committed.get(number, 0), replica.core.commit)
    request = kv_pb2.BatchRequest(
        partition_ids=[*committed, 0],
        kinds=[kv_pb2.SECTION_KIND_SCAN] * len(committed) + [kv_pb2.SECTION_KIND_SCAN_MERGED],
        bodies=[EMPTY_SCAN] * (len(committed) + 1),
    )
    channel = client.open_channel(cluster, address)
    try:
        response = await channel.call(BATCH, request, cluster.config.load.timeout_s)
    except CallFailed:
        return
    finally:
        client.close_channel(channel)
    for partition, status, index in zip(
        committed, response.statuses, response.indexes, strict=False
    ):
        if status == kv_pb2.SECTION_STATUS_OK and index < committed[partition]:
            detail = f"{address} read partition {partition} at {index}, not {committed[partition]}"
            cluster.kernel.fail(Violation("reads see all commits", detail))
