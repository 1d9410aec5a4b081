"""TTLs: keys expire on time, and do not come back."""

from __future__ import annotations

import asyncio
from random import Random
from typing import Final

from kvstore.proof.judge.operation import OpKind
from kvstore.proof.workloads.session import WorkloadSession
from kvstore.proof.workloads.workload import Workload

TTL_S: Final = (0.5, 3.0)
_POLL_S: Final = 0.5


class TtlWorkload(Workload):
    """Writes keys with a TTL, renews their TTLs, and reads them."""

    name = "lifetime"
    objects = 2
    operations_max = 100

    def __init__(self, prefix: bytes) -> None:
        super().__init__(prefix)
        self._seen: dict[bytes, bytes] = {}
        """The last value that any client read or wrote, by key."""

    async def step(self, session: WorkloadSession, random: Random) -> None:
        """Puts a key with a TTL, renews its TTL, or reads it."""
        key, draw, ttl_s = self.draw_object(random), random.random(), random.uniform(*TTL_S)
        seen = self._seen.pop(key, None)
        if draw < 0.5:
            value = session.new_value()
            with session.recording(OpKind.PUT, key, value, ttl_s=ttl_s) as result:
                result.receipt = await session.put(key, value, ttl=ttl_s)
            self._seen[key] = value
        elif draw < 0.7 and seen is not None:
            # A new TTL for the same value.
            with session.recording(OpKind.CAS, key, seen, expected=seen, ttl_s=ttl_s) as result:
                result.applied = await session.client.touch(key, ttl_s, if_value=seen)
        else:
            found = await session.get(key)
            if found is not None:
                self._seen[key] = found

    async def read_back(self, session: WorkloadSession, key: bytes) -> None:
        """Reads the key until it has expired."""
        while await session.get(key) is not None:  # noqa: ASYNC110 - others end it
            await asyncio.sleep(_POLL_S)
