"""Lets the event loop run its pending callbacks."""

import asyncio


async def settled() -> None:
    """Yields to the loop until all tasks have done what they can without time passing."""
    for _ in range(10):
        await asyncio.sleep(0)
