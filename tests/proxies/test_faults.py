"""The guarantees hold for clients in every language, directly and behind each proxy."""

# ruff: noqa: T201 - `make chaos-proxies` shows the figures
import asyncio
import signal
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import grpc.aio
import pytest

from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.generated.kvstore.v1.kv_pb2_grpc import KVStub
from kvstore.proof.chaos.mesh import both_ways
from kvstore.server.service.kv.watch_outages import FAILOVER_S_MIN
from tests.net.http2.support import OPTIONS
from tests.proxies.load import TAG, Load, checked_load
from tests.proxies.programs import LANGUAGES
from tests.proxies.rig import NODES, SETUPS, Rig, running
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]  # includes compiling grpc-go


def others(node: str) -> list[str]:
    return [each for each in NODES if each != node]


@asynccontextmanager
async def surviving_watch(rig: Rig, node: str) -> AsyncIterator[None]:
    """Checks that one Watch call at `node` outlasts the failover that the block begins."""
    async with grpc.aio.insecure_channel(rig.listen[node], OPTIONS) as channel:
        stream = KVStub(channel).Watch(pb.WatchRequest(prefix=b"survivor"))
        await stream.read()
        yield
        began_s = time.monotonic()
        await rig.judge.count(prefix="survivor")
        await rig.judge.put(f"survivor{TAG}", "")
        if (took_s := time.monotonic() - began_s) > FAILOVER_S_MIN - 1:
            print(f"{rig.setup}: a failover of {took_s:.1f} s is an outage, and may end a Watch")
            return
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
    rig.processes[node].send_signal(signal.SIGCONT)


async def cut_off(rig: Rig, load: Load, node: str) -> None:
    with rig.hidden(*others(node)):  # drives the followers to `node`
        await load.reach_followers(*LANGUAGES)
    async with surviving_watch(rig, others(node)[0]):
        await rig.mesh.cut([pair for each in others(node) for pair in both_ways(node, each)])
        following = asyncio.create_task(load.reach_followers(*load.followers))
    load.follower_delays_s.append(await following)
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
    assert max(load.follower_delays_s) < 30  # twice the promise, for a busy machine


@pytest.mark.chaos
@pytest.mark.timeout(1800)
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
        f" {len(load.invoices)} invoices, {load.fenced} fenced; {Counter(load.outcomes.values())};"
        f" followers at a cut-off node were up to {max(load.follower_delays_s):.1f} s late"
    )
    assert load.operations >= 5000
    assert load.fenced
    assert max(load.follower_delays_s) < 15
