"""Measures how cluster snapshots slow down writers, on three local nodes.

Callers put back to back: first alone, then while another process takes snapshots continuously.
Between the two runs of each pair, that process times single snapshots under the same load. Taking a
snapshot includes its write pause, so that time is an upper bound on the pause.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Executor, ProcessPoolExecutor
from multiprocessing import get_context

from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, median_or_zero, write_report
from kvstore import AsyncClient, Client, LocalCluster

_COLUMNS = (
    "callers",
    "puts/s alone",
    "puts/s beside snapshots",
    "ratio",
    "snapshots/s",
    "taking one, median (ms)",
    "longest (ms)",
)
_APART_S = 0.5
"""Snapshots that are this far apart are not throttled."""


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("snapshots", __doc__)
    parser.add_argument("--callers", default="1,64", help="caller counts (1,64)")
    parser.add_argument("--partitions", type=int, default=16, help="partition count (16)")
    parser.add_argument("--seconds", type=float, default=5.0, help="duration of a run (5)")
    parser.add_argument("--pairs", type=int, default=3, help="pairs of runs (3)")
    args = parser.parse_args(arguments)
    with (
        LocalCluster(3, partitions=args.partitions) as cluster,
        ProcessPoolExecutor(1, get_context("spawn")) as other,
    ):
        other.submit(_take, cluster.endpoints, 1.0, _APART_S).result()  # starts the process
        rows = [
            asyncio.run(_row(cluster.endpoints, other, int(callers), args.seconds, args.pairs))
            for callers in args.callers.split(",")
        ]
    write_report(
        args.name,
        "What snapshots cost",
        machine_info() | vars(args),
        markdown_table(_COLUMNS, rows),
    )


async def _row(
    endpoints: str, other: Executor, callers: int, seconds: float, pairs: int
) -> Sequence[object]:
    loop = asyncio.get_running_loop()
    alone, beside, taken, took_s = [], [], [], []
    async with AsyncClient(endpoints) as kv:

        async def run(job: Callable[..., list[float]], apart_s: float) -> tuple[float, list[float]]:
            running = loop.run_in_executor(other, job, endpoints, seconds, apart_s)
            puts = await asyncio.gather(*(_put(kv, each, running) for each in range(callers)))
            return sum(puts) / seconds, await running

        for _ in range(pairs):
            alone.append((await run(_idle, 0.0))[0])
            took_s += (await run(_take, _APART_S))[1]
            rate, snapshots = await run(_take, 0.0)
            beside.append(rate)
            taken.append(len(snapshots) / seconds)
    ratio = median_or_zero([one / two for one, two in zip(beside, alone, strict=True)])
    figures = (median_or_zero(taken), 1000 * median_or_zero(took_s), 1000 * max(took_s))
    rates = round(median_or_zero(alone)), round(median_or_zero(beside))
    return (callers, *rates, f"{ratio:.2f}", *(f"{each:.1f}" for each in figures))


async def _put(kv: AsyncClient, caller: int, until: asyncio.Future[list[float]]) -> int:
    """Puts until `until` is done, and returns the number of puts."""
    puts = 0
    while not until.done():
        await kv.put(f"key/{caller}/{puts % 100}", bytes(256))
        puts += 1
    return puts


def _idle(_endpoints: str, seconds: float, _apart_s: float) -> list[float]:
    time.sleep(seconds)
    return []


def _take(endpoints: str, seconds: float, apart_s: float) -> list[float]:
    """Takes snapshots for `seconds`, and returns how long each took."""
    took_s, end_s = [], time.monotonic() + seconds
    with Client(endpoints) as kv:
        while (began_s := time.monotonic()) < end_s:
            with kv.snapshot():
                took_s.append(time.monotonic() - began_s)
            time.sleep(apart_s)
    return took_s
