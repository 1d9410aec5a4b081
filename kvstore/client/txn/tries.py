"""Runs a function as a transaction, and retries it until it commits or times out."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from inspect import isawaitable
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from kvstore.client.txn.compare import ORDERED_FROM, REFUSALS, pause_s
from kvstore.client.txn.key_queue import Turn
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

if TYPE_CHECKING:
    from kvstore.client.view import ClientView
    from kvstore.codec.change import Fence

T = TypeVar("T")


class Tries(Generic[V]):
    """Retries one transaction until it commits.

    Begin each attempt with `begin_next`. End it with `commit`, or `should_retry` if it raised.
    Finally call `close`, unless `commit` has returned True.
    """

    _last: AsyncTransaction[V]

    def __init__(self, client: ClientView[V], fence: Fence | None, timeout_s: float | None) -> None:
        self._client = client
        self._fence = fence
        self._timeout_s = client._core.checked_timeout_s(timeout_s)
        self._until_s = 0.0
        self._count = 0
        self._began_s = 0.0
        self._turn = Turn(client._core.lines)
        self._keys: dict[bytes, None] = {}
        """The keys that earlier attempts read or wrote."""

    async def next(self) -> AsyncTransaction[V]:
        """Begins the next attempt."""
        loop = asyncio.get_running_loop()
        if not self._count:
            self._until_s = loop.time() + self._timeout_s
        else:
            if self._last._ranges:
                await self._last._released()  # its ranges would block the next attempt's writes
            now_s = loop.time()
            await self._turn.take(self._keys, now_s + (self._until_s - now_s) / 2)
        self._began_s = loop.time()
        left_s = max(self._until_s - self._began_s, 0.001)
        self._last = AsyncTransaction(self._client, self._fence, left_s, self._turn)
        self._count += 1
        return await self._last.__aenter__()

    def close(self) -> None:
        """Ends the last attempt. Queued transactions proceed once its locks are released."""
        if self._count:
            self._last._is_over = True
            self._turn.end_after(self._last._is_free)

    def check_finished(self, result: object, given: object) -> None:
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
        uses_it = frame is not None and any(each is given for each in frame.f_locals.values())
        if self._last._keys and not uses_it:
            return
        if isinstance(result, CoroutineType):
            result.close()  # or Python would warn that it was never awaited
        raise InvalidArgument(
            f"the function returned {kind} that has not run; nothing was applied. `Client.run` "
            "takes a plain function, `AsyncClient.run` an `async def`, and neither may yield"
        )

    async def commit(self) -> bool:
        """Commits the last attempt. Returns False after a conflict: the caller should retry."""
        self._last._may_commit = True
        try:
            await self._last.commit(in_order=self._is_ordered)
        except REFUSALS as refused:
            if not self._last._has_sent_writes or not await self.retries(refused):
                raise
            return False
        except TransactionConflict as conflict:
            await self._make_way(conflict)
            return False
        self.close()
        return True

    async def retries(self, problem: Exception) -> bool:
        """Ends the last attempt, which raised `problem`, and returns whether to retry.

        Returns True if the attempt's reads were inconsistent. If they cannot be validated, or no
        time is left, raises an error whose cause is `problem`.
        """
        if isinstance(problem, Unavailable | OutcomeUnknown | ClientClosed):
            return False  # inconsistent reads cannot cause these errors
        try:
            try:
                await self._last._confirm_reads(in_order=self._is_ordered)
            except TransactionConflict as conflict:
                await self._make_way(conflict)
                return True
        except KVStoreError as failure:
            failure.add_note(f"The last attempt raised {problem!r}; its reads are unconfirmed.")
            raise failure from problem
        return False

    @property
    def _is_ordered(self) -> bool:
        return self._count > ORDERED_FROM

    async def _make_way(self, conflict: TransactionConflict) -> None:
        """Backs off before the next attempt, if the conflict was with another client.

        Raises TransactionConflict if another attempt is unlikely to finish before the deadline,
        because a timeout would leave its outcome unknown.
        """
        self._keys.update(dict.fromkeys(self._last._keys))
        now_s = asyncio.get_running_loop().time()
        took_s = now_s - self._began_s
        wait_s = pause_s(self._count, took_s, self._client._core.random) if self._turn else 0.0
        if now_s + wait_s + took_s >= self._until_s:
            words = f"none of {self._count} attempts committed in time; the last: {conflict}"
            raise TransactionConflict(words, conflict.key) from None
        await asyncio.sleep(wait_s)


async def run_until_done(
    client: ClientView[V],
    function: Callable[[AsyncTransaction[V]], Awaitable[T]],
    fence: Fence | None,
    timeout_s: float | None,
) -> T:
    """Implements `AsyncClient.run`: calls `function` until its transaction commits."""
    tries = Tries(client, fence, timeout_s)
    try:
        while True:
            transaction = await tries.next()
            try:
                result: T = await _awaitable(function(transaction))
                tries.check_finished(result, transaction)
            except Exception as problem:
                if not await tries.retries(problem):
                    raise
            else:
                if await tries.commit():
                    return result
    except BaseException:
        tries.close()
        raise


def _awaitable(returned: Any) -> Awaitable[Any]:
    if not isawaitable(returned):
        raise InvalidArgument(
            f"the function returned {type(returned).__name__}, which cannot be awaited; nothing "
            "was applied. `AsyncClient.run` takes an `async def` that does not yield"
        )
    return returned
