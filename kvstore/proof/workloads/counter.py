"""Counters: each increment must be applied exactly once."""

from random import Random

from kvstore.proof.judge.operation import OpKind
from kvstore.proof.workloads.session import WorkloadSession, draw_consistency
from kvstore.proof.workloads.workload import Workload


class CounterWorkload(Workload):
    """Increments counters, and reads them at random consistency levels."""

    name = "counter"
    objects = 3
    operations_max = 10_000

    async def step(self, session: WorkloadSession, random: Random) -> None:
        """Reads or increments a counter."""
        key = self.draw_object(random)
        if random.random() < 0.3:
            await session.get(key, draw_consistency(random))
            return
        by = random.randint(1, 3)
        with session.recording(OpKind.INCREMENT, key, b"%d" % by) as result:
            result.output = b"%d" % await session.client.increment(key, by)
