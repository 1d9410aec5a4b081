"""Queues the operations that are waiting to be sent.

Each partition has one queue for each kind of operation. The queues of one kind share a size
limit.
"""

import math
from asyncio import TimerHandle
from collections.abc import Callable
from enum import Enum, auto
from typing import Any, Final, Protocol

from kvstore.client.dispatch.sections import OPERATION_COST_BYTES, SMALL_BYTES, Section
from kvstore.client.transport.retry import AttemptFailure, closed_error, expired_in_queue
from kvstore.cluster.ids import PartitionId
from kvstore.errors import ResourceExhausted

OUTBOX_BYTES_MAX: Final = 64 << 20
"""The size limit of the queues for one kind of operation: about half a million operations."""
COMPACT_INTERVAL_S: Final = 0.05
"""Compacting a full outbox takes milliseconds, so it is done at most once in this interval."""
HEDGE_SHARE: Final = 0.08
HEDGES_BURST: Final = 8
_CALM_S: Final = 10.0
"""If no hedge was wanted for this long, an overload is over, and the next hedge is granted."""


class HedgeBudget:
    """Limits hedges to HEDGE_SHARE of the calls, so that they cannot worsen an overload."""

    def __init__(self) -> None:
        self.calls = 0
        """The calls that were sent since the last `take`."""
        self._tokens = float(HEDGES_BURST)
        self._wanted_s = 0.0

    def take(self, wanted: int, now_s: float) -> int:
        """Returns how many of `wanted` hedges may be sent. The last tokens go one at a time."""
        self._tokens = min(HEDGES_BURST, self._tokens + HEDGE_SHARE * self.calls)
        if now_s - self._wanted_s >= _CALM_S:
            self._tokens = max(self._tokens, 1.0)
        self._wanted_s = now_s
        granted = 0 if self._tokens < 1 else max(1, min(wanted, int(self._tokens) - 2))
        self._tokens -= granted
        self.calls = -granted  # a hedge earns nothing
        return granted

    def refund(self) -> None:
        """Returns the token of a hedge that was served promptly, so that it met no overload."""
        self._tokens += 1


class QueueSender(Protocol):
    """The interface that a partition's queue needs from its lane (the send queue to a node)."""

    def add_queue(self, queue: PartitionQueue[Any]) -> None:
        """Schedules `queue` to be sent to this node soon."""

    def remove_queue(self, queue: PartitionQueue[Any]) -> None:
        """Withdraws `queue`, so that it is not sent to this node."""


class QueueState(Enum):
    """Whether a partition's queue is empty, about to be sent, or waiting for a timer."""

    IDLE = auto()
    """The queue is empty."""
    ON_LANE = auto()
    """The queue is assigned to a lane, which sends it with its next call."""
    PARKED = auto()
    """The queue waits for a timer, after a failure or for background writes.

    New operations wait too.
    """


class PartitionQueue[S: Section]:
    """Queues the operations of one kind that wait to be sent to one partition.

    An empty queue is IDLE. `join` makes it ON_LANE, which means that it will be sent with
    the next call to a node. `park` makes it PARKED, which means that it waits for a timer.
    `leave` undoes `join`, and `unpark` undoes `park`.
    """

    __slots__ = (
        "_timer",
        "due_s",
        "failure",
        "failures",
        "lane",
        "operations_max",
        "outbox",
        "partition",
        "progress_s",
        "section",
        "state",
    )

    def __init__(self, partition: PartitionId, outbox: Outbox[S]) -> None:
        self.partition = partition
        self.outbox = outbox
        self.section: S = outbox.kind()
        self.state = QueueState.IDLE
        self.lane: QueueSender | None = None
        """None unless the queue is on a lane."""
        self._timer: TimerHandle | None = None
        self.due_s = 0.0
        """For parked background writes, when the timer fires."""
        self.failures = 0
        """The number of consecutive failures since this queue's last success."""
        self.failure: AttemptFailure | None = None
        """The most recent failure."""
        self.operations_max = 0
        """Limits a section's length, to isolate an operation that nodes refuse; 0: no limit."""
        self.progress_s = 0.0
        """When a large call last made progress for this queue (module `hedging`)."""

    @property
    def has_pending(self) -> bool:
        """Whether any operation is waiting to be sent."""
        return bool(self.section.futures)

    @property
    def sections(self) -> list[S]:
        """The batches that wait to be sent."""
        return [self.section]

    def is_small(self) -> bool:
        """Returns whether all that waits has at most SMALL_BYTES."""
        if len(self.section) * OPERATION_COST_BYTES > SMALL_BYTES:
            return False
        return sum([each.cost_bytes() for each in self.sections]) <= SMALL_BYTES

    def join(self, lane: QueueSender) -> None:
        """Records that this queue is scheduled to be sent by `lane`, the send queue to one node."""
        self.state, self.lane = QueueState.ON_LANE, lane

    def leave(self) -> None:
        """Records that this queue is no longer scheduled to be sent to a node."""
        self.state, self.lane = QueueState.IDLE, None

    def park(self, timer: TimerHandle, due_s: float = 0.0) -> None:
        """Parks this idle queue until `timer` fires. The timer's callback must call `unpark`."""
        self.state, self._timer, self.due_s = QueueState.PARKED, timer, due_s

    def unpark(self) -> None:
        """Cancels the timer of a parked queue. Does nothing in the other states."""
        if self._timer is not None:
            self._timer.cancel()
            self.state, self._timer = QueueState.IDLE, None

    def min_cost_bytes(self) -> int:
        """Returns the minimum size, as counted against limits, of the next batch to send."""
        return self.section.first_cost_bytes()

    def dequeue(self, cost_bytes_max: int, count_max: int) -> S | None:
        """Removes and returns a batch within the limits, with at least one operation.

        Returns None if no caller is waiting.
        """
        section = self.section
        self.outbox.cost_bytes -= section.drop_done()
        if not section.futures:
            return None
        count_max = section.count_that_fits(count_max)
        cost = section.cost_bytes()
        if cost <= cost_bytes_max and len(section) <= count_max:
            self.section = self.outbox.kind()
        else:
            section = section.split(cost_bytes_max, count_max)
            cost = section.cost_bytes()
        self.outbox.cost_bytes -= cost
        return section

    def requeue(self, section: S) -> None:
        """Requeues operations that were dequeued but not applied, ahead of newer operations."""
        section.drop_done()
        if section.futures:
            self.outbox.cost_bytes += section.cost_bytes()
            section.extend_with(self.section)
            self.section = section

    def requeue_in_flight(self, section: S, doubt: str) -> None:
        """Queues the operations of a batch in flight for another node too. The first result counts.

        For a write, `doubt` says why the attempt in flight may be applied.
        """
        self.requeue(section.without([False] * len(section)))

    def record_failure(self, failure: AttemptFailure) -> None:
        """Records a failed attempt."""
        self.failures += 1
        self.failure = failure

    def record_success(self) -> None:
        """Records a successful attempt: resets the backoff, and relaxes the limit on the batch
        size, if there is one.
        """
        self.failures = 0
        self.failure = None
        if self.operations_max:
            doubled = 2 * self.operations_max
            self.operations_max = doubled if doubled < len(self.section) else 0

    def on_attempt_failed(self, section: S, doubt: str | None) -> bool:
        """Records that an attempt to send the batch `section` has failed.

        Returns True if the batch now has to be retried or failed. `doubt` is the reason why the
        attempt may have been applied, or None if it was not.
        """
        return True

    def settle(self, section: S) -> None:
        """Marks the batch `section` as finished, so that it is not resent.

        Called once every operation in the batch has its outcome. Only write queues need to
        track finished batches.
        """

    def expire(self, now_s: float, margin_s: float = 0.0) -> float:
        """Fails the operations overdue at `now_s`, and returns the earliest remaining deadline.

        Operations that were definitely not applied fail `margin_s` early.
        """
        section = self.section
        if not section.futures:
            return math.inf
        if min(section.deadlines) <= now_s + margin_s:
            section.expire(now_s + margin_s, lambda: expired_in_queue(self.failure))
            self.outbox.cost_bytes -= section.drop_done()
        return min(section.deadlines, default=math.inf)

    def compact(self) -> None:
        """Drops the operations that no caller waits for."""
        self.outbox.cost_bytes -= self.section.drop_done()

    def close(self) -> None:
        """Fails all queued operations with ClientClosed."""
        self.unpark()
        self.section.fail(closed_error)


class Outbox[S: Section]:
    """The per-partition queues for one kind of operation."""

    __slots__ = ("_compacted_s", "cost_bytes", "hedges", "kind", "queues")

    def __init__(
        self,
        kind: type[S],
        partitions: int,
        make_queue: Callable[[PartitionId, Outbox[S]], PartitionQueue[S]] = PartitionQueue,
    ) -> None:
        self.kind = kind
        self.cost_bytes = 0
        """The total size of all queues.

        Only requeued operations can push it over OUTBOX_BYTES_MAX.
        """
        self.hedges = HedgeBudget()
        self._compacted_s = -math.inf
        self.queues = [make_queue(PartitionId(i), self) for i in range(partitions)]

    def ensure_capacity(self, cost_bytes: int, now_s: float) -> None:
        """Drops abandoned operations. Raises ResourceExhausted if `cost_bytes` still do not fit."""
        if now_s - self._compacted_s >= COMPACT_INTERVAL_S:
            self._compacted_s = now_s
            for queue in self.queues:
                queue.compact()
        if self.cost_bytes + cost_bytes > OUTBOX_BYTES_MAX:
            raise ResourceExhausted(
                f"{self.cost_bytes} bytes of operations wait to be sent, counting "
                f"{OPERATION_COST_BYTES} for each besides its key and value; the limit is "
                f"{OUTBOX_BYTES_MAX}. Nothing was done; await some before starting more"
            )
