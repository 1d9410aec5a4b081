"""Three nodes become six and three again under load, and any of them may die on the way.

No operation fails, nothing that was acknowledged is lost, and the judge finds nothing.
KVSTORE_CHAOS_PASSES says how often that is done, and KVSTORE_CHAOS_SEED the first pass's seed.
"""

import asyncio
import os
import time
from collections.abc import Callable, Coroutine
from pathlib import Path
from random import Random

import pytest

from kvstore import AsyncClient, InvalidArgument, LocalCluster
from kvstore.client.admin.status import Shape
from kvstore.client.transport.channel import DirectChannel
from kvstore.proof.chaos.load import ChaosLoad
from kvstore.proof.chaos.recorder import HISTORY_FILE, ChaosRecorder
from kvstore.proof.judge.history import History
from kvstore.proof.judge.judge import judge
from kvstore.proof.judge.judgement import Verdict
from kvstore.proof.workloads import WORKLOADS

PASSES = int(os.environ.get("KVSTORE_CHAOS_PASSES") or 10)
SEED = int(os.environ.get("KVSTORE_CHAOS_SEED") or 1)
CLIENTS = 16
RATE = 600.0
OPERATION_S_MAX = 30.0
"""How long a client retries an operation. An election takes two seconds."""
DOWN_S = 2.0
SETTLED_S_MAX = 300.0
WORKLOAD_NAMES = ("register", "counter", "scan", "lock")
RECORDS = 40_000
VALUE_BYTES = 1000
"""The total exceeds what the nodes keep in their logs, so moves need snapshots."""
SETTINGS = {"commit_log_segment_bytes": 8 << 20}

pytestmark = [pytest.mark.chaos, pytest.mark.process, pytest.mark.timeout(900)]


class Cluster:
    """Adds, drains, removes and kills the nodes of a local cluster."""

    def __init__(self, nodes: LocalCluster, client: AsyncClient, random: Random) -> None:
        self._nodes = nodes
        self._client = client
        self._random = random
        self._serving = list(nodes.node_ids)
        self._leaving: list[str] = []

    async def grow(self) -> None:
        for _ in range(3):
            self._serving.append(await asyncio.to_thread(self._nodes.add))
            print_event(f"{self._serving[-1]} has joined")
        await self._until(lambda shape: shape.is_settled)

    async def shrink(self) -> None:
        self._leaving = self._random.sample(self._serving, 3)
        for node in self._leaving:
            print_event(f"{node} is to leave")
            await self._drain(node)
        await self._until(lambda shape: shape.is_settled)

    async def _drain(self, node: str) -> None:
        """On a busy machine, an election may take longer than a drain waits for it."""
        async with asyncio.timeout(OPERATION_S_MAX):
            while True:
                try:
                    await self._client.reshape("drain", node)
                except InvalidArgument as refusal:
                    if "has no leader" not in str(refusal):
                        raise
                    await asyncio.sleep(0.2)
                else:
                    return

    async def remove_drained(self) -> None:
        """Removes the drained nodes."""
        for node in self._leaving:
            await asyncio.to_thread(self._nodes.remove, node)

    async def run_with_node_crash(
        self, change: Callable[[], Coroutine[object, object, None]]
    ) -> None:
        """Does `change`. While partitions move, a node is killed, and started again."""
        async with asyncio.TaskGroup() as group:
            group.create_task(change())
            await self._until(lambda shape: shape.moves > 0)
            await asyncio.sleep(self._random.uniform(0, 3))
            # Attach a second handle, because the first is busy in another thread.
            nodes = LocalCluster.attach(self._nodes.data_dir)
            victim = self._random.choice(self._serving)
            print_event(f"{victim} dies")
            await asyncio.to_thread(nodes.kill, victim)
            await asyncio.sleep(DOWN_S)
            await asyncio.to_thread(nodes.start, victim, wait=False)

    async def _until(self, condition: Callable[[Shape], bool]) -> None:
        async with asyncio.timeout(SETTLED_S_MAX):
            while (shape := (await self._client.status()).shape) is None or not condition(shape):
                await asyncio.sleep(0.1)


def print_event(event: str) -> None:
    print(f"{time.strftime('%H:%M:%S')} {event}", flush=True)


def records(seed: int) -> dict[bytes, bytes]:
    random = Random(seed)
    return {b"record/%06d" % each: random.randbytes(VALUE_BYTES) for each in range(RECORDS)}


@pytest.mark.parametrize("seed", range(SEED, SEED + PASSES))
async def test_scaling_from_three_nodes_to_six_and_back_fails_no_operation(
    seed: int, tmp_path: Path
) -> None:
    stored = records(seed)
    recorder = ChaosRecorder(tmp_path)
    with LocalCluster(3, data_dir=tmp_path / "cluster", settings=SETTINGS) as nodes:
        async with AsyncClient(nodes.endpoints, timeout_s=OPERATION_S_MAX) as client:
            await client.put_many(stored, timeout_s=SETTLED_S_MAX)
            register, counter, scan, lock = (WORKLOADS[name](b"") for name in WORKLOAD_NAMES)
            load = ChaosLoad(
                nodes.endpoints,
                DirectChannel,
                recorder,
                [*[register, counter, scan] * 10, lock],  # seldom a lock: its holders wait
                clients=CLIENTS,
                rate=RATE,
                seed=seed,
                timeout_s=OPERATION_S_MAX,
            )
            load.start()
            cluster = Cluster(nodes, client, Random(seed))
            await cluster.run_with_node_crash(cluster.grow)
            await cluster.run_with_node_crash(cluster.shrink)
            await cluster.remove_drained()
            load.raise_if_failed()
            await load.stop()
            assert await load.read_back(OPERATION_S_MAX)
            assert load.failure is None
            found = {key: value async for key, value in client.scan(prefix="record/")}
            assert found == stored
            assert len(nodes.node_ids) == 3
    recorder.close()
    print(f"{recorder.operations} operations, errors: {dict(recorder.errors)}")
    assert recorder.errors.keys() <= {"Fenced"}
    with (tmp_path / HISTORY_FILE).open(encoding="utf-8") as lines:
        judgement = judge(History.parse(lines, HISTORY_FILE), clients=CLIENTS)
    assert judgement.verdict is Verdict.FINE, judgement
