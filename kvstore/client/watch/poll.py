"""Polls nodes for the events of their partitions, and records which nodes failed to serve them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from random import Random
from typing import Final

from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.transport.channel import CONNECT_TIMEOUT_S
from kvstore.client.transport.retry import RetryVerdict, classify_error
from kvstore.client.watch.sources import PollTargets
from kvstore.client.watch.subscribers import PartitionResponse
from kvstore.client.watch.throttle import PollThrottle
from kvstore.cluster.ids import PartitionId, ReplicaId
from kvstore.codec.key_ranges import KeyRange
from kvstore.errors import HistoryGone
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed, Code

EVENTS: Final = Method(pb.EventsRequest, pb.EventsResponse)
_THROTTLED_EVENTS: Final = EVENTS.slow()
WATCHES_DISABLED: Final = "watches are disabled in this cluster"
"""In every release, a node that keeps no history begins its refusal with these words."""
_OK: Final = pb.PartitionEvents.STATUS_OK
_GONE: Final = pb.PartitionEvents.STATUS_GONE
_REFUSALS: Final = (RetryVerdict.INVALID, RetryVerdict.STRANGER, RetryVerdict.DENIED)
"""Verdicts that are not retried, because other nodes would refuse too."""


class EventPoller:
    """Sends the `Events` requests of one change stream (feed), and interprets the responses."""

    def __init__(
        self, dispatcher: Dispatcher, random: Random, *, keys_only: bool, previous: bool
    ) -> None:
        self.sources = PollTargets(dispatcher.routing, random, dispatcher.loop.time)
        self.throttle = PollThrottle(random)
        self._dispatcher = dispatcher
        self._keys_only = keys_only
        self._previous = previous
        self._refused_by: dict[int, set[ReplicaId]] = {}
        """By partition, the replicas that said WATCHES_DISABLED since the last success."""

    async def poll(
        self,
        replica: ReplicaId,
        positions: Mapping[int, int],
        ranges: Sequence[KeyRange],
        wait_ms: int,
        *,
        is_throttled: bool = False,
    ) -> list[PartitionResponse]:
        """Polls `replica` for the partitions in `positions`, omitting any that it cannot serve.

        A poll that `is_throttled` waits longer than `wait_ms` if the nodes have suggested that.

        Raises InvalidArgument if the node rejects the request, and Unauthenticated,
        PermissionDenied or ClusterReplaced.
        """
        routing, sources = self._dispatcher.routing, self.sources
        if replica not in routing.nodes:
            sources.record_failure(positions, replica, "the node has left the cluster")
            return []
        address = routing.nodes[replica].address
        cluster_id, epoch = routing.header
        request = pb.EventsRequest(
            cluster_id=cluster_id,
            map_epoch=epoch,
            partition_ids=list(positions),
            after_revisions=list(positions.values()),
            ranges=[pb.KeyRange(start=start, end=end) for start, end in ranges],
            keys_only=self._keys_only,
            previous=self._previous,
            wait_ms=self.throttle.wait_ms(wait_ms) if is_throttled else wait_ms,
        )
        method = _THROTTLED_EVENTS if is_throttled else EVENTS
        timeout_s = self.throttle.timeout_s(wait_ms, is_throttled=is_throttled)
        try:
            response = await self._call(address, method, request, timeout_s)
        except Exception as error:  # after any failure, try other replicas
            return self._on_poll_failed(replica, address, positions, error)
        routing.record_own_cluster()
        self.throttle.record_suggestion(response.suggested_wait_ms)
        if response.HasField("map"):
            self._dispatcher.adopt_map(response.map)
        pairs = zip(positions.items(), response.partitions, strict=False)
        return [
            self._to_partition_response(partition, after, reported)
            for (partition, after), reported in pairs
            if self._record_outcome(replica, partition, reported)
        ]

    def _on_poll_failed(
        self, replica: ReplicaId, address: str, positions: Mapping[int, int], error: Exception
    ) -> list[PartitionResponse]:
        """Records a failed poll, so that other replicas are tried next.

        Raises the error if any other replica would refuse the poll too. Returns a response that
        says "no history" for each partition whose replicas all have watches disabled.
        """
        routing = self._dispatcher.routing
        failure = classify_error(error, address)
        if failure.verdict in _REFUSALS:
            raise failure.error() from error
        problem = failure.detail
        if isinstance(error, CallFailed) and error.code is Code.UNIMPLEMENTED:
            problem = (
                f"{address} runs an earlier release, which does not support watches: upgrade it"
            )
        # With very many watchers, try another replica first, so that they do not all refresh the
        # map at once.
        if not self.throttle.is_active or any(map(self.sources.is_failing, positions)):
            self._dispatcher.refresher.request(avoid=address)
        self.sources.record_failure(positions, replica, problem)
        routing.require_own_cluster()
        if WATCHES_DISABLED not in problem:
            return []
        for partition in positions:
            self._refused_by.setdefault(partition, set()).add(replica)
        return [
            PartitionResponse(partition, after, (), after, 0, problem, has_history=False)
            for partition, after in positions.items()
            if self._refused_by[partition].issuperset(routing.routes[partition].replicas)
        ]

    async def _call(
        self,
        address: str,
        method: Method[pb.EventsRequest, pb.EventsResponse],
        request: pb.EventsRequest,
        timeout_s: float,
    ) -> pb.EventsResponse:
        connection = self._dispatcher.connections.to(address)
        if not connection.is_ready() and not await connection.connected(CONNECT_TIMEOUT_S):
            raise CallFailed(Code.UNAVAILABLE, "it cannot be reached")
        return await connection.call(method, request, timeout_s)

    def _record_outcome(
        self, replica: ReplicaId, partition: int, reported: pb.PartitionEvents
    ) -> bool:
        """Returns whether `replica` served the poll of `partition`, and records that outcome.

        Also updates the client's routing if the response names a different leader.
        """
        dispatcher, sources = self._dispatcher, self.sources
        is_served = reported.status in (_OK, _GONE)
        if not is_served:
            name = dispatcher.routing.nodes[replica].node_id
            sources.record_failure(
                [partition], replica, f"{name} cannot report the changes of partition {partition}"
            )
        # If the last node did not respond, this one may still name it as the leader.
        is_hint_trusted = not is_served or not sources.is_failing(partition)
        if (
            reported.leader
            and reported.leader != dispatcher.routing.routes[partition].leader
            and is_hint_trusted
        ):
            dispatcher.learn_leaders({PartitionId(partition): ReplicaId(reported.leader)})
        if is_served and reported.HasField("since_revision"):
            sources.record_success(partition)
            self._refused_by.pop(partition, None)
        return is_served

    @staticmethod
    def _to_partition_response(
        partition: int, after: int, reported: pb.PartitionEvents
    ) -> PartitionResponse:
        """Converts one partition's part of a poll response, explaining any gap in its history."""
        gone, has_history = "", reported.HasField("since_revision")
        if not has_history:
            gone = (
                f"partition {partition} keeps no history of changes: the history is just"
                f" starting, or its nodes run with history_s = 0"
            )
        elif (
            reported.status == _GONE
            and reported.since_revision <= reported.through_revision < after
        ):
            gone = rollback_message(partition, reported.through_revision, after)
        elif reported.status == _GONE:
            gone = (
                f"partition {partition} keeps the changes after revision"
                f" {reported.since_revision}, but the watch needs those after {after}: it has"
                " fallen too far behind"
            )
        progress = (reported.through_revision, reported.through_index)
        # Nodes of release 0.2.0 send only `through_index`, which may lag behind the events.
        applied = reported.applied_index or reported.through_index
        return PartitionResponse(
            partition, after, reported.events, *progress, gone, has_history, applied
        )


def rollback_message(partition: int, revision: int, position: int) -> str:
    """Returns the message for a watch whose `position` is ahead of the partition's `revision`."""
    return (
        f"partition {partition} is at revision {revision}, but the watch has reached {position}: "
        "the cluster's data were rolled back"
    )


def history_gone_error(reason: str) -> HistoryGone:
    """Returns the error for a watch that cannot continue for `reason`."""
    return HistoryGone(f"{reason}. Begin again with snapshot_and_watch")


def check_not_rolled_back(positions: Mapping[int, int], revisions: Mapping[int, int]) -> None:
    """Raises HistoryGone if a position is ahead of its partition. `revisions` must come from
    linearizable reads that began after the positions were known."""
    for partition, position in positions.items():
        if position > revisions[partition]:
            raise history_gone_error(rollback_message(partition, revisions[partition], position))
