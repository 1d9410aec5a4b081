"""Checks that the nodes of a copy's source still have the commit logs that they had.

After a rollback of all volumes, new writes reuse the lost revisions, and no node has a peer that
knows better. But the copy keeps the nodes' watermarks (cluster/watermarks.py), as a peer would. It
notes those of a majority of each partition's replicas, so any later majority includes one.
"""

from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import starmap
from typing import Final

from kvstore.client.admin.following.positions import SourceWentBack
from kvstore.client.dispatch.cluster_view import ClusterView
from kvstore.client.transport.channel import STATUS
from kvstore.cluster.partition.map import ClusterMap, NodeInfo
from kvstore.cluster.watermarks import LogProgress, Run, Verdict, Watermark, compare
from kvstore.errors import HistoryGone, Unavailable
from kvstore.generated.kvstore.v1.admin_pb2 import StatusRequest
from kvstore.net.http2.connecting import any_succeeds
from kvstore.net.status import CallFailed

_STATUS_TIMEOUT_S: Final = 5.0


async def require_same_logs(
    cluster: ClusterView, known: Mapping[int, Watermark], *, needs_proof: bool = False
) -> dict[int, Watermark]:
    """Returns the current watermarks by replica id, if the logs still contain those in `known`.

    Raises SourceWentBack if most replicas of a partition lack theirs, and Unavailable if some do
    and too few others respond. Waits for no node beyond the majorities. With `needs_proof`, raises
    HistoryGone if most replicas have restarted too often to remember who wrote their watermarks.
    """
    cluster_map = cluster.map
    marks = {e.replica: known[e.replica] for e in cluster_map.nodes if e.replica in known}
    current: set[int] = set()
    forgetful: set[int] = set()
    outdated: dict[int, str] = {}

    async def is_decided_by(node: NodeInfo) -> bool:
        with suppress(CallFailed):
            connection = cluster.connections.to(node.address)
            status = await connection.call(STATUS, StatusRequest(), _STATUS_TIMEOUT_S)
            if (status.cluster_id, status.replica_id) != (cluster_map.cluster_id, node.replica):
                return False
            runs = tuple(starmap(Run, sorted(status.log_runs.items())))
            log, old = LogProgress(runs, status.synced_batch), marks.get(node.replica)
            if runs and old and compare(log, old, lacks_recovery=False) is not Verdict.CURRENT:
                outdated[node.replica] = node.node_id
            else:
                current.add(node.replica)
                if runs and old and not log.writer_of(old.batch):
                    forgetful.add(node.replica)
                if new := log.watermark():
                    marks[node.replica] = new
        return all(_majorities(cluster_map, current))

    is_confirmed = await any_succeeds(partial(is_decided_by, each) for each in cluster_map.nodes)
    if needs_proof and any(_majorities(cluster_map, forgetful)):
        raise HistoryGone("the nodes have restarted too often to rule out a rollback")
    if is_confirmed or not outdated:
        return {int(replica): mark for replica, mark in marks.items()}
    names = ", ".join(sorted(outdated.values()))
    if any(_majorities(cluster_map, outdated)):
        raise SourceWentBack(f"the source was rolled back: {names} started with older data")
    raise Unavailable(f"{names} started with older data, and too few other nodes have responded")


def have_restarted(
    cluster: ClusterMap, before: Mapping[int, Watermark], after: Mapping[int, Watermark]
) -> bool:
    """Returns whether most replicas of a partition may have restarted between two results of
    `require_same_logs`. If so, they may have lost what they wrote after the first."""
    runs = {replica: each.run for replica, each in before.items()}
    restarted = [replica for replica, each in after.items() if runs.get(replica) != each.run]
    return bool(before) and any(_majorities(cluster, restarted))


def _majorities(cluster: ClusterMap, replicas: Collection[int]) -> Iterator[bool]:
    """Yields for each partition whether `replicas` include most of its replicas."""
    for each in cluster.partitions:
        yield 2 * sum(replica in replicas for replica in each.replicas) > len(each.replicas)
