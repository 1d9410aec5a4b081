"""A workload that scans keys in all partitions while they are being put and deleted.

A scan must read each individual key linearizably.
"""

from random import Random
from typing import Final

from kvstore.proof.judge.operation import OpKind
from kvstore.proof.workloads.session import WorkloadSession
from kvstore.proof.workloads.workload import Workload

_KEYS: Final = 8
"""The number of keys per prefix. A scan counts as a read of each."""


class ScanWorkload(Workload):
    """Puts, deletes and scans the keys under a prefix. Each prefix is checked on its own."""

    name = "scan"
    operations_max = 200
    spans_partitions = True
    object_name = b"%d.%d/"

    async def step(self, session: WorkloadSession, random: Random) -> None:
        """Scans a prefix, or puts or deletes one of its keys."""
        prefix, draw = self.draw_object(random), random.random()
        key = prefix + b"%d" % random.randrange(_KEYS)
        if draw < 0.3:
            await _scan(session, prefix, reverse=random.random() < 0.5)
        elif draw < 0.45:
            with session.recording(OpKind.DELETE, key) as result:
                result.applied = await session.client.delete(key)
        else:
            value = session.new_value()
            with session.recording(OpKind.PUT, key, value) as result:
                result.receipt = await session.put(key, value)

    async def read_back(self, session: WorkloadSession, key: bytes) -> None:
        """Scans the prefix `key`."""
        await _scan(session, key)


async def _scan(session: WorkloadSession, prefix: bytes, *, reverse: bool = False) -> None:
    with session.recording(OpKind.SCAN, prefix) as result:
        found = [pair async for pair in session.client.scan(prefix=prefix, reverse=reverse)]
        result.outputs = tuple([key + b"=" + value for key, value in found])
