"""Checks that a cluster serves every key while a fault lasts that spares a majority."""

import asyncio
from collections.abc import Awaitable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from kvstore import AsyncClient
from kvstore.errors import KVStoreError

PROMISE: Final = "service"
SETTLE_S: Final = 30.0
"""The time that the cluster gets to work around a fault."""
BOUND_S: Final = 5.0
"""After that, every request must succeed within this time."""
_PAUSE_S: Final = 0.5
_VALUE: Final = Random(0).randbytes(2000)
"""Larger than a packet even if compressed, so that it finds MTU black holes."""


@dataclass(slots=True)
class ServiceResult:
    """How a cluster served during one fault. The field names appear in events.jsonl."""

    settle_ms: float = 1000 * SETTLE_S
    bound_ms: float = 1000 * BOUND_S
    requests: int = 0
    """The requests that began after the time to settle, and ended during the fault."""
    failed: int = 0
    """How many of those requests did not succeed within the bound."""
    slowest_ms: float = 0.0
    """The longest time that one of those requests took."""
    failed_while_settling: int = 0
    last_error: str = ""


class ServiceProber:
    """Keeps writing and reading one key of each partition."""

    def __init__(self, client: AsyncClient, keys: Sequence[bytes]) -> None:
        self._client = client
        self._keys = keys

    async def probe_during(self, fault: Awaitable[None]) -> ServiceResult:
        """Sends requests until `fault` ends, and returns how they fared."""
        result = ServiceResult()
        settled_s = asyncio.get_running_loop().time() + SETTLE_S
        tasks = [asyncio.create_task(self._probe(key, settled_s, result)) for key in self._keys]
        try:
            await fault
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
        for task in tasks:
            if not task.cancelled():
                task.result()  # Only a bug of this tool ends a task.
        return result

    async def _probe(self, key: bytes, settled_s: float, result: ServiceResult) -> None:
        client = self._client
        while True:
            await _measure(client.put(key, _VALUE, timeout_s=BOUND_S), settled_s, result)
            await _measure(client.get(key, timeout_s=BOUND_S), settled_s, result)
            await asyncio.sleep(_PAUSE_S)


async def _measure(request: Awaitable[object], settled_s: float, result: ServiceResult) -> None:
    """Awaits `request`, and counts it in `result`."""
    clock = asyncio.get_running_loop().time
    began_s, error = clock(), ""
    try:
        await request
    except KVStoreError as problem:
        error = str(problem) or type(problem).__name__
    took_s = clock() - began_s
    if not error and took_s > BOUND_S:
        error = f"it succeeded only after {took_s:.1f} s"
    if began_s < settled_s:
        result.failed_while_settling += bool(error)
        return
    result.requests += 1
    result.slowest_ms = max(result.slowest_ms, round(1000 * took_s, 1))
    if error:
        result.failed += 1
        result.last_error = error
