"""Workloads of conditional writes: by revision, and by fencing token."""

import asyncio
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import pytest

from kvstore import AsyncClient
from kvstore.errors import KVStoreError
from kvstore.proof.chaos.recorder import HISTORY_FILE, ChaosRecorder
from kvstore.proof.judge.history import History
from kvstore.proof.judge.judge import judge
from kvstore.proof.judge.judgement import Verdict
from kvstore.proof.judge.operation import OpKind, OpOutcome
from kvstore.proof.workloads import WORKLOADS
from kvstore.proof.workloads.session import WorkloadSession
from tests.client.fake_cluster import running

CLIENTS = 6
STEPS = 15
CONDITIONS = {"revision": "if_revision", "lock": "fence"}


async def history_of(workload: str, folder: Path) -> History:
    """Returns the history of a few clients that share an in-process cluster."""
    load, recorder = WORKLOADS[workload](b""), ChaosRecorder(folder)

    async def work(endpoints: str, number: int) -> None:
        random = Random(number)
        open_client = partial(AsyncClient, endpoints, random=Random(number))
        async with open_client() as client:
            session = WorkloadSession(number, client, recorder, open_client)
            for _ in range(STEPS):
                with suppress(KVStoreError):
                    await load.step(session, random)

    async with running() as cluster:
        endpoints = ",".join(cluster.endpoints)
        await asyncio.gather(*(work(endpoints, number) for number in range(CLIENTS)))
    recorder.close()
    return History.read(folder / HISTORY_FILE)


@pytest.mark.parametrize("workload", CONDITIONS)
async def test_conditional_writes_that_lose_a_race_are_rejected(
    workload: str, tmp_path: Path
) -> None:
    history = await history_of(workload, tmp_path)
    writes = [each for each in history.operations if each.op is OpKind.CAS]
    refused = [each for each in writes if each.outcome is OpOutcome.FAIL or each.applied is False]
    assert refused
    assert len(refused) < len(writes)
    assert judge(history).verdict is Verdict.FINE


@pytest.mark.parametrize(("workload", "condition"), CONDITIONS.items())
async def test_ignoring_the_condition_is_judged_a_violation(
    workload: str, condition: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    put = AsyncClient.put

    async def unconditionally(client: AsyncClient, key: Any, value: Any, **more: Any) -> Any:
        more.pop(condition, None)
        return await put(client, key, value, **more)

    monkeypatch.setattr(AsyncClient, "put", unconditionally)
    assert judge(await history_of(workload, tmp_path)).verdict is Verdict.VIOLATION
