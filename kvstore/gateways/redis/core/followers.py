"""Supervises the gateway's lasting watches: starts them, repeats them, and stops them."""

import asyncio
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from typing import Final

import structlog

from kvstore import KVStoreError

_log: Final = structlog.get_logger("kvstore.redis")

type OnStart = Callable[[], None]
type _Start = asyncio.Future[Exception | None]


class Followers[N]:
    """A changing set of names, such as keys or prefixes, each with a task that runs its watch."""

    def __init__(
        self,
        watch: Callable[[N, OnStart], Awaitable[None]],
        on_lost: Callable[[N, Exception], None],
        pause_after: Callable[[Exception], float | None] = lambda _problem: None,
    ) -> None:
        """`watch` opens the watch of a name, calls its second argument, and delivers the changes.

        If it fails, it runs again after `pause_after` seconds. If it returns, or the pause is None,
        the name leaves the set. Then `on_lost` hears of the failure, whether or not the name stays.
        """
        self._watch = watch
        self._on_lost = on_lost
        self._pause_after = pause_after
        self._followers: dict[N, tuple[asyncio.Task[None], _Start]] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        """Includes the tasks that were stopped, and are still closing their watches."""

    def __contains__(self, name: N) -> bool:
        return name in self._followers

    def __len__(self) -> int:
        return len(self._followers)

    def add(self, name: N) -> None:
        """Starts the watch of `name`, unless the set has that name."""
        if name not in self._followers:
            start = asyncio.get_running_loop().create_future()
            task = asyncio.create_task(self._run(name, start))
            self._followers[name] = task, start
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    def discard(self, name: N) -> None:
        """Stops the watch of `name`, if the set has that name. That does not count as a loss."""
        if name in self._followers:
            task, start = self._followers.pop(name)
            task.cancel()
            _resolve(start)

    def follow(self, names: Collection[N]) -> None:
        """Makes the set equal to `names`."""
        for name in [each for each in self._followers if each not in names]:
            self.discard(name)
        for name in names:
            self.add(name)

    async def wait_started(self) -> None:
        """Waits until each watch has started, failed or been stopped. Raises the error of a watch
        that has left the set because it could not start."""
        for _task, start in list(self._followers.values()):
            if problem := await asyncio.shield(start):
                raise problem.with_traceback(None)  # or each caller adds its frames

    async def aclose(self) -> None:
        """Stops all watches, and waits until they have closed."""
        self.follow(())
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _run(self, name: N, start: _Start) -> None:
        follower = self._followers[name]
        while True:
            problem = await self._attempt(name, start)
            if self._followers.get(name) is not follower:
                return  # the watch was stopped, and has failed while closing
            if problem is None or (pause_s := self._pause_after(problem)) is None:
                break
            _resolve(start)
            self._on_lost(name, problem)
            await asyncio.sleep(pause_s)
        del self._followers[name]
        _resolve(start, problem)
        if problem is not None:
            self._on_lost(name, problem)

    async def _attempt(self, name: N, start: _Start) -> Exception | None:
        """Runs the watch of `name` once, and returns its error."""
        problem = None
        try:
            await self._watch(name, partial(_resolve, start))
        except* Exception as group:  # a watch may have several tasks
            problem = group.exceptions[0]
            if not isinstance(problem, KVStoreError):
                _log.error("a watch failed unexpectedly", exc_info=problem)
        return problem


def _resolve(start: _Start, problem: Exception | None = None) -> None:
    if not start.done():
        start.set_result(problem)
