"""The guarantees hold for clients in every language, directly and behind each proxy."""

# ruff: noqa: T201 - `make chaos-proxies` shows the figures
from __future__ import annotations

import asyncio
import signal
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import grpc.aio
import pytest

from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.generated.kvstore.v1.kv_pb2_grpc import KVStub
from kvstore.proof.chaos.mesh import both_ways
from tests.net.http2.support import OPTIONS
from tests.proxies.load import TAG, Load, checked_load
from tests.proxies.programs import LANGUAGES
from tests.proxies.rig import NODES, SETUPS, Rig, running
from tests.support.waiting import until

pytestmark = pytest.mark.process


def others(node: str) -> list[str]:
    return [each for each in NODES if each != node]


@asynccontextmanager
async def surviving_watch(rig: Rig, node: str) -> AsyncIterator[None]:
    """Checks that one Watch call at `node` lasts through the block."""
    async with grpc.aio.insecure_channel(rig.listen[node], OPTIONS) as channel:
        stream = KVStub(channel).Watch(pb.WatchRequest(prefix=b"survivor"))
        await stream.read()
        yield
        await rig.judge.put(f"survivor{TAG}", "")
        while not (await stream.read()).changes:
            pass


async def lose_responses(rig: Rig, _load: Load, node: str) -> None:
    rig.responses[node].cut()
    await asyncio.sleep(0.2)
    with rig.hidden(node):
        await asyncio.sleep(1)
    rig.responses[node].clear()


async def kill(rig: Rig, _load: Load, node: str) -> None:
    async with surviving_watch(rig, others(node)[0]):
        rig.responses[node].cut()
        await asyncio.sleep(0.2)
        rig.kill(node)
        rig.links[node].reset()
        await asyncio.sleep(0.05)
        rig.responses[node].clear()
    rig.start(node)


async def pause(rig: Rig, _load: Load, node: str) -> None:
    async with surviving_watch(rig, others(node)[0]):
        rig.processes[node].send_signal(signal.SIGSTOP)
        await asyncio.sleep(3)
    rig.processes[node].send_signal(signal.SIGCONT)


async def cut_off(rig: Rig, load: Load, node: str) -> None:
    with rig.hidden(*others(node)):  # drives the followers to `node`
        await load.reach_followers(*LANGUAGES)
    async with surviving_watch(rig, others(node)[0]):
        await rig.mesh.cut([pair for each in others(node) for pair in both_ways(node, each)])
        took_s = await load.reach_followers(*load.followers)
        print(f"{rig.setup}: the followers at the cut-off {node} were {took_s:.1f} s late")
        assert took_s < 15
    await rig.mesh.clear()


async def restart_proxy(rig: Rig, _load: Load, _node: str) -> None:
    """Without a proxy, this still resets all connections of the clients."""
    rig.proxy.close()
    with rig.hidden(*NODES):
        await asyncio.sleep(0.3)
    rig.start_proxy()


async def restart_gracefully(rig: Rig) -> None:
    for node in NODES:
        rig.processes[node].terminate()
        assert await asyncio.to_thread(rig.processes[node].wait) == 0
        rig.start(node)
        await rig.recovered()


async def progress(load: Load, operations: int) -> None:
    wanted = load.operations + operations
    await until(lambda: load.operations >= wanted, within_s=120, every_s=0.1)


async def run_round(rig: Rig, load: Load, operations_between: int) -> None:
    """Injects each fault once, at the leader of the busiest partition."""
    for fault in (lose_responses, kill, pause, restart_proxy, cut_off):
        await progress(load, operations_between)
        receipts = []
        await rig.judge.put(TAG, "", receipts=receipts)
        await fault(rig, load, receipts[0].node)
        await rig.recovered()


async def test_the_guarantees_hold_through_one_round_of_faults(tmp_path: Path) -> None:
    async with running(tmp_path, "haproxy-http") as rig, checked_load(rig) as load:
        await run_round(rig, load, 100)


@pytest.mark.chaos
@pytest.mark.timeout(900)
@pytest.mark.parametrize("setup", SETUPS)
async def test_the_guarantees_hold_through_twenty_faults(setup: str, tmp_path: Path) -> None:
    async with running(tmp_path, setup) as rig, checked_load(rig) as load:
        load.slowest_s = 0
        await restart_gracefully(rig)
        await progress(load, 250)
        print(f"{setup}: the slowest call of a rolling restart took {load.slowest_s:.1f} s")
        assert load.slowest_s < 5, "a call with the default timeout would have failed"
        for _ in range(4):
            await run_round(rig, load, 250)
    print(
        f"{setup}: {load.operations} writes, {load.counters.total()} increments by recipe,"
        f" {len(load.invoices)} invoices, {load.fenced} fenced; {Counter(load.outcomes.values())}"
    )
    assert load.operations >= 5000
    assert load.fenced
