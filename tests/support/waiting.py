"""Waits for a condition, and fails the test if it does not come true in time.

Simulated worlds have `until` methods of their own, which also advance their clocks.
"""

import asyncio
import time
from collections.abc import Callable

from tests.support.solo_time import SoloLoop
from tests.support.virtual_time import VirtualLoop


async def until(
    condition: Callable[[], object], *, within_s: float | None = None, every_s: float = 0.001
) -> None:
    """Polls `condition`, which may be async, and raises TimeoutError after `within_s`.

    The default is 10 s on a clock that ignores the machine's load, and 30 s on the real one.
    Callbacks that are ready when the condition holds run before this returns.
    """
    if within_s is None:
        within_s = 10 if isinstance(asyncio.get_running_loop(), SoloLoop | VirtualLoop) else 30
    async with asyncio.timeout(within_s):
        while not (await holds if asyncio.iscoroutine(holds := condition()) else holds):
            await asyncio.sleep(every_s)
    await asyncio.sleep(0)


def block_until(condition: Callable[[], object], what: str = "", *, within_s: float = 120) -> None:
    """Polls `condition` on the real clock. `what` describes it in the failure's message."""
    deadline_s = time.monotonic() + within_s
    while not condition():
        assert time.monotonic() < deadline_s, f"timed out waiting until {what or condition}"
        time.sleep(0.1)
