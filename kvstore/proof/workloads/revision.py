"""Revisions: a conditional write succeeds only if nobody has written since the client's read."""

from random import Random

from kvstore import Consistency
from kvstore.codec.record import Record
from kvstore.proof.judge.operation import OpKind
from kvstore.proof.workloads.session import WorkloadSession, draw_consistency
from kvstore.proof.workloads.workload import Workload


class RevisionWorkload(Workload):
    """Reads keys, and writes them on condition that their revision is unchanged."""

    name = "revision"
    objects = 2
    operations_max = 400

    def __init__(self, prefix: bytes) -> None:
        super().__init__(prefix)
        self._seen: dict[bytes, Record | None] = {}
        """The last record read from each key. It is often outdated, because other clients write."""

    async def step(self, session: WorkloadSession, random: Random) -> None:
        """Reads a key, or puts it with `if_revision` set to the last revision read."""
        key = self.draw_object(random)
        if key not in self._seen or random.random() < 0.4:
            level = draw_consistency(random) or Consistency.LINEARIZABLE
            self._seen[key] = await session.get_record(key, level)
            return
        seen, value = self._seen[key], session.new_value()
        revision, expected = (0, None) if seen is None else (seen.mod_revision, seen.value)
        with session.recording(OpKind.CAS, key, value, expected=expected) as result:
            result.receipt = await session.put(key, value, if_revision=revision)
        if not result.applied:
            self._seen.pop(key, None)
