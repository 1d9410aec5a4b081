"""Finds out by reading whether the gateway reaches the partitions.

Fetching the cluster map would prove nothing: a node that is cut off still hands out its map.
"""

import asyncio
from collections.abc import Coroutine, Iterable
from typing import Any, Final

from kvstore import ResourceExhausted, Unavailable
from kvstore.codec.routing import PROBE_SUFFIX, partition_for
from kvstore.gateways.http.limits import OUTAGE_S
from kvstore.gateways.http.logins import Login

_PARTITIONS_MAX: Final = 16

Probe = Coroutine[Any, Any, bool]


def partition_probes(login: Login, prefix: bytes = b"") -> list[Probe]:
    """Returns a read for each partition of `prefix`, or for a sample of these partitions.

    All keys begin with `prefix`, so a user who may watch the prefix may read them.
    """

    async def is_readable(key: bytes) -> bool:
        try:
            await login.client.exists(key, timeout_s=OUTAGE_S)
        except Unavailable, ResourceExhausted:
            return False
        return True

    keys: dict[int, bytes] = {}
    for byte in range(256):
        key = (b"%b%c%b" % (prefix, byte, PROBE_SUFFIX))[: max(login.key_bytes_max, len(prefix))]
        keys.setdefault(partition_for(key, login.partitions), key)
        if len(keys) == min(login.partitions, _PARTITIONS_MAX):
            break
    return [is_readable(key) for key in keys.values()]


async def succeed(probes: Iterable[Probe], needed: int) -> bool:
    """Runs `probes` concurrently, and returns True as soon as `needed` of them have succeeded."""
    tasks = [asyncio.create_task(probe) for probe in probes]
    try:
        for result in asyncio.as_completed(tasks):
            if (needed := needed - await result) <= 0:
                return True
        return False
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
