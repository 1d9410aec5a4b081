"""The consistency levels at which workloads read, and the revisions that they record."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

from kvstore import Answer, AsyncClient, Consistency, Receipt, Stale
from kvstore.codec.record import Record
from kvstore.errors import ConditionFailed
from kvstore.proof.chaos.recorder import HISTORY_FILE, ChaosRecorder
from kvstore.proof.judge.finding import Violation
from kvstore.proof.judge.history import History
from kvstore.proof.judge.operation import Operation, OpKind
from kvstore.proof.workloads import WORKLOADS
from kvstore.proof.workloads.session import WorkloadSession


class SingleValueClient(AsyncClient):
    """A fake client that has one value for all keys, and counts reads by consistency level."""

    def __init__(self) -> None:
        super().__init__("127.0.0.1:1")
        self.levels: Counter[object] = Counter()
        self.value: bytes | None = None
        self.revision = 0
        self.age_s = 0.0
        """The staleness that each read reports."""
        self.receipt_revisions_ahead = 0
        """How far the revision in a write's receipt is ahead of the write's own revision."""

    async def get(self, key: Any, **_more: Any) -> bytes | None:
        self.levels["plain"] += 1
        return self.value

    async def read(self, key: Any, *, consistency: Any = None, **_more: Any) -> Answer:
        self.levels[consistency] += 1
        level = Consistency.STALE if isinstance(consistency, Stale) else consistency
        record = None if self.value is None else Record(self.value, 1, 1, 1)
        return Answer(record, Receipt("n1", 0, 1, self.revision, 9, level, self.age_s))

    async def put(self, key: Any, value: Any, **more: Any) -> Any:
        if more.get("if_absent") and self.value is not None:
            more["receipts"].append(self._receipt())
            raise ConditionFailed("it exists")
        self.value = value
        self.revision += 1
        more["receipts"].append(self._receipt())
        return self.revision

    async def delete(self, key: Any, **_more: Any) -> Any:
        self.value, was = None, self.value
        return was is not None

    async def increment(self, key: Any, by: int = 1, **_more: Any) -> int:
        return by

    async def append(self, key: Any, suffix: Any, **_more: Any) -> int:
        return len(suffix)

    def _receipt(self) -> Receipt:
        ahead = self.revision + self.receipt_revisions_ahead
        return Receipt("n1", 0, 1, ahead, 9, Consistency.LINEARIZABLE)


@pytest.fixture
def recorder(tmp_path: Path) -> Iterator[ChaosRecorder]:
    recorder = ChaosRecorder(tmp_path)
    yield recorder
    recorder.close()


def run_workload(
    recorder: ChaosRecorder, folder: Path, client: SingleValueClient, workload: str, steps: int
) -> list[Operation]:
    """Runs `steps` steps of a workload, and returns the recorded operations."""

    async def work() -> None:
        load, random = WORKLOADS[workload](b""), Random(1)
        session = WorkloadSession(1, client, recorder, SingleValueClient)
        for _ in range(steps):
            await load.step(session, random)

    asyncio.run(work())
    recorder.flush()
    return History.read(folder / HISTORY_FILE).operations


@pytest.mark.parametrize("workload", ["register", "counter", "append"])
def test_a_share_of_single_key_reads_uses_weaker_consistency_levels(
    recorder: ChaosRecorder, tmp_path: Path, workload: str
) -> None:
    client = SingleValueClient()
    reads = [
        each
        for each in run_workload(recorder, tmp_path, client, workload, 1000)
        if each.op is OpKind.GET and each.is_ok
    ]
    levels = Counter(each.level for each in reads)
    assert levels["linearizable"] > len(reads) / 2
    assert levels["session"] > len(reads) / 6
    assert levels["stale"] > len(reads) / 25
    bounds = {each.max_staleness_s for each in client.levels if isinstance(each, Stale)}
    assert len(bounds) > 1
    # Reads without a receipt take a different code path, which is exercised too.
    assert client.levels["plain"] > len(reads) / 3
    with_receipt = [each for each in reads if each.receipt is not None]
    assert len(with_receipt) == len(reads) - client.levels["plain"]


def test_a_write_is_recorded_with_its_own_revision(recorder: ChaosRecorder, tmp_path: Path) -> None:
    """The receipt's revision may include later writes that the session has not seen."""
    client = SingleValueClient()
    client.receipt_revisions_ahead = 5
    operations = run_workload(recorder, tmp_path, client, "register", 300)
    puts = [each.receipt for each in operations if each.op is OpKind.PUT]
    written = [each.receipt for each in operations if each.op is OpKind.CAS and each.applied]
    revisions = sorted(each.revision for each in (*puts, *written) if each is not None)
    assert revisions == list(range(1, client.revision + 1))


def test_a_rejected_cas_is_recorded_without_a_receipt(
    recorder: ChaosRecorder, tmp_path: Path
) -> None:
    operations = run_workload(recorder, tmp_path, SingleValueClient(), "register", 300)
    refused = [each for each in operations if each.op is OpKind.CAS and each.applied is False]
    assert refused
    assert all(each.receipt is None for each in refused)


def test_a_read_staler_than_its_bound_is_found(recorder: ChaosRecorder) -> None:
    client = SingleValueClient()
    client.age_s = 0.2
    session = WorkloadSession(1, client, recorder, SingleValueClient)
    asyncio.run(session.get(b"key", Stale(0.2)))
    with pytest.raises(Violation, match="levels of reads"):
        asyncio.run(session.get(b"key", Stale(0.1)))
