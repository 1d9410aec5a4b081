"""Lets the resolves of two-phase commits piggyback on the client's next writes.

A resolve is a background write. If a caller writes to its partition while it is queued, it moves
ahead of that write. Both then share a log entry, and the keys are unlocked before the write runs.
"""

from typing import Final

from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.outbox import PartitionQueue, QueueState
from kvstore.client.dispatch.sections import BackgroundWrites, WriteSection
from kvstore.cluster.ids import PartitionId
from kvstore.codec.command import OperationKind

WAIT_S_MAX: Final = 0.01
"""A resolve waits for the client's next write only if the last one came within this time."""
_RESOLVE: Final = int(OperationKind.RESOLVE)
_FORGET: Final = int(OperationKind.FORGET)


class PiggybackedResolves:
    """The queued resolves of one client. Implements the dispatcher's `PiggybackedWrites`."""

    def __init__(self, dispatcher: Dispatcher, has_threads: bool) -> None:
        """`has_threads` says that callers also write from their threads, past the dispatcher."""
        self._dispatcher = dispatcher
        self._has_threads = has_threads
        self._queues: list[PartitionQueue[WriteSection]] = []
        """The background writes of each partition; empty until a resolve may piggyback."""
        self.waiting: dict[PartitionId, None] = {}
        """The partitions whose queued resolves go with the next write to their node."""
        self._last_queued_s = 0.0
        self.expects_write = False
        """Whether a write has followed the last resolve so soon that it could have carried it."""

    def allow(self, partition: PartitionId, *, to_node: bool) -> None:
        """Lets the queued resolves of `partition` piggyback on this client's next write to it.

        With `to_node`, a write to any partition of the same node takes them along, and a read of
        `partition` sends them at once.
        """
        dispatcher = self._dispatcher
        dispatcher.piggybacked, self._queues = self, dispatcher.background_writes.queues
        if to_node:
            self.waiting[partition], self._last_queued_s = None, dispatcher.loop.time()

    def hurry(self, partition: PartitionId) -> None:
        """Sends the queued resolves of `partition` now, because a caller needs their keys."""
        if self._queues:
            queue = self._queues[partition]
            is_waiting = queue.state is QueueState.PARKED and not queue.failures
            if is_waiting and _RESOLVE in queue.section.codes:
                self._dispatcher.resubmit(queue)

    def before_write(self, partition: PartitionId) -> None:
        """Moves queued resolves ahead of the write that is about to be queued for `partition`."""
        self._move(self._queues[partition], _RESOLVE)
        if not self.waiting:
            return
        is_soon = self._dispatcher.loop.time() - self._last_queued_s <= WAIT_S_MAX
        self.expects_write = is_soon and not self._has_threads
        cluster = self._dispatcher.cluster
        node = cluster.presumed_leader(partition)
        for other in list(self.waiting):
            source = self._queues[other]
            if _RESOLVE not in source.section.codes or cluster.presumed_leader(other) is node:
                del self.waiting[other]
                self._move(source, _RESOLVE)

    def before_step(self, partition: PartitionId) -> None:
        """Lets queued forgets share the log entry of a prepare or commit in `partition`."""
        if self._queues:
            self._move(self._queues[partition], _FORGET)

    def _move(self, source: PartitionQueue[WriteSection], kind: int) -> None:
        """Makes the writes in `source` ordinary writes, if one of them is of this `kind`."""
        section = source.section
        if kind not in section.codes or source.failures:
            return
        source.section = BackgroundWrites()
        source.outbox.cost_bytes -= section.cost_bytes()
        if not source.has_pending:
            source.unpark()
            if source.lane is not None:
                source.lane.remove_queue(source)
        target = self._dispatcher.writes.queues[source.partition]
        target.requeue(section)
        if target.state is QueueState.IDLE:
            self._dispatcher.resubmit(target)
