"""Locks with fences: a client that reads and writes while it holds the lock loses nobody's write.

A holder first writes with its fence, which shuts out all earlier holders, then reads, then writes.
So its write happens only if nobody has written since it read; that is what the judge is told. Some
holders have lost the lock before they write: then the fence has to refuse them once another holder
has written.
"""

from __future__ import annotations

import asyncio
from random import Random
from typing import Final

from kvstore.proof.judge.finding import Violation
from kvstore.proof.judge.operation import Kind
from kvstore.proof.workloads.session import Session
from kvstore.proof.workloads.workload import Workload

_TTL_S: Final = 1.0
_TIMEOUT_S: Final = 1.0
_LATE_S_MAX: Final = 0.3


class Locks(Workload):
    """See the module."""

    name = "lock"
    object_name = b"{%d.%d}"

    async def step(self, session: Session, random: Random) -> None:
        """See Workload."""
        name = self.draw_object(random)
        async with session.client.lock(name, ttl=_TTL_S, timeout_s=_TIMEOUT_S) as lock:
            fence = lock.fence
            await session.client.put(name + b"/holder", session.new_value(), fence=fence)
            read, share = await session.get(name + b"/guarded"), random.random()
            if share < 0.4:
                await lock.release()
                await asyncio.sleep(random.uniform(0, _LATE_S_MAX))
            elif share < 0.6 and await session.hang(_TTL_S) and not lock.is_lost:
                detail = f"client {session.number} hung for {_TTL_S} s, and still has its lock"
                raise Violation("locks end", detail)
            value = session.new_value()
            with session.asking(Kind.CAS, name + b"/guarded", value, expected=read) as answer:
                answer.receipt = await session.put(name + b"/guarded", value, fence=fence)

    async def read_back(self, session: Session, key: bytes) -> None:
        """See Workload."""
        await session.get(key + b"/guarded")
