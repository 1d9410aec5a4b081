"""A workload that checks that a fenced read-modify-write never overwrites another client's write.

Acquiring a lock shuts all earlier holders out of the lock's partition. The holder reads a guarded
key there, and writes it. This write must succeed only if nobody has written the key since the read,
so the history records it as a compare-and-set (`cas`). Some holders lose the lock before the write,
which must then be refused if the lock has had a later holder.
"""

import asyncio
from random import Random
from typing import Final

from kvstore.proof.judge.finding import Violation
from kvstore.proof.judge.operation import OpKind
from kvstore.proof.workloads.session import WorkloadSession
from kvstore.proof.workloads.workload import Workload

_TTL_S: Final = 1.0
_TIMEOUT_S: Final = 1.0
_WRITE_DELAY_S_MAX: Final = 0.3


class LockWorkload(Workload):
    """Does fenced read-modify-writes under a lock, sometimes after losing the lock."""

    name = "lock"
    object_name = b"{%d.%d}"

    async def step(self, session: WorkloadSession, random: Random) -> None:
        """Takes the lock, reads the guarded key, and writes it with the lock's fence."""
        name = self.draw_object(random)
        async with session.client.lock(name, ttl=_TTL_S, timeout_s=_TIMEOUT_S) as lock:
            fence = lock.fence
            read, draw = await session.get(name + b"/guarded"), random.random()
            if draw < 0.4:
                await lock.release()
                await asyncio.sleep(random.uniform(0, _WRITE_DELAY_S_MAX))
            elif draw < 0.6 and await session.pause_process(_TTL_S) and not lock.is_lost:
                detail = f"client {session.number} hung for {_TTL_S} s, and still has its lock"
                raise Violation("locks end", detail)
            value = session.new_value()
            with session.recording(OpKind.CAS, name + b"/guarded", value, expected=read) as result:
                result.receipt = await session.put(name + b"/guarded", value, fence=fence)

    async def read_back(self, session: WorkloadSession, key: bytes) -> None:
        """Reads the key that the lock guards."""
        await session.get(key + b"/guarded")
