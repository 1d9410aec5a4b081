"""Measures how many reads per second one thread gets from its client's near cache.

Runs three local nodes, and reads one key with a 256-byte value in loops of 300,000 reads. Reports
the best of five runs, by the thread's CPU time and by wall-clock time.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from typing import Final

from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, write_report
from kvstore import AsyncClient, Client, LocalCluster, Stale
from kvstore.client.consistency import Level

READS: Final = 300_000
RUNS: Final = 5
LEVELS: Final[dict[str, Level]] = {"session": "session", "Stale(5.0)": Stale(5.0)}
KEY: Final = b"near"
CACHE_BYTES: Final = 64 << 20


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    args = parser_for("near-cache", __doc__).parse_args(arguments)
    rows = []
    with LocalCluster(nodes=3) as cluster:
        for name, level in LEVELS.items():
            rows.append(
                (f"AsyncClient, {name}", *asyncio.run(_async_reads(cluster.endpoints, level)))
            )
            rows.append((f"Client, {name}", *_sync_reads(cluster.endpoints, level)))
    table = markdown_table(("reads", "per second of CPU time", "per second"), rows)
    write_report(args.name, "Reads from the near cache", machine_info(), table)


async def _async_reads(endpoints: str, level: Level) -> list[str]:
    async with AsyncClient(endpoints, near_cache_bytes=CACHE_BYTES) as kv:
        await kv.put(KEY, bytes(256))
        while (status := kv.near_cache_status()) is not None and not status.hits:
            await kv.get(KEY, consistency=level)
            await asyncio.sleep(0.01)
        runs = []
        for _ in range(RUNS):
            began = _times()
            for _ in range(READS):
                await kv.get(KEY, consistency=level)
            runs.append(began())
        return _best(runs)


def _sync_reads(endpoints: str, level: Level) -> list[str]:
    with Client(endpoints, near_cache_bytes=CACHE_BYTES) as kv:
        while (status := kv.near_cache_status()) is not None and not status.hits:
            kv.get(KEY, consistency=level)
            time.sleep(0.01)
        runs = []
        for _ in range(RUNS):
            began = _times()
            for _ in range(READS):
                kv.get(KEY, consistency=level)
            runs.append(began())
        return _best(runs)


def _times() -> Callable[[], tuple[float, float]]:
    """Returns a function that returns the CPU time and wall-clock time elapsed since this call."""
    cpu_s, wall_s = time.thread_time(), time.perf_counter()
    return lambda: (time.thread_time() - cpu_s, time.perf_counter() - wall_s)


def _best(runs: list[tuple[float, float]]) -> list[str]:
    return [f"{READS / min(column):,.0f}" for column in zip(*runs, strict=True)]
