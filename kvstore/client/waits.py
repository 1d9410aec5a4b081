"""Lets one task end the waits of others, when it closes the object that they wait for."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import suppress
from typing import Any

from kvstore.client.dispatch.core import running_loop


class WaitEnded(Exception):
    """The object that a task was waiting for has been closed."""


class Waits:
    """The waits for one object."""

    def __init__(self) -> None:
        self.is_closed = False
        self._running: dict[asyncio.Timeout, asyncio.Future[None]] = {}
        """For each wait, what interrupts the wait, and a future that is done when it has ended."""

    async def run[T](self, wait: Callable[[], Awaitable[T]]) -> T:
        """Returns the result of `wait`. Cancels it and raises WaitEnded if `close` comes first."""
        if self.is_closed:
            raise WaitEnded
        end, interruption = running_loop().create_future(), asyncio.timeout(None)
        self._running[interruption] = end
        try:
            async with interruption:
                return await wait()
        except TimeoutError:
            if interruption.expired():
                raise WaitEnded from None
            raise
        finally:
            self._running.pop(interruption).set_result(None)

    async def close(self) -> None:
        """Ends all present and future waits, and returns once they have cleaned up."""
        self.is_closed, loop = True, asyncio.get_running_loop()
        # After a fork, the parent's waits belong to an event loop that does not run here.
        running = {each: end for each, end in self._running.items() if end.get_loop() is loop}
        for interruption in running:
            if not interruption.expired():
                interruption.reschedule(0)
        if running:
            await asyncio.wait(running.values())


class ClosableGenerator[T](AsyncGenerator[T]):
    """An async generator that may be closed while another task waits for its next item."""

    def __init__(self, source: AsyncGenerator[T]) -> None:
        self._source = source
        self._waits = Waits()

    async def asend(self, value: None) -> T:
        """As for any async generator."""
        try:
            return await self._waits.run(lambda: self._source.asend(value))
        except WaitEnded:
            raise StopAsyncIteration from None

    async def athrow(self, *error: Any) -> T:
        """As for any async generator."""
        return await self._source.athrow(*error)

    async def aclose(self) -> None:
        """Ends the generator and the loop over it."""
        await self._waits.close()
        with suppress(RuntimeError):  # another task is closing it
            await self._source.aclose()
