"""Compares `Client` with `AsyncClient`: gets and puts by one caller, and by many threads or tasks.

Runs three local nodes, with 256-byte values and 1,000 keys per caller. The clients run in turn, so
that changes in the machine's speed cancel out. The last two columns are medians over pairs of runs.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle
from typing import Final

from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, median_or_zero, write_report
from kvstore import AsyncClient, Client, LocalCluster

VALUE: Final = bytes(256)
KEYS: Final = 1000
Latencies = list[float]
"""The latencies of all callers in one run, in seconds."""


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("threads", __doc__)
    parser.add_argument("--callers", default="1,32", help="caller counts (1,32)")
    parser.add_argument("--pairs", type=int, default=7, help="pairs of runs per case (7)")
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of a run (3)")
    args = parser.parse_args(arguments)
    rows = []
    with LocalCluster(nodes=3) as cluster:
        for operation in ("get", "put"):
            for callers in map(int, args.callers.split(",")):
                runs: dict[bool, list[Latencies]] = {False: [], True: []}
                for pair in range(args.pairs):
                    for by_threads in (False, True) if pair % 2 else (True, False):
                        run = _by_threads if by_threads else _by_tasks
                        found = run(cluster.endpoints, operation, callers, args.seconds)
                        runs[by_threads].append(sorted(found))
                rows.append((operation, callers, *_cells(runs[False], runs[True], args.seconds)))
    columns = ("", "callers", "AsyncClient", "Client", "ratio of rates", "ratio of p50")
    table = markdown_table(columns, rows)
    write_report(args.name, "Threads and tasks", machine_info() | vars(args), table)


def _cells(tasks: list[Latencies], threads: list[Latencies], seconds: float) -> Sequence[str]:
    def formatted(runs: list[Latencies]) -> str:
        median_ms = 1000 * median_or_zero([each[len(each) // 2] for each in runs])
        return (
            f"{median_or_zero([len(each) / seconds for each in runs]):,.0f}/s, {median_ms:.2f} ms"
        )

    pairs = list(zip(tasks, threads, strict=True))
    rates = median_or_zero([len(two) / len(one) for one, two in pairs])
    medians = median_or_zero([two[len(two) // 2] / one[len(one) // 2] for one, two in pairs])
    return formatted(tasks), formatted(threads), f"{rates:.2f}", f"{medians:.2f}"


def _keys(caller: int) -> Iterator[bytes]:
    return cycle([b"%d/%d" % (caller, number) for number in range(KEYS)])


def _by_tasks(endpoints: str, operation: str, callers: int, seconds: float) -> Latencies:
    found: Latencies = []

    async def call(client: AsyncClient, keys: Iterator[bytes], until_s: float) -> None:
        began_s = time.perf_counter()
        while began_s < until_s:
            key = next(keys)
            await (client.get(key) if operation == "get" else client.put(key, VALUE))
            ended_s = time.perf_counter()
            found.append(ended_s - began_s)
            began_s = ended_s

    async def load() -> None:
        async with AsyncClient(endpoints) as client:
            await client.put("first", VALUE)
            until_s = time.perf_counter() + seconds
            await asyncio.gather(*(call(client, _keys(each), until_s) for each in range(callers)))

    asyncio.run(load())
    return found


def _by_threads(endpoints: str, operation: str, callers: int, seconds: float) -> Latencies:
    found: Latencies = []

    def call(client: Client, keys: Iterator[bytes], until_s: float) -> None:
        began_s = time.perf_counter()
        while began_s < until_s:
            key = next(keys)
            _ = client.get(key) if operation == "get" else client.put(key, VALUE)
            ended_s = time.perf_counter()
            found.append(ended_s - began_s)
            began_s = ended_s

    with Client(endpoints) as client, ThreadPoolExecutor(callers) as threads:
        client.put("first", VALUE)
        until_s = time.perf_counter() + seconds
        for each in [threads.submit(call, client, _keys(n), until_s) for n in range(callers)]:
            each.result()
    return found
