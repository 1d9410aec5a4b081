"""TTLs: keys expire on time, and do not come back.

A key that is absent before 90% of its TTL has passed, counted from the start of the write, is a
violation, unless its TTL overlaps a `clock` fault. Late expiries are allowed, because every
election extends TTLs.
"""

import asyncio
from random import Random
from typing import Final

from kvstore.proof.judge.operation import OpKind
from kvstore.proof.workloads.session import WorkloadSession
from kvstore.proof.workloads.workload import Workload

TTL_S: Final = (0.5, 3.0)
_POLL_S: Final = 0.5
FOLLOW_SHARE: Final = 0.2
"""Share of steps that follow a key to its expiry, if no other client is following one."""
_FOLLOWED_TTL_S: Final = 1.5
_FOLLOWING_READS: Final = (0.3, 0.6, 0.75, 0.82, 0.87, 1.05, 1.15, 1.3)
"""When a followed key is read, as shares of its TTL."""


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


class FollowedTtlWorkload(TtlWorkload):
    """Also follows single keys from their write until after their expiry.

    Under a heavy load, the shared keys are overwritten long before they expire.
    """

    _is_following = False

    async def step(self, session: WorkloadSession, random: Random) -> None:
        """Follows a new key, which takes two seconds, or else uses a shared key."""
        if self._is_following or random.random() >= FOLLOW_SHARE:
            await super().step(session, random)
            return
        self._is_following = True
        try:
            await self._follow(session)
        finally:
            self._is_following = False

    async def _follow(self, session: WorkloadSession) -> None:
        """Puts a key that no other client writes, and reads it before and after its expiry."""
        now_s, value = asyncio.get_running_loop().time, session.new_value()
        key, began_s = self._prefix + b"followed/" + value, now_s()
        with session.recording(OpKind.PUT, key, value, ttl_s=_FOLLOWED_TTL_S) as result:
            result.receipt = await session.put(key, value, ttl=_FOLLOWED_TTL_S)
        for share in _FOLLOWING_READS:
            await asyncio.sleep(began_s + share * _FOLLOWED_TTL_S - now_s())
            await session.get(key)
