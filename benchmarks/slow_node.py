"""Takes CPU time from one of three saturated nodes, and measures the throughput that remains.

Each node gets `--share` of a core from a cgroup, as if it had a small machine of its own, which
needs root. Independent clients keep the nodes saturated. Then one node is throttled further, or
killed for comparison. Each case has a new cluster, and each round shuffles the cases.
"""

import argparse
import asyncio
import random
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack, ExitStack
from dataclasses import dataclass
from itertools import product
from statistics import median
from typing import Final

import uvloop

from benchmarks.support.cgroups import CpuQuota, cpu_quota
from benchmarks.support.conditions import CONDITIONS
from benchmarks.support.local import pids, put_keys, spread_leaders
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, write_report
from kvstore import AsyncClient, KVStoreError, LocalCluster
from kvstore.proof.bench.workloads import key_of

FAULTS: Final = {"quarter": 0.25, "tenth": 0.1, "dead": 0.0}
"""The part of its CPU time that the node keeps."""
CALLS: Final = ("put", "get")
_KEYS: Final = 5000
_VALUE: Final = bytes(256)
_WARM_UP_S: Final = 3.0
_WINDOW_S: Final = 5.0
_JUDGED_AT_S: Final = 15.0


@dataclass(frozen=True, slots=True)
class Result:
    """What one fault did to one cluster."""

    usual_per_s: float
    share: float
    """The throughput in the window that ends _JUDGED_AT_S after the fault, over the usual one."""
    leaders_left: int


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("slow-node", __doc__)
    parser.add_argument("--rounds", type=int, default=3, help="runs of each case (3)")
    parser.add_argument("--share", type=float, default=0.25, help="of a core, per node (0.25)")
    parser.add_argument("--period-ms", type=int, default=100, help="period of the quotas (100)")
    parser.add_argument("--clients", type=int, default=64, help="independent clients (64)")
    cases = [f"{call}-{fault}" for call, fault in product(CALLS, FAULTS)]
    parser.add_argument("--only", default=",".join(cases), help="cases (%(default)s)")
    args = parser.parse_args(arguments)
    results: dict[str, list[Result]] = {case: [] for case in args.only.split(",")}
    if unknown := results.keys() - cases:
        parser.error(f"there is no case {min(unknown)}")
    for number in range(args.rounds):
        for case in random.sample(list(results), len(results)):
            results[case].append(run(*case.split("-"), args=args))
            print(f"round {number + 1}, {case}: {results[case][-1]}", flush=True)
    columns = ("case", "usual calls/s", "share after 10 to 15 s", "range", "leaders left")
    about = machine_info() | {
        name: getattr(args, name) for name in ("rounds", "share", "period_ms", "clients")
    }
    table = markdown_table(columns, [_row(case, found) for case, found in results.items()])
    write_report(args.name, "A node that is short of CPU", about, table)


def _row(case: str, results: Sequence[Result]) -> tuple[object, ...]:
    shares = [each.share for each in results]
    return (
        case,
        round(median(each.usual_per_s for each in results)),
        f"{median(shares):.2f}",
        f"{min(shares):.2f} to {max(shares):.2f}",
        max(each.leaders_left for each in results),
    )


def run(call: str, fault: str, *, args: argparse.Namespace) -> Result:
    """Measures one case on a new cluster."""
    with LocalCluster(nodes=3) as cluster, ExitStack() as stack:
        put_keys(cluster.endpoints, _KEYS, len(_VALUE))
        spread_leaders(cluster)
        quotas = [stack.enter_context(cpu_quota(pid, args.period_ms)) for pid in pids(cluster)]
        for quota in quotas:
            quota.set(args.share)
        return uvloop.run(_measure(cluster, quotas[0], call, FAULTS[fault], args))


async def _measure(
    cluster: LocalCluster, quota: CpuQuota, call: str, kept: float, args: argparse.Namespace
) -> Result:
    calls, victim = 0, cluster.node_ids[0]

    async def keep_calling(client: AsyncClient) -> None:
        nonlocal calls
        while True:
            key = key_of(random.randrange(_KEYS))
            try:
                await (client.put(key, _VALUE) if call == "put" else client.get(key))
                calls += 1
            except KVStoreError:
                CONDITIONS.failed += 1

    async def rate_after(wait_s: float) -> float:
        await asyncio.sleep(wait_s)
        before, began_s = calls, time.monotonic()
        await asyncio.sleep(_WINDOW_S)
        return (calls - before) / (time.monotonic() - began_s)

    async with AsyncExitStack() as stack:
        for _ in range(args.clients):
            client = await stack.enter_async_context(AsyncClient(cluster.endpoints, timeout_s=30))
            stack.callback(asyncio.create_task(keep_calling(client)).cancel)
        usual_per_s = await rate_after(_WARM_UP_S)
        if kept:
            quota.set(kept * args.share)
        else:
            await asyncio.to_thread(cluster.kill, victim)
        share = await rate_after(_JUDGED_AT_S - _WINDOW_S) / usual_per_s
        leaders = [each.leader for each in (await client.status()).partitions]
    return Result(round(usual_per_s), round(share, 2), sum(each == victim for each in leaders))
