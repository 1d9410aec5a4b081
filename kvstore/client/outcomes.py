"""Waits for several operations, whether they succeed or fail."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterable
from typing import TypeVar, cast

T = TypeVar("T")


async def gather_outcomes(operations: Iterable[Awaitable[T]]) -> list[T | BaseException]:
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


async def gather_all(calls: Iterable[Awaitable[T]]) -> list[T]:
    """Runs `calls` concurrently. If any fails, raises its error after all have ended."""
    results = await gather_outcomes(calls)
    for each in results:
        if isinstance(each, BaseException):
            raise each
    return cast("list[T]", results)
