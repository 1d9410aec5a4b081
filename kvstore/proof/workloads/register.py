"""Registers: gets, puts, compare-and-sets and deletes, which must be linearizable."""

from random import Random

from kvstore import Consistency
from kvstore.proof.judge.operation import OpKind
from kvstore.proof.workloads.session import WorkloadSession, draw_consistency
from kvstore.proof.workloads.workload import Workload


class RegisterWorkload(Workload):
    """Runs gets, puts, compare-and-sets and deletes on a few keys."""

    name = "register"
    objects = 5
    operations_max = 1000

    def __init__(self, prefix: bytes) -> None:
        super().__init__(prefix)
        self._seen: dict[bytes, bytes | None] = {}
        """The last known value of each key in use."""

    async def step(self, session: WorkloadSession, random: Random) -> None:
        """Runs one get, put, compare-and-set or delete."""
        key = self.draw_object(random)
        if key not in self._seen and len(self._seen) >= self.objects:
            self._seen.clear()
        (kind,) = random.choices((OpKind.GET, OpKind.PUT, OpKind.CAS, OpKind.DELETE), (4, 3, 2, 1))
        match kind:
            case OpKind.GET:
                level = draw_consistency(random)
                found = await session.get(key, level)
                if level in (None, Consistency.LINEARIZABLE):
                    self._seen[key] = found
            case OpKind.PUT:
                value = session.new_value()
                with session.recording(OpKind.PUT, key, value) as result:
                    result.receipt = await session.put(key, value)
                self._seen[key] = value
            case OpKind.CAS:
                await self._compare_and_set(session, random, key)
            case OpKind.DELETE:
                with session.recording(OpKind.DELETE, key) as result:
                    result.applied = await session.client.delete(key)
                self._seen[key] = None

    async def _compare_and_set(self, session: WorkloadSession, random: Random, key: bytes) -> None:
        expected, value = self._seen.get(key), session.new_value()
        if expected is not None and random.random() < 0.2:
            with session.recording(OpKind.CAS, key, expected=expected) as result:
                await session.client.delete(key, if_value=expected)
            if result.applied:
                self._seen[key] = None
            return
        with session.recording(OpKind.CAS, key, value, expected=expected) as result:
            condition = {"if_absent": True} if expected is None else {"if_value": expected}
            result.receipt = await session.put(key, value, **condition)
        if result.applied:
            self._seen[key] = value
