"""Scans over keys that come and go in all partitions. Each key is read linearizably."""

from __future__ import annotations

from random import Random
from typing import Final

from kvstore.proof.judge.operation import Kind
from kvstore.proof.workloads.session import Session
from kvstore.proof.workloads.workload import Workload

_KEYS: Final = 8
"""The number of keys per prefix. A scan counts as a read of each."""


class Scans(Workload):
    """Puts, deletes and scans the keys under a prefix. Each prefix is checked on its own."""

    name = "scan"
    operations_max = 200
    is_spread = True
    object_name = b"%d.%d/"

    async def step(self, session: Session, random: Random) -> None:
        """Scans a prefix, or puts or deletes one of its keys."""
        prefix, share = self.draw_object(random), random.random()
        key = prefix + b"%d" % random.randrange(_KEYS)
        if share < 0.3:
            await _scan(session, prefix, reverse=random.random() < 0.5)
        elif share < 0.45:
            with session.asking(Kind.DELETE, key) as answer:
                answer.applied = await session.client.delete(key)
        else:
            value = session.new_value()
            with session.asking(Kind.PUT, key, value) as answer:
                answer.receipt = await session.put(key, value)

    async def read_back(self, session: Session, key: bytes) -> None:
        """Scans the prefix `key`."""
        await _scan(session, key)


async def _scan(session: Session, prefix: bytes, *, reverse: bool = False) -> None:
    with session.asking(Kind.SCAN, prefix) as answer:
        found = [pair async for pair in session.client.scan(prefix=prefix, reverse=reverse)]
        answer.outputs = tuple([key + b"=" + value for key, value in found])
