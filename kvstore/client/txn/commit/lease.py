"""Keeps the locks of a two-phase commit for as long as the commit makes progress.

Nodes abort a transaction that is undecided two seconds after a prepare, because its client may have
died. So a commit that takes longer renews a lease in its primary partition. Most commits end before
their first renewal is due. Correctness does not depend on the lease: an abort is always safe.

A renewal lasts 3 s, or up to 10 s on a slow link. If a commit with quick steps stalls, its lease
ends 3.5 s after the last response or transferred byte.
"""

from asyncio import Future, TimerHandle
from contextlib import suppress
from math import inf
from typing import Any, Final

from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.cluster.ids import PartitionId
from kvstore.codec.command import OperationKind
from kvstore.codec.steps import LEASE_MS_MAX, encode_renew
from kvstore.errors import KVStoreError

RENEW_EVERY_S = 0.5
RENEW_EVERY_S_MAX: Final = 1.5
"""The interval grows to this with the nodes' delay. The first renewal still precedes an abort."""
LEASE_S_MIN = 3.0
"""The lease on a fast link. It outlasts the election of a new leader in the primary partition."""
_STALL_S: Final = 3.0
"""A commit has stalled if it has made no progress for _STALL_S, plus twice its longest earlier wait
for a response. Progress is the response to a step, or the transfer of a large step. The lease ends
at that moment, because the locks must not hold up others while a partition is down."""


class TxnLease:
    """Renews the lease of one transaction, from its creation until `stop`."""

    def __init__(self, dispatcher: Dispatcher, key: bytes, txn_id: bytes, start_index: int) -> None:
        """`key` is in the primary partition, and `start_index` is that of the commit."""
        self._dispatcher = dispatcher
        self._key = key
        self._id = txn_id
        self._start_index = start_index
        self._steps: list[tuple[Future[Any], PartitionId, float]] = []
        """The response, partition and start of each step unanswered at the last renewal."""
        self._progress_s = dispatcher.loop.time()
        self._slowest_s = 0.0
        """The longest time without progress that has ended with a response."""
        self._schedule_renewal()

    def _schedule_renewal(self) -> None:
        self._interval_s = min(self._dispatcher.cluster.timer_s(RENEW_EVERY_S), RENEW_EVERY_S_MAX)
        self._timer: TimerHandle = self._dispatcher.loop.call_later(self._interval_s, self._renew)

    def follow(self, response: Future[Any], partition: PartitionId) -> None:
        """Follows the progress of a step in `partition`, until its `response` has arrived."""
        self._steps.append((response, partition, self._dispatcher.loop.time()))

    def stop(self) -> None:
        """Sends no more renewals."""
        self._timer.cancel()
        self._steps = []  # a failed step refers back to its transaction, through its traceback

    def _renew(self) -> None:
        dispatcher, now_s = self._dispatcher, self._dispatcher.loop.time()
        if dispatcher.closed:
            return
        waited_s = self._interval_s
        self._schedule_renewal()
        unanswered = [step for step in self._steps if not step[0].done()]
        moved_s = max([0.0, *[dispatcher.write_progress_s(each[1]) for each in unanswered]])
        if len(unanswered) < len(self._steps):
            self._slowest_s = max(self._slowest_s, now_s - waited_s - self._progress_s)
            self._steps, self._progress_s = unanswered, now_s
        is_moving, self._progress_s = moved_s > self._progress_s, max(moved_s, self._progress_s)
        left_s = self._progress_s + _STALL_S + 2 * self._slowest_s - now_s
        if left_s <= 0:
            return
        # The next renewal may have to wait for this one, which takes about as long as a step.
        step_s = max([self._slowest_s, *[now_s - step[2] for step in unanswered]])
        lease_s = min(LEASE_S_MIN + 2 * step_s, inf if is_moving else left_s, LEASE_MS_MAX / 1000)
        step = encode_renew(self._id, self._start_index, int(lease_s * 1000))
        with suppress(KVStoreError):
            sent = dispatcher.renew(OperationKind.RENEW, self._key, step, now_s + lease_s)
            sent.add_done_callback(ignore_result)


def ignore_result(done: Future[Any]) -> None:
    """Retrieves a future's exception, so that asyncio does not log it."""
    if not done.cancelled():
        done.exception()
