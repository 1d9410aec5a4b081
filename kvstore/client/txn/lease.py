"""Keeps the locks of a two-phase commit for as long as the commit makes progress.

Nodes abort a transaction that is undecided two seconds after a prepare, because its client may have
died. So a commit that takes longer renews a lease in its primary partition. Most commits end before
their first renewal is due. Correctness does not depend on the lease: an abort is always safe.
"""

from __future__ import annotations

from asyncio import Future, TimerHandle
from contextlib import suppress
from typing import Any, Final

from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.codec.command import OperationKind
from kvstore.codec.steps import LEASE_MS_MAX, encode_renew
from kvstore.errors import KVStoreError

RENEW_EVERY_S = 0.5
LEASE_S_MIN = 3.0
"""The lease on a fast link. It outlasts the election of a new leader in the primary partition."""
_STALL_S: Final = 3.0
_STALL_BYTES_PER_S: Final = 32 << 10
"""A commit has stalled if no step was answered for _STALL_S, plus twice the time of its slowest
answered step, plus the time that its unanswered steps would take at this rate. The lease ends at
that moment, because the locks must not hold up others while a partition is down."""


class TxnLease:
    """Renews the lease of one transaction, from its creation until `stop`."""

    def __init__(self, dispatcher: Dispatcher, key: bytes, txn_id: bytes, ticket: int) -> None:
        """`key` is in the primary partition, and `ticket` is that of the transaction's commit."""
        self._dispatcher = dispatcher
        self._key = key
        self._id = txn_id
        self._ticket = ticket
        self._steps: list[tuple[Future[Any], int, float]] = []
        """The response, size and start of each step that was unanswered at the last renewal."""
        self._progress_s = dispatcher.loop.time()
        self._slowest_s = 0.0
        """The longest time for which a step is known to have waited before it was answered."""
        self._timer: TimerHandle = dispatcher.loop.call_later(RENEW_EVERY_S, self._renew)

    def follow(self, response: Future[Any], size: int) -> None:
        """Counts the `response` to a step of `size` bytes as progress, once it has arrived."""
        self._steps.append((response, size, self._dispatcher.loop.time()))

    def stop(self) -> None:
        """Sends no more renewals."""
        self._timer.cancel()

    def _renew(self) -> None:
        dispatcher, now_s = self._dispatcher, self._dispatcher.loop.time()
        if dispatcher.closed:
            return
        self._timer = dispatcher.loop.call_later(RENEW_EVERY_S, self._renew)
        unanswered = [step for step in self._steps if not step[0].done()]
        if len(unanswered) < len(self._steps):
            first_s = min([step[2] for step in self._steps if step[0].done()])
            self._slowest_s = max(self._slowest_s, now_s - RENEW_EVERY_S - first_s)
            self._steps, self._progress_s = unanswered, now_s
        upload_s = sum([step[1] for step in unanswered]) / _STALL_BYTES_PER_S
        left_s = self._progress_s + _STALL_S + 2 * self._slowest_s + upload_s - now_s
        if left_s <= 0:
            return
        # The next renewal may have to wait for this one, which takes about as long as a step.
        step_s = max([self._slowest_s, *[now_s - step[2] for step in unanswered]])
        lease_s = min(LEASE_S_MIN + 2 * step_s, left_s, LEASE_MS_MAX / 1000)
        step = encode_renew(self._id, self._ticket, int(lease_s * 1000))
        with suppress(KVStoreError):
            sent = dispatcher.renew(OperationKind.RENEW, self._key, step, now_s + lease_s)
            sent.add_done_callback(ignore_result)


def ignore_result(done: Future[Any]) -> None:
    """Retrieves a future's exception, so that asyncio does not log it."""
    if not done.cancelled():
        done.exception()
