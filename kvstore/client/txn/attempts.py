"""Runs a function as a transaction, and retries it until it commits or times out."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from inspect import isawaitable
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from kvstore.client.txn.pacing import SLICE_KEYS, TxnDeadline
from kvstore.client.txn.retries import REJECTION_ERRORS, TxnRetries
from kvstore.client.txn.transaction import AsyncTransaction
from kvstore.client.values import V
from kvstore.errors import (
    ClientClosed,
    InvalidArgument,
    KVStoreError,
    OutcomeUnknown,
    TransactionConflict,
    Unavailable,
)
from kvstore.operations.arguments import TIMEOUT_S_MAX

if TYPE_CHECKING:
    from kvstore.client.base import ClientBase
    from kvstore.client.txn.two_phase import TwoPhaseCommit
    from kvstore.codec.change import Fence

T = TypeVar("T")


class _Attempt(AsyncTransaction[V]):
    """The transaction of one attempt, with the steps that only TxnAttempts may take."""

    @property
    def used_keys(self) -> list[bytes]:
        """The keys that the attempt has read or will write, and its ranges' start keys."""
        deleted = [start for start, _end in self._writes.deleted_ranges]
        return [*self._read_set, *self._writes.by_key, *self._range_starts, *deleted]

    @property
    def has_sent_writes(self) -> bool:
        """Whether the commit has got as far as sending writes to the cluster."""
        return self._has_sent_writes

    async def commit_attempt(self, *, in_order: bool) -> None:
        """Commits the attempt, which the user's function must not do itself."""
        self._may_commit = True
        await self.commit(in_order=in_order)

    async def abandon(self, *, in_order: bool) -> None:
        """Ends the attempt without writing. Raises TransactionConflict after invalid reads."""
        await self._confirm_reads(in_order=in_order)

    async def wait_until_ranges_unlocked(self) -> None:
        """Waits until the attempt's ranges no longer block the writes of the next attempt."""
        if self._ranges:
            await self.wait_until_applied()

    def end(self) -> TwoPhaseCommit | None:
        """Refuses further reads and writes, and returns the attempt's two-phase commit, if any."""
        self._is_over = True
        return self._two_phase


class TxnAttempts(Generic[V]):
    """Retries one transaction until it commits.

    Begin each attempt with `begin_next`. End it with `commit`, or `should_retry` if it raised.
    Finally call `close`, unless `commit` has returned True.
    """

    _last: _Attempt[V]

    def __init__(self, client: ClientBase[V], fence: Fence | None, timeout_s: float | None) -> None:
        self._client = client
        self._fence = fence
        self._timeout_s = client._core.checked_timeout_s(timeout_s)
        self._deadline = TxnDeadline(timeout_s, self._timeout_s)
        self._retries = TxnRetries(client._core)
        self._keys: dict[bytes, None] = {}
        """The keys that earlier attempts read or wrote."""

    async def begin_next(self) -> AsyncTransaction[V]:
        """Begins the next attempt."""
        loop, turn = asyncio.get_running_loop(), self._retries.turn
        if not self._retries.attempts:
            self._deadline.end_s = loop.time() + self._timeout_s
        else:
            await self._last.wait_until_ranges_unlocked()
            now_s = loop.time()
            await turn.wait_for_turn(self._keys, now_s + (self._deadline.end_s - now_s) / 2)
        self._retries.record_attempt(loop.time())
        left_s = min(max(self._deadline.end_s - loop.time(), 0.001), TIMEOUT_S_MAX)
        self._last = _Attempt(self._client, self._fence, left_s, turn, self._deadline)
        return await self._last.__aenter__()

    def close(self) -> None:
        """Ends the last attempt of the transaction.

        Once that attempt's locks are released, this client's other transactions that are queued
        for the same keys can proceed.
        """
        if self._retries.attempts:
            self._retries.leave_queues(self._last.end())

    def check_function_ran(self, result: object, transaction: object) -> None:
        """Raises InvalidArgument if the user's transaction function has not actually run.

        That happens if it returns a coroutine or generator. `result` is the function's return
        value, and `transaction` the argument that was passed to it.
        """
        if isinstance(result, CoroutineType):
            frame, kind = result.cr_frame, "a coroutine"
        elif isinstance(result, GeneratorType):
            frame, kind = result.gi_frame, "a generator"
        elif isinstance(result, AsyncGeneratorType):
            frame, kind = result.ag_frame, "an async generator"
        else:
            return
        # A function may return a generator over values that it has read.
        uses_it = frame is not None and any(each is transaction for each in frame.f_locals.values())
        if self._last.used_keys and not uses_it:
            return
        if isinstance(result, CoroutineType):
            result.close()  # or Python would warn that it was never awaited
        raise InvalidArgument(
            f"the function returned {kind} that has not run; nothing was applied. `Client.run` "
            "takes a plain function, `AsyncClient.run` an `async def`, and neither may yield"
        )

    async def commit(self) -> bool:
        """Commits the last attempt. Returns False after a conflict: the caller should retry."""
        try:
            await self._last.commit_attempt(in_order=self._retries.is_ordered)
        except REJECTION_ERRORS as refused:
            if not self._last.has_sent_writes or not await self.should_retry(refused):
                raise
            return False
        except TransactionConflict as conflict:
            await self._back_off(conflict)
            return False
        self.close()
        return True

    async def should_retry(self, problem: Exception) -> bool:
        """Ends the attempt that raised `problem`, and returns whether to retry.

        Inconsistent reads may have caused `problem`, so this validates the attempt's reads and
        returns True if they were inconsistent. If the reads cannot be validated, or there is no
        time for a retry, raises an error whose cause is `problem`.
        """
        if isinstance(problem, Unavailable | OutcomeUnknown | ClientClosed):
            return False  # inconsistent reads cannot cause these errors
        try:
            try:
                await self._last.abandon(in_order=self._retries.is_ordered)
            except TransactionConflict as conflict:
                await self._back_off(conflict)
                return True
        except KVStoreError as failure:
            failure.add_note(f"The last attempt raised {problem!r}; its reads are unconfirmed.")
            raise failure from problem
        return False

    async def _back_off(self, conflict: TransactionConflict) -> None:
        self._keys.update(dict.fromkeys(self._last.used_keys[:SLICE_KEYS]))  # enough to queue by
        await self._retries.back_off(conflict, self._deadline.end_s)


async def run_until_committed(
    client: ClientBase[V],
    function: Callable[[AsyncTransaction[V]], Awaitable[T]],
    fence: Fence | None,
    timeout_s: float | None,
) -> T:
    """Implements `AsyncClient.run`: calls `function` until its transaction commits."""
    attempts = TxnAttempts(client, fence, timeout_s)
    try:
        while True:
            transaction = await attempts.begin_next()
            try:
                result: T = await _awaitable(function(transaction))
                attempts.check_function_ran(result, transaction)
            except Exception as problem:
                if not await attempts.should_retry(problem):
                    raise
            else:
                if await attempts.commit():
                    return result
    except BaseException:
        attempts.close()
        raise


def _awaitable(returned: Any) -> Awaitable[Any]:
    if not isawaitable(returned):
        raise InvalidArgument(
            f"the function returned {type(returned).__name__}, which cannot be awaited; nothing "
            "was applied. `AsyncClient.run` takes an `async def` that does not yield"
        )
    return returned
