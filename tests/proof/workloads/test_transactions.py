"""The cross-partition transaction workloads, against a correct store and buggy ones."""

import asyncio
from contextlib import suppress
from random import Random
from typing import Any

import pytest

from kvstore.errors import KVStoreError
from kvstore.proof.judge.finding import Violation
from kvstore.proof.judge.history import History
from kvstore.proof.judge.judge import judge
from kvstore.proof.judge.judgement import Verdict
from kvstore.proof.judge.operation import OpKind, OpOutcome
from kvstore.proof.workloads.lists import ListWorkload
from kvstore.proof.workloads.session import WorkloadSession
from kvstore.proof.workloads.transfers import TransferWorkload
from kvstore.proof.workloads.workload import Workload
from tests.proof.workloads.memory import ListJournal, MemoryClient, StoreBug
from tests.support.virtual_time import run

_CLIENTS = 6
_STEPS = 50


async def _load(workload: Workload, seed: int, mistake: StoreBug) -> History:
    """Returns the history of concurrent clients, followed by a final read of every key."""
    journal, random = ListJournal(), Random(seed)
    client: Any = MemoryClient({}, random, mistake)

    async def work(number: int) -> None:
        session = WorkloadSession(number, client, journal, lambda: client)
        for _ in range(_STEPS):
            with suppress(KVStoreError):
                await workload.step(session, random)

    await asyncio.gather(*(work(number) for number in range(_CLIENTS)))
    last = WorkloadSession(_CLIENTS, client, journal, lambda: client)
    for key in workload.all_objects():
        with suppress(KVStoreError):
            await workload.read_back(last, key)
    return journal.history


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("kind", [ListWorkload, TransferWorkload])
def test_a_correct_store_passes(kind: type[Workload], seed: int) -> None:
    history = run(_load(kind(b""), seed, StoreBug.NOTHING))
    judgement = judge(history, bank_total=0)
    assert judgement.verdict is Verdict.FINE, judgement.findings[0].text()
    assert {each.outcome for each in history.operations} == set(OpOutcome)


@pytest.mark.parametrize("mistake", [each for each in StoreBug if each is not StoreBug.NOTHING])
def test_the_list_workload_detects_every_planted_bug(mistake: StoreBug) -> None:
    judgement = judge(run(_load(ListWorkload(b""), 1, mistake)))
    assert judgement.verdict is Verdict.VIOLATION


@pytest.mark.parametrize(
    "mistake",
    [StoreBug.READS_UNCHECKED, StoreBug.HALVES, StoreBug.OVERTAKEN_APPLIED, StoreBug.WRITES_LOST],
)
def test_the_transfer_workload_detects_money_that_is_created_or_lost(mistake: StoreBug) -> None:
    try:
        history = run(_load(TransferWorkload(b""), 1, mistake))
    except Violation:
        return  # A transaction detected the bug itself.
    assert judge(history, bank_total=0).verdict is Verdict.VIOLATION


def test_each_conflicting_attempt_is_recorded_as_failed() -> None:
    history = run(_load(ListWorkload(b""), 1, StoreBug.NOTHING))
    transactions = [each for each in history.operations if each.op is OpKind.TXN]
    failed = [each for each in transactions if each.outcome is OpOutcome.FAIL]
    assert len(failed) > 20
    written = [
        step.value
        for each in transactions
        for step in each.steps or ()
        if step.op is not OpKind.GET
    ]
    assert len(written) == len(set(written))
