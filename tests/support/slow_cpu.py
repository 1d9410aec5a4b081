"""Real nodes under steady load, which a test can throttle."""

import asyncio
import random
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager, suppress

from kvstore import AsyncClient, KVStoreError
from kvstore.local.state import read_state
from kvstore.proof.chaos.hosts.throttle import Throttle
from tests.support.waiting import until


@asynccontextmanager
async def steady_load(endpoints, clients=8):
    """Independent clients put and get as fast as they can."""

    async def call(kv):
        while True:
            with suppress(KVStoreError):
                await kv.put(f"key/{random.randrange(1000)}", "x")
                await kv.get(f"key/{random.randrange(1000)}")

    async with AsyncExitStack() as stack:
        for _ in range(clients):
            kv = await stack.enter_async_context(AsyncClient(endpoints))
            stack.callback(asyncio.create_task(call(kv)).cancel)
        yield


def throttled(cluster, node, share=0.04):
    return Throttle(read_state(cluster.data_dir).nodes[node].process, share)


@contextmanager
def all_throttled(cluster, share):
    with ExitStack() as stack:
        for node in cluster.node_ids:
            stack.enter_context(throttled(cluster, node, share))
        yield


async def until_handed_over(kv, node):
    """Waits until the status blames the CPU of `node`, and other nodes lead all groups."""

    async def has_handed_over():
        with suppress(KVStoreError):
            status = await kv.status()
            [reason] = [each.unfit_reason for each in status.nodes if each.node_id == node]
            leaders = {each.leader for each in (status.meta, *status.partitions)}
            return "short of CPU" in (reason or "") and not leaders & {node, None}
        return False

    await until(has_handed_over, within_s=150, every_s=1)
