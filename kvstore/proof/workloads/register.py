"""Registers: gets, puts, compare-and-sets and deletes, which must be linearizable."""

from __future__ import annotations

from random import Random

from kvstore.client import Consistency
from kvstore.proof.judge.operation import Kind
from kvstore.proof.workloads.session import Session, draw_level
from kvstore.proof.workloads.workload import Workload


class Registers(Workload):
    """Runs gets, puts, compare-and-sets and deletes on a few keys."""

    name = "register"
    objects = 5
    operations_max = 1000

    def __init__(self, prefix: bytes) -> None:
        super().__init__(prefix)
        self._seen: dict[bytes, bytes | None] = {}
        """The last known value of each key in use."""

    async def step(self, session: Session, random: Random) -> None:
        """Runs one get, put, compare-and-set or delete."""
        key = self.draw_object(random)
        if key not in self._seen and len(self._seen) >= self.objects:
            self._seen.clear()
        (kind,) = random.choices((Kind.GET, Kind.PUT, Kind.CAS, Kind.DELETE), (4, 3, 2, 1))
        match kind:
            case Kind.GET:
                level = draw_level(random)
                found = await session.get(key, level)
                if level in (None, Consistency.LINEARIZABLE):
                    self._seen[key] = found
            case Kind.PUT:
                value = session.new_value()
                with session.asking(Kind.PUT, key, value) as answer:
                    answer.receipt = await session.put(key, value)
                self._seen[key] = value
            case Kind.CAS:
                await self._compare_and_set(session, random, key)
            case Kind.DELETE:
                with session.asking(Kind.DELETE, key) as answer:
                    answer.applied = await session.client.delete(key)
                self._seen[key] = None

    async def _compare_and_set(self, session: Session, random: Random, key: bytes) -> None:
        expected, value = self._seen.get(key), session.new_value()
        if expected is not None and random.random() < 0.2:
            with session.asking(Kind.CAS, key, expected=expected) as answer:
                await session.client.delete(key, if_value=expected)
            if answer.applied:
                self._seen[key] = None
            return
        with session.asking(Kind.CAS, key, value, expected=expected) as answer:
            answer.receipt = await session.put(
                key, value, if_absent=expected is None, if_value=expected
            )
        if answer.applied:
            self._seen[key] = value
