"""Waits for several operations, whether they succeed or fail, and tells which errors last."""

import asyncio
import re
from collections.abc import Awaitable, Iterable
from copy import copy
from typing import Final, cast

from kvstore.errors import (
    ClientClosed,
    ClusterReplaced,
    InvalidArgument,
    KVStoreError,
    Outcome,
    PermissionDenied,
    Unauthenticated,
)

FINAL_ERRORS: Final = (
    ClientClosed,
    ClusterReplaced,
    InvalidArgument,
    PermissionDenied,
    Unauthenticated,
)
"""The errors that waiting does not cure. All others count as an outage."""
_NO_EFFECT: Final = re.compile(r"[;,] nothing was (applied|done|changed)")


def after_earlier_steps(problem: KVStoreError, done: str) -> KVStoreError:
    """Returns the error of a call whose last step has failed with `problem`, after earlier steps
    have done what `done` says. It has the type of `problem`, but an unknown outcome."""
    error = copy(problem)
    error.args = (f"{_NO_EFFECT.sub('', str(problem))}; {done}", *problem.args[1:])
    error.outcome = Outcome.UNKNOWN
    return error


async def gather_outcomes[T](operations: Iterable[Awaitable[T]]) -> list[T | BaseException]:
    """Returns the result or the exception of each operation. Cancelling the caller cancels them.

    `asyncio.gather(return_exceptions=True)` may replace the caller's CancelledError with a new
    one. anyio then fails to recognize its own timeout, and cancels the whole task.
    """
    futures = [asyncio.ensure_future(each) for each in operations]
    outcomes = asyncio.gather(*futures, return_exceptions=True)
    try:
        return await asyncio.shield(outcomes)
    except asyncio.CancelledError:
        for future in futures:
            future.cancel()
        raise


async def gather_all[T](calls: Iterable[Awaitable[T]]) -> list[T]:
    """Runs `calls` concurrently. If any fails, raises its error after all have ended."""
    results = await gather_outcomes(calls)
    for each in results:
        if isinstance(each, BaseException):
            raise each
    return cast("list[T]", results)
