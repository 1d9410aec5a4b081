"""What terms and registrations have in common: they outlast outages, and end with their client."""

import asyncio
import logging
import sys
from collections.abc import Awaitable, Callable
from typing import Final

from kvstore.client.dispatch.core import ClientCore
from kvstore.client.interrupts import is_interrupt
from kvstore.errors import InvalidArgument, KVStoreError
from kvstore.operations.arguments import Ttl, checked_ttl_ms

log: Final = logging.getLogger("kvstore.client")

_TTL_MS_MIN: Final = 100
"""The shortest TTL. A third of it must leave time for a few calls to renew the key."""
_RELEASE_S_MAX: Final = 2.0
"""How long a caller that is in a hurry waits for a release, as after Ctrl-C."""


class Renewals:
    """The terms, registrations and lock queue entries that a client gives up when it closes."""

    def __init__(self) -> None:
        self.endings: dict[Callable[[], Awaitable[None]], None] = {}
        """The function that ends each of them, and removes itself from here."""
        self.deletions: dict[asyncio.Future[None], bytes] = {}
        """The keys that ended registrations are still deleting, by a future for each deletion."""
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


def is_interrupted() -> bool:
    """Returns whether the caller is cleaning up after Ctrl-C, a cancellation or a time limit."""
    problem = sys.exception()
    return problem is not None and is_interrupt(problem)


async def run_release(
    core: ClientCore, what: str, release: Callable[[], Awaitable[object]], wait_s: float = 0.0
) -> None:
    """Runs `release`, which gives up `what`, and logs a warning if that fails.

    Waits for `wait_s`, and at least for _RELEASE_S_MAX. A cancellation cuts the wait down to the
    latter, and a second one ends it. The release goes on until it times out or the client closes.
    """
    loop = asyncio.get_running_loop()
    shortest_until_s = loop.time() + _RELEASE_S_MAX
    task = loop.create_task(_release_or_warn(what, release))
    core.cleanups.add(task)
    task.add_done_callback(core.cleanups.discard)
    try:
        await asyncio.wait((task,), timeout=max(wait_s, _RELEASE_S_MAX))
    except asyncio.CancelledError:
        await asyncio.wait((task,), timeout=shortest_until_s - loop.time())
        raise
    if task.done():
        task.result()


async def _release_or_warn(what: str, release: Callable[[], Awaitable[object]]) -> None:
    try:
        await release()
    except KVStoreError as problem:
        log.warning("%s was not released, and may stay until its TTL ends: %s", what, problem)
