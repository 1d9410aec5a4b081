"""Reads a cluster snapshot, which consists of one point-in-time *view* of each partition.

Each view is on the node that led the partition when the snapshot was taken. A view stays on its
node when leadership changes. So requests go straight to that node, and not through the dispatcher's
queues, which follow the leaders.
"""

import asyncio
import contextlib
from collections.abc import Mapping, Sequence
from random import Random
from typing import Final

from kvstore.client.dispatch.call_size import CallSize
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.idle_timeouts import IdleTimeouts
from kvstore.client.outcomes import gather_outcomes
from kvstore.client.transport.channel import BATCH
from kvstore.client.transport.retry import AttemptFailure, RetryVerdict, backoff_s, classify_error
from kvstore.cluster.ids import PartitionId
from kvstore.cluster.partition.map import NodeInfo
from kvstore.codec.byteslist import decode_optional_list
from kvstore.codec.read_level import encode_level_read, with_bound
from kvstore.codec.scan import Page, Scan, decode_page, encode_scan
from kvstore.errors import DeadlineExceeded, SnapshotExpired
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed
from kvstore.operations.arguments import TIMEOUT_S_MAX

SNAPSHOT: Final = Method(pb.SnapshotRequest, pb.SnapshotResponse)
KEEP_ALIVE_EVERY_S: Final = 5.0
CLOSE_S: Final = 1.0
"""The timeout for closing. A node that misses the request lets the snapshot expire."""
CALLS_MAX: Final = 16
"""The most reads that one snapshot has in flight."""
KEYS_AT_ONCE: Final = 512

_VERDICTS: Final[dict[int, RetryVerdict]] = {
    pb.SECTION_STATUS_INVALID: RetryVerdict.INVALID,
    pb.SECTION_STATUS_DENIED: RetryVerdict.DENIED,
    pb.SECTION_STATUS_EXPIRED: RetryVerdict.EXPIRED,
    pb.SECTION_STATUS_OVERLOADED: RetryVerdict.OVERLOADED,
    pb.SECTION_STATUS_NO_ROOM: RetryVerdict.OVERLOADED,
}


class SnapshotViews:
    """Sends the requests that take a cluster snapshot to the nodes, and then reads from it.

    Each attempt to take a snapshot has its own instance.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        random: Random,
        snapshot_id: int = 0,
        nodes: Mapping[PartitionId, NodeInfo] | None = None,
    ) -> None:
        """Describes the snapshot `snapshot_id`, whose views are on `nodes`. By default, generates a
        new id, and assigns each partition to its presumed leader."""
        if nodes is None:
            partitions = map(PartitionId, range(dispatcher.partitions))
            nodes = {each: dispatcher.cluster.presumed_leader(each) for each in partitions}
        self.dispatcher: Final = dispatcher
        self.snapshot_id: Final = snapshot_id or random.getrandbits(63) + 1
        self.partitions: Final[dict[NodeInfo, list[PartitionId]]] = {}
        """The partitions whose views are on each node."""
        self.nodes: Final = nodes
        for partition, node in nodes.items():
            self.partitions.setdefault(node, []).append(partition)
        self.indexes: Final[dict[int, int]] = {}
        """The last log entry that each partition's view contains."""
        self.revisions: Final[dict[int, int]] = {}
        self.clocks_ms: Final[dict[int, int]] = {}
        """The clock of each partition at the snapshot's moment, by which TTLs are measured."""
        self.coordinator: NodeInfo | None = None
        """The node that has taken the snapshot; None if this client has run the steps itself."""
        self._random = random
        self._slots = asyncio.Semaphore(CALLS_MAX)
        self._size = CallSize(KEYS_AT_ONCE)
        self._idle_timeouts = IdleTimeouts(dispatcher.loop)
        self._method = BATCH.reporting(self._idle_timeouts.on_progress)
        self._keep_alive_task: asyncio.Task[None] | None = None
        self._is_closed = False

    # --- steps

    async def send(
        self, node: NodeInfo, step: pb.SnapshotStep, timeout_s: float, pause_id: int = 0
    ) -> pb.SnapshotResponse:
        """Asks `node` to perform `step`. Raises CallFailed or ClientClosed."""
        self.dispatcher.check_open()
        request = self._request(step)
        request.partition_ids.extend(self.partitions[node])
        request.ticket = pause_id
        connection = self.dispatcher.cluster.connections.to(node.address)
        return await connection.call(SNAPSHOT, request, timeout_s)

    def _request(self, step: pb.SnapshotStep) -> pb.SnapshotRequest:
        cluster_id = self.dispatcher.cluster.id
        return pb.SnapshotRequest(cluster_id=cluster_id, step=step, snapshot_id=self.snapshot_id)

    def record_opened(
        self, partitions: Sequence[PartitionId], response: pb.SnapshotResponse
    ) -> None:
        """Records the positions of the views of `partitions`, which `response` reports."""
        self.indexes.update(zip(partitions, response.indexes, strict=True))
        self.revisions.update(zip(partitions, response.revisions, strict=True))
        self.clocks_ms.update(zip(partitions, response.clocks_ms, strict=True))
        # Later session reads must see nothing older than the snapshot.
        for partition in partitions:
            self.dispatcher.cluster.raise_seen_index(partition, self.indexes[partition])

    async def _broadcast(self, step: pb.SnapshotStep, timeout_s: float) -> list[NodeInfo]:
        """Sends `step` to all nodes, and returns those that failed, which the next read reports."""
        sent = [self.send(node, step, timeout_s) for node in self.partitions]
        outcomes = zip(self.partitions, await gather_outcomes(sent), strict=True)
        return [node for node, outcome in outcomes if isinstance(outcome, BaseException)]

    def keep_alive(self) -> None:
        """Keeps the snapshot open on the nodes until `close`, or until the client is closed."""
        self._keep_alive_task = self.dispatcher.loop.create_task(self._send_keep_alives())

    async def _send_keep_alives(self) -> None:
        while not self.dispatcher.closed:
            await asyncio.sleep(KEEP_ALIVE_EVERY_S)
            await self._broadcast(pb.SNAPSHOT_STEP_KEEP, KEEP_ALIVE_EVERY_S)

    async def close(self) -> None:
        """Asks the nodes to resume writes and release the snapshot. Idempotent."""
        if self._is_closed:
            return
        self._is_closed = True
        if self._keep_alive_task is not None:
            self._keep_alive_task.cancel()
        missed = await self._broadcast(pb.SNAPSHOT_STEP_CLOSE, CLOSE_S)
        if missed and self.coordinator is not None and not self.dispatcher.closed:
            # Otherwise views would pile up on a node that only the coordinator can reach.
            request = self._request(pb.SNAPSHOT_STEP_CLOSE)
            request.forward_to.extend([node.replica for node in missed])
            connection = self.dispatcher.cluster.connections.to(self.coordinator.address)
            with contextlib.suppress(CallFailed):
                await connection.call(SNAPSHOT, request, CLOSE_S)

    # --- reads

    async def page(
        self, partition: PartitionId, scan: Scan, deadline_s: float, idle_timeout_s: float = 0.0
    ) -> Page:
        """Returns one page of a partition. While large responses arrive, the deadline stays at
        least `idle_timeout_s` away."""
        body = with_bound(self.snapshot_id, encode_scan(scan))
        kind = pb.SECTION_KIND_SNAPSHOT_SCAN
        return decode_page(await self._read(partition, kind, body, deadline_s, idle_timeout_s))

    async def records(
        self, partition: PartitionId, keys: Sequence[bytes], deadline_s: float
    ) -> list[bytes | None]:
        """Returns the stored record of each of `keys`, with None for each key that did not exist.

        All keys must belong to `partition`.
        """
        records: list[bytes | None] = []
        while chunk := keys[len(records) : len(records) + KEYS_AT_ONCE]:
            records += await self.first_records(partition, chunk, deadline_s)
        return records

    async def first_records(
        self, partition: PartitionId, keys: Sequence[bytes], deadline_s: float
    ) -> list[bytes | None]:
        """Like `records`, but with one request: returns the records of as many of the first `keys`
        as fit in a response, and at least one."""
        body = encode_level_read(self.snapshot_id, keys[: self._size.operations_max])
        kind, began_s = pb.SECTION_KIND_SNAPSHOT_READ, self.dispatcher.loop.time()
        result = await self._read(partition, kind, body, deadline_s, self.dispatcher.idle_timeout_s)
        records = decode_optional_list(result)[0]
        self._size.record_call(len(result), self.dispatcher.loop.time() - began_s)
        self._size.record_reads(len(records), len(result))
        return records

    async def _read(
        self,
        partition: PartitionId,
        kind: int,
        body: bytes,
        deadline_s: float,
        idle_timeout_s: float,
    ) -> bytes:
        """Sends one read request to the node that has the partition's part of the snapshot.

        Retries until `deadline_s`, and returns the encoded result.
        """
        request = self.dispatcher.cluster.batch_request(kind, partition, body)
        failure: AttemptFailure | None = None
        failures = 0
        # The response may wait behind others, so only the idle timeout, if any, ends the call.
        call_ends_s = deadline_s + TIMEOUT_S_MAX if idle_timeout_s else deadline_s
        with contextlib.suppress(TimeoutError):
            async with self._idle_timeouts.timeout_at(deadline_s, idle_timeout_s):
                while failure is None or not failure.is_final:
                    if failure is not None:
                        await asyncio.sleep(
                            failure.retry_after_s + backoff_s(failures, self._random)
                        )
                    async with self._slots:
                        outcome = await self._read_once(partition, request, call_ends_s)
                    if isinstance(outcome, bytes):
                        return outcome
                    failure, failures = outcome, failures + 1
        if failure is None:
            raise DeadlineExceeded(
                f"{self._describe_node(partition)}: no answer before the deadline"
            )
        if failure.verdict is RetryVerdict.EXPIRED:
            raise SnapshotExpired(f"{failure.detail}; take a new snapshot")
        raise failure.error()

    async def _read_once(
        self, partition: PartitionId, request: pb.BatchRequest, deadline_s: float
    ) -> bytes | AttemptFailure:
        """Sends a read request once, and returns its encoded result or why it failed."""
        dispatcher, where = self.dispatcher, self._describe_node(partition)
        dispatcher.check_open()
        if self._is_closed:
            return AttemptFailure("the snapshot is closed", RetryVerdict.EXPIRED)
        connection = dispatcher.cluster.connections.to(self.nodes[partition].address)
        timeout_s = max(0.001, deadline_s - dispatcher.loop.time())
        try:
            response = await connection.call(self._method, request, timeout_s)
        except CallFailed as problem:
            return classify_error(problem, where)
        if response.statuses[0] == pb.SECTION_STATUS_OK:
            return response.results[0]
        verdict = _VERDICTS.get(response.statuses[0], RetryVerdict.AGAIN)
        return AttemptFailure(f"{where}: {response.details[0]}", verdict)

    def _describe_node(self, partition: PartitionId) -> str:
        node = self.nodes[partition]
        name = f"{node.node_id} ({node.address})"
        return f"{name}, the only node with this snapshot of partition {partition}"
