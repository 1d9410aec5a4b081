"""What jumps between busy days cannot show: absences, an outage, and idleness in real time."""

import asyncio
import math
import time
from contextlib import suppress
from functools import partial

from kvstore import OutcomeUnknown, Unavailable
from tests.year.census import Censuses, Logs
from tests.year.deployment import NODES, PROCESSES, SEGMENT_BYTES, SERVICES, TIMEOUT_S, wait_until
from tests.year.jobs import http
from tests.year.run import Run

MONTH_DAYS = 30
_IDLE_GROWTH_MIN = 8


async def a_node_returns_after_a_month(run: Run) -> None:
    """The others have compacted their logs meanwhile, and a client has slept even longer."""
    cluster, kv = run.deployment.cluster, run.residents.kv
    await asyncio.to_thread(cluster.stop, "n3")
    steps = math.ceil(MONTH_DAYS / run.plan.step_days)
    for _ in range(steps):
        await run.work(0, max(run.plan.ballast_bytes, 3 * SEGMENT_BYTES // steps))
        run.clock.jump(MONTH_DAYS / steps)
    await asyncio.to_thread(cluster.start, "n3")
    await run.work(1)
    report = await kv.scrub(timeout_s=TIMEOUT_S)
    assert all(each.verdict == "agreed" for each in report), report


async def a_dead_node_is_replaced(run: Run, node: str) -> None:
    """The timer of `--replace-after` counts ticks, so this takes its real time."""
    kv = run.residents.kv

    async def holds_data() -> bool:
        cluster_map = await kv.cluster_map()
        ids = [each.replica for each in cluster_map.nodes if each.node_id == node]
        return any(id_ in each.replicas for each in cluster_map.partitions for id_ in ids)

    async def is_replaced() -> bool:
        return not await holds_data()

    await wait_until(holds_data, f"{node} has its share")
    await asyncio.to_thread(run.deployment.cluster.kill, node)
    await wait_until(is_replaced, f"the others have replaced {node}")


async def a_client_wakes_up(run: Run) -> None:
    """Its session was evicted long ago, and its certificate has been replaced."""
    assert await run.residents.sleeper.increment("sleeper") == 2


async def clients_retry_through_a_day_without_a_majority(run: Run) -> None:
    """Leaves only n1 running. Nothing may pile up in it, in the services or in the clients."""
    cluster, home = run.deployment.cluster, run.residents
    await run.wait_for_copies(time.monotonic())
    for node in NODES[1:]:
        await asyncio.to_thread(cluster.kill, node)

    async def retry() -> None:
        with suppress(Unavailable, OutcomeUnknown):
            await home.kv.put("outage", "value", timeout_s=0.1)
            raise AssertionError("a write has succeeded without a majority")

    async def give_up(call) -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(call, 0.1)

    censuses = Censuses(run.deployment, run.logs, "outage", ("n1", *SERVICES))
    for _ in range(3):
        for _ in range(run.plan.outage_jumps):
            calls = [retry() for _ in range(10)]
            calls += [give_up(home.redis.get("outage")), give_up(http(home, "GET /v1/kv/outage"))]
            await asyncio.gather(*calls)
            run.clock.jump(1 / (3 * run.plan.outage_jumps))
        await asyncio.sleep(0.5)
        censuses.take()
    await censuses.check(run.plan.growth_min)


async def the_cluster_is_stopped_for_a_month(run: Run) -> None:
    """Follows the outage. The nodes come back with the usual time between scrubs.

    n1 comes last, and so has to forward admin calls to the meta leader from now on.
    """
    cluster = run.deployment.cluster
    await asyncio.to_thread(cluster.stop, "n1")
    run.clock.jump(MONTH_DAYS)
    start = partial(asyncio.to_thread, cluster.start, settings={"scrub_interval_s": 21600})
    await start("n3", wait=False)
    await start("n2")
    await start("n1", wait=False)
    await asyncio.to_thread(cluster.wait_ready, TIMEOUT_S)
    await run.work(1)


async def the_cluster_idles(run: Run) -> None:
    """In real time, with all services attached, no process logs, and nothing grows."""
    run.clock.jump(1)  # the gateways forget the users who have left
    await run.work(0)
    counting = [_count_while_idle(run)] if run.plan.counts_idle_cluster else []
    await asyncio.gather(_wait_for_silence(run), *counting)
    run.deployment.check_services()


async def _wait_for_silence(run: Run) -> None:
    """The last work may still cause a line, but a periodic line never lets the silence last."""
    logs, idle_s = Logs(run.deployment), run.plan.idle_s
    began_s = logged_s = time.monotonic()
    while True:
        now_s = time.monotonic()
        if lines := [f"{name}: {line}" for name in PROCESSES for line in logs.new_lines(name)]:
            assert now_s < began_s + TIMEOUT_S, "an idle cluster logs:\n" + "\n".join(lines)
            logged_s = time.monotonic()
        elif now_s >= logged_s + idle_s:
            return
        await asyncio.sleep(1)


async def _count_while_idle(run: Run) -> None:
    censuses = Censuses(run.deployment, run.logs, "idleness", PROCESSES)
    for _ in range(3):
        await asyncio.sleep(run.plan.idle_s / 3)
        censuses.take()
    await censuses.check(_IDLE_GROWTH_MIN)
