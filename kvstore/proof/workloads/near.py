"""A few keys that are read often, so that a client's near cache serves most reads."""

import asyncio
from random import Random
from typing import Final

from kvstore import Consistency, Stale
from kvstore.proof.judge.operation import OpKind
from kvstore.proof.workloads.session import WorkloadSession
from kvstore.proof.workloads.workload import Workload

_READS_MAX: Final = 20
_PAUSE_S: Final = 0.01
"""The mean pause between two reads, during which other clients write."""
_LEVELS: Final = (Consistency.SESSION, Consistency.SESSION, Stale(0.1), Stale(1.0))


class NearCacheWorkload(Workload):
    """Alternates between a put and a burst of reads that a near cache can serve."""

    name = "near"
    objects = 2

    async def step(self, session: WorkloadSession, random: Random) -> None:
        """Puts a key, then makes several session and stale reads."""
        key, value = self.draw_object(random), session.new_value()
        with session.recording(OpKind.PUT, key, value) as result:
            result.receipt = await session.put(key, value)
        for _ in range(random.randint(1, _READS_MAX)):
            await session.get_record(self.draw_object(random), random.choice(_LEVELS))
            await asyncio.sleep(random.expovariate(1 / _PAUSE_S))
