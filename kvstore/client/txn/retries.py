"""When to retry a transaction after a conflict. `run` and `transaction` share these rules."""

import asyncio
from typing import Final

from kvstore.client.dispatch.core import ClientCore
from kvstore.client.txn.commit.two_phase import TwoPhaseCommit
from kvstore.client.txn.key_queue import KeyQueues, KeyQueueTurn
from kvstore.errors import (
    ConditionFailed,
    CounterOverflow,
    Fenced,
    InvalidArgument,
    NotANumber,
    TransactionConflict,
)

REJECTION_ERRORS: Final = (ConditionFailed, CounterOverflow, Fenced, InvalidArgument, NotANumber)
"""The errors of rejected operations, which inconsistent reads may have caused."""
_PARALLEL_ATTEMPTS_MAX: Final = 3
_BACKOFF_S_MIN: Final = 0.002
"""The minimum backoff before a retry, before jitter."""
_BACKOFF_S_MAX: Final = 0.25
_SPARE_SHARE: Final = 1 / 10
_SPARE_S_MAX: Final = 0.2


class TxnRetries:
    """Counts and paces the attempts of one transaction, and decides when to give up."""

    def __init__(self, core: ClientCore, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self.turn = KeyQueueTurn(
            core.shared(KeyQueues), min(_SPARE_SHARE * timeout_s, _SPARE_S_MAX)
        )
        """The transaction's place among the client's other transactions on the same keys."""
        self.attempts = 0
        self._random = core.random
        self._began_s = 0.0

    def record_attempt(self, now_s: float) -> None:
        """Records that an attempt begins."""
        self.attempts += 1
        self._began_s = now_s

    @property
    def is_ordered(self) -> bool:
        """Whether so many attempts have failed that partitions should prepare one at a time."""
        return self.attempts > _PARALLEL_ATTEMPTS_MAX

    @property
    def _working_since_s(self) -> float:
        return max(self._began_s, self.turn.waited_until_s)

    def is_crowded_out(self, request_s: float, deadline_s: float) -> bool:
        """Returns whether contention has left too little time for a request at `request_s`."""
        has_begun_late = deadline_s - self._working_since_s < self._timeout_s / 2
        return has_begun_late and deadline_s - request_s < self.turn.spare_s

    async def back_off(self, conflict: TransactionConflict, deadline_s: float) -> None:
        """Backs off before the next attempt, if the conflict was with another client.

        Raises TransactionConflict if the next attempt is unlikely to finish before the deadline.
        Giving up is better than timing out, which would leave the outcome unknown.
        """
        now_s = asyncio.get_running_loop().time()
        took_s = now_s - self._working_since_s
        self.turn.attempt_s = min(took_s, self.turn.attempt_s or took_s)
        wait_s = self._backoff_s(took_s) if self.turn else 0.0
        if now_s + wait_s + self.turn.attempt_s + self.turn.spare_s >= deadline_s:
            message = f"none of {self.attempts} attempts committed in time; the last: {conflict}"
            raise TransactionConflict(message, conflict.key) from None
        await asyncio.sleep(wait_s)

    def _backoff_s(self, took_s: float) -> float:
        """Returns the backoff after an attempt that took `took_s`.

        Competing transactions take about as long, and more conflicts suggest more competitors.
        """
        usual_s = min(max(took_s * self.attempts / 2, _BACKOFF_S_MIN), _BACKOFF_S_MAX)
        return self._random.uniform(0.5, 1.5) * usual_s

    def leave_queues(self, run: TwoPhaseCommit | None) -> None:
        """Lets the client's next transactions on the keys proceed once `run` has unlocked them."""
        if run is not None and self.turn:
            run.hurry()
        self.turn.leave_after(None if run is None else run.intents_released)
