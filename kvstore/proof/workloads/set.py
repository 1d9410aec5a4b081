"""Sets: each element is its own key, in any partition, and a scan lists the members."""

from __future__ import annotations

from random import Random
from typing import Final

from kvstore.proof.judge.operation import Kind
from kvstore.proof.workloads.session import Session
from kvstore.proof.workloads.workload import Workload

_REMOVABLE_MAX: Final = 32


class Sets(Workload):
    """Adds and removes the elements of sets, and reads the sets with scans."""

    name = "set"
    operations_max = 150
    is_spread = True

    def __init__(self, prefix: bytes) -> None:
        super().__init__(prefix)
        self._removable: list[tuple[bytes, bytes]] = []
        """The (set, element) pairs that were certainly added, with no removal attempted."""

    async def step(self, session: Session, random: Random) -> None:
        """Reads a set, or adds or removes one element."""
        key, share = self.draw_object(random), random.random()
        if share < 0.25:
            await self.read_back(session, key)
        elif share < 0.4 and self._removable:
            key, element = self._removable.pop(random.randrange(len(self._removable)))
            with session.asking(Kind.REMOVE, key, element):
                await session.client.delete(key + b"/" + element)
        else:
            element = session.new_value()
            with session.asking(Kind.ADD, key, element) as answer:
                answer.receipt = await session.put(key + b"/" + element, b"")
            self._removable.append((key, element))
            del self._removable[:-_REMOVABLE_MAX]

    async def read_back(self, session: Session, key: bytes) -> None:
        """Lists the members of the set with a scan."""
        start = key + b"/"
        with session.asking(Kind.MEMBERS, key) as answer:
            found = [each async for each in session.client.scan_keys(prefix=start)]
            answer.outputs = tuple([each.removeprefix(start) for each in found])
