"""Runs coroutines concurrently, so that the first failure ends all of them."""

import asyncio
from collections.abc import AsyncIterable, Callable, Coroutine, Iterable
from typing import Any


async def run_all[T](jobs: Iterable[Coroutine[Any, Any, T]]) -> list[T]:
    """Returns the results of `jobs` in order, or raises the first error."""
    try:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(job) for job in jobs]
    except ExceptionGroup as problems:
        raise problems.exceptions[0] from None
    return [task.result() for task in tasks]


async def for_each[T](
    items: AsyncIterable[T], work: Callable[[T], Coroutine[Any, Any, None]], at_once: int
) -> None:
    """Runs `work` on all `items`, on up to `at_once` at a time. No item may be None."""
    iterator, turn = aiter(items), asyncio.Lock()

    async def worker() -> None:
        while True:
            async with turn:
                item = await anext(iterator, None)
            if item is None:
                return
            await work(item)

    await run_all(worker() for _ in range(at_once))
