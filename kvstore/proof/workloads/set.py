"""Sets: each element is its own key, in any partition, and a scan lists the members."""

from random import Random
from typing import Final

from kvstore.proof.judge.operation import OpKind
from kvstore.proof.workloads.session import WorkloadSession
from kvstore.proof.workloads.workload import Workload

_REMOVABLE_MAX: Final = 32


class SetWorkload(Workload):
    """Adds and removes the elements of sets, and reads the sets with scans."""

    name = "set"
    operations_max = 150
    spans_partitions = True

    def __init__(self, prefix: bytes) -> None:
        super().__init__(prefix)
        self._removable: list[tuple[bytes, bytes]] = []
        """The (set, element) pairs that were certainly added, with no removal attempted."""

    async def step(self, session: WorkloadSession, random: Random) -> None:
        """Reads a set, or adds or removes one element."""
        key, draw = self.draw_object(random), random.random()
        if draw < 0.25:
            await self.read_back(session, key)
        elif draw < 0.4 and self._removable:
            key, element = self._removable.pop(random.randrange(len(self._removable)))
            with session.recording(OpKind.REMOVE, key, element):
                await session.client.delete(key + b"/" + element)
        else:
            element = session.new_value()
            with session.recording(OpKind.ADD, key, element) as result:
                result.receipt = await session.put(key + b"/" + element, b"")
            self._removable.append((key, element))
            del self._removable[:-_REMOVABLE_MAX]

    async def read_back(self, session: WorkloadSession, key: bytes) -> None:
        """Lists the members of the set with a scan."""
        start = key + b"/"
        with session.recording(OpKind.MEMBERS, key) as result:
            found = [each async for each in session.client.scan_keys(prefix=start)]
            result.outputs = tuple([each.removeprefix(start) for each in found])
