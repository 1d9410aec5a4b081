"""A workload that appends unique elements to lists, so that each read shows their order."""

from random import Random

from kvstore.proof.judge.operation import SEPARATOR, OpKind
from kvstore.proof.workloads.session import WorkloadSession, draw_consistency
from kvstore.proof.workloads.workload import Workload


class AppendWorkload(Workload):
    """Appends unique elements to lists, and reads them at random consistency levels."""

    name = "append"
    operations_max = 250

    async def step(self, session: WorkloadSession, random: Random) -> None:
        """Reads a list, or appends a unique element to it."""
        key = self.draw_object(random)
        if random.random() < 0.4:
            await session.get(key, draw_consistency(random))
            return
        element = session.new_value()
        with session.recording(OpKind.APPEND, key, element) as result:
            result.output = b"%d" % await session.client.append(key, element + SEPARATOR)
