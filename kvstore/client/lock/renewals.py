"""What terms and registrations have in common: they outlast outages, and end with their client."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from kvstore.client.dispatch.core import ClientCore
from kvstore.errors import InvalidArgument, KVStoreError
from kvstore.operations.arguments import Ttl, checked_ttl_ms

log: Final = logging.getLogger("kvstore.client")

_TTL_MS_MIN: Final = 100
"""The shortest TTL. A third of it must leave time for a few calls to renew the key."""
_RELEASE_S_MAX: Final = 2.0
"""How long to try deleting a key. If that fails, the key expires with its TTL."""


class Renewals:
    """The terms, registrations and lock queue entries that a client gives up when it closes."""

    def __init__(self) -> None:
        self.endings: dict[Callable[[], Awaitable[None]], None] = {}
        """The function that ends each of them, and removes itself from here."""
        self.is_closed = False

    async def close(self) -> None:
        """Ends all terms, registrations and waits for locks."""
        self.is_closed = True
        await asyncio.gather(*(end() for end in list(self.endings)))


def checked_renewed_ttl_s(ttl: Ttl, what: str) -> float:
    """Returns the TTL of `what`, such as "a lock", in seconds. Raises InvalidArgument."""
    ttl_ms = checked_ttl_ms(ttl)
    if ttl_ms is None:
        raise InvalidArgument(
            f"ttl is None; {what} needs a TTL, so that it expires when its holder is gone"
        )
    if ttl_ms < _TTL_MS_MIN:
        raise InvalidArgument(f"ttl is {ttl}; {what} needs {_TTL_MS_MIN} ms at least")
    return ttl_ms / 1000


async def run_shielded(core: ClientCore, cleanup: Callable[[], Awaitable[object]]) -> None:
    """Runs `cleanup` to its end, even if this task is cancelled meanwhile, and ignores its failure.

    The cancellation is raised afterwards. A second cancellation ends the wait at once.
    """
    task = asyncio.get_running_loop().create_task(_run_best_effort(core, cleanup))
    try:
        await asyncio.shield(task)
    except asyncio.CancelledError:
        if not task.done():
            await asyncio.wait((task,))
        raise


async def _run_best_effort(core: ClientCore, cleanup: Callable[[], Awaitable[object]]) -> None:
    """Runs `cleanup` for _RELEASE_S_MAX plus a few of the nodes' delays, and ignores its failure.

    A release that gave up on a busy node would hold up all waiters for a TTL.
    """
    loop, timeout = asyncio.get_running_loop(), asyncio.timeout(None)

    def end_soon() -> None:
        dispatcher = None if core.shared(Renewals).is_closed else core.dispatcher
        timeout.reschedule(loop.time() + (dispatcher.cluster.timer_s(0.0) if dispatcher else 0.0))

    timer = loop.call_later(_RELEASE_S_MAX, end_soon)
    try:
        with suppress(KVStoreError, TimeoutError):
            async with timeout:
                await cleanup()
    finally:
        timer.cancel()
