"""Overwrites random keys of a large cluster without a pause, so that deep compactions take part.

Prints a row for each minute. Cells with several figures have one for each node. Exits with code 1
if a minute has less than half the median rate, or if a node exceeds its --memory-bytes.

example, which shares the loaded keys with the benchmark large:
  python -m benchmarks sustained --data-dir /var/tmp/large
"""

import asyncio
import os
from argparse import Namespace
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Final

from benchmarks.large.data import Dataset, cluster_with
from benchmarks.large.engine_log import EngineActivity, EngineLog
from benchmarks.support.conditions import CONDITIONS
from benchmarks.support.local import ElectionTally, pids, plan, spread_leaders
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.procfs import peak_bytes, reset_peak
from benchmarks.support.report import markdown_table, write_report
from kvstore import AsyncClient, KVStoreError, LocalCluster
from kvstore.parsing.values import parse_size
from kvstore.proof.bench.load import LoadRunner
from kvstore.proof.bench.outcome import quantiles_ms
from kvstore.proof.bench.workloads import PUT
from kvstore.system.machine import new_event_loop

COLUMNS: Final = (
    *("minute", "puts/s", "slowest second", "p99 (ms)", "failures", "elections"),
    *("peak memory (MiB)", "most files in level 0", "most pending compaction (MiB)"),
    *("stalls", "seconds refusing writes", "compacted (MiB)", "into the deepest level (MiB)"),
    "files per level of n1",
)
_GAUGES: Final = ("kvstore_engine_level0_files", "kvstore_engine_compaction_pending_bytes")
_SAMPLE_EVERY_S: Final = 1.0


@dataclass(slots=True)
class Minute:
    """The figures of one interval of the load."""

    rate: float = 0.0
    slowest_second: int = 0
    p99_ms: float = 0.0
    failures: int = 0
    elections: int = 0
    memory_bytes: Sequence[int] = ()
    """The peak of each node; 0 for a node that has exited."""
    engines: Sequence[EngineActivity] = ()
    highest: Counter[tuple[str, str]] = field(default_factory=Counter)
    """The highest sample of each gauge, by gauge and node."""
    refusing_s: Counter[str] = field(default_factory=Counter)

    def row(self, number: int, nodes: Sequence[str]) -> tuple[object, ...]:
        """Returns a row of COLUMNS."""
        level0, pending = ([self.highest[gauge, node] for node in nodes] for gauge in _GAUGES)
        return (
            *(number, f"{self.rate:,.0f}", f"{self.slowest_second:,}", f"{self.p99_ms:.0f}"),
            *(self.failures, self.elections, _mib(self.memory_bytes), _each(level0), _mib(pending)),
            _each(engine.stalls for engine in self.engines),
            _each(self.refusing_s[node] for node in nodes),
            _mib(engine.compacted_bytes for engine in self.engines),
            _mib(engine.deepest_bytes for engine in self.engines),
            _each(self.engines[0].files_per_level),
        )


def _each(figures: Iterable[int]) -> str:
    return " ".join(map(str, figures))


def _mib(amounts: Iterable[int]) -> str:
    return _each(amount >> 20 for amount in amounts)


def verdict(minutes: Sequence[Minute], memory_bytes: int) -> tuple[bool, str]:
    """Returns whether the rate and the memory kept within their limits, and a summary."""
    rates = [minute.rate for minute in minutes]
    peaks = [peak for minute in minutes for peak in minute.memory_bytes]
    checks = {
        "a minute had less than half the median rate": min(rates) * 2 < median(rates),
        "a node exceeded its memory": max(peaks) > memory_bytes,
        "a node exited": min(peaks) == 0,
        "no put succeeded in most minutes": median(rates) == 0,
    }
    problems = [problem for problem, is_found in checks.items() if is_found]
    return not problems, (
        f"The median minute had {median(rates):,.0f} puts/s, and the slowest {min(rates):,.0f}."
        f" The peak memory of a node was {max(peaks) >> 20} of {memory_bytes >> 20} MiB."
        f" Failures: {sum(minute.failures for minute in minutes)}."
        f" Elections: {sum(minute.elections for minute in minutes)}."
        f" Verdict: {'; '.join(problems) or 'fine'}.\n"
    )


def main(arguments: Sequence[str]) -> int:
    """Runs the benchmark with these command-line arguments, and returns the exit code."""
    args = _parse(arguments)
    data = Dataset(args.keys, args.value_bytes, args.partitions)
    os.environ["KVSTORE_MEMORY_BYTES"] = str(args.memory_bytes)
    minutes: list[Minute] = []
    with ExitStack() as cleanup:
        folder = args.data_dir or Path(cleanup.enter_context(TemporaryDirectory()))
        folder.mkdir(parents=True, exist_ok=True)
        shown = ("keys", "value_bytes", "partitions", "memory_bytes", "callers", "minute_seconds")
        about = machine_info(folder) | {name: getattr(args, name) for name in shown}
        cluster = cleanup.enter_context(cluster_with(data, folder / "many", args.base_port))
        spread_leaders(cluster)
        try:
            with asyncio.Runner(loop_factory=new_event_loop) as runner:
                runner.run(_run(cluster, args, minutes))
        finally:
            if minutes:  # an interrupted run keeps what it has measured
                rows = [each.row(at, cluster.node_ids) for at, each in enumerate(minutes, 1)]
                summary = verdict(minutes, args.memory_bytes)[1]
                tables = f"{markdown_table(COLUMNS, rows)}\n{summary}"
                write_report(args.name, "Sustained writes", about, tables)
    return 0 if verdict(minutes, args.memory_bytes)[0] else 1


def _parse(arguments: Sequence[str]) -> Namespace:
    parser = parser_for("sustained", __doc__)
    add = parser.add_argument
    add("--minutes", type=int, default=30, help="duration (30)")
    add("--minute-seconds", type=float, default=60.0, help="shorter minutes, for a trial (60)")
    add("--keys", type=int, default=10_000_000, help="key count (10000000)")
    add("--value-bytes", type=int, default=256, help="size of a value (256)")
    add("--partitions", type=int, default=6, help="partition count (6)")
    add("--memory-bytes", type=parse_size, default="1GiB", help="memory per node (1GiB)")
    add("--callers", type=int, default=256, help="tasks of one client (256)")
    add("--data-dir", type=Path, help="keeps the loaded cluster here, for later runs")
    add("--base-port", type=int, help="first of 3 ports for a newly loaded cluster (free ports)")
    args = parser.parse_args(arguments)
    if args.minutes < 1:
        parser.error("--minutes must be at least 1")
    return args


async def _run(cluster: LocalCluster, args: Namespace, minutes: list[Minute]) -> None:
    """Runs the load, and appends each minute to `minutes` as it ends."""
    nodes, processes = cluster.node_ids, await asyncio.to_thread(pids, cluster)
    logs = [EngineLog(cluster.data_dir / node) for node in nodes]
    print(markdown_table(COLUMNS, []), end="", flush=True)
    async with AsyncClient(cluster.endpoints) as client, AsyncClient(cluster.endpoints) as observer:
        tally = ElectionTally(await observer.status())
        for number in range(1, args.minutes + 1):
            minute = Minute()
            sampling = asyncio.create_task(_sample(observer, tally, minute))
            await _put_for_a_minute(client, args, number, minute)
            sampling.cancel()
            minute.memory_bytes = [_peak_since_last(pid) for pid in processes]
            minute.engines = [log.since_last() for log in logs]
            minutes.append(minute)
            print(f"| {' | '.join(map(str, minute.row(number, nodes)))} |", flush=True)


async def _put_for_a_minute(
    client: AsyncClient, args: Namespace, seed: int, minute: Minute
) -> None:
    seconds = args.minute_seconds
    load = plan(PUT, args.callers, seconds, keys=args.keys, value_bytes=args.value_bytes, seed=seed)
    outcome = CONDITIONS.count(await LoadRunner(load).run(load.operation_sources(client)))
    minute.rate, minute.failures = outcome.operations_per_s, outcome.failures.total()
    minute.slowest_second = min(outcome.per_second[: max(1, int(seconds))])
    minute.p99_ms = quantiles_ms(outcome.latencies())["p99_ms"]


async def _sample(observer: AsyncClient, tally: ElectionTally, minute: Minute) -> None:
    """Adds the nodes' gauges and elections to `minute`, until it is cancelled."""
    while True:
        await asyncio.sleep(_SAMPLE_EVERY_S)
        with suppress(KVStoreError):
            minute.elections += tally.since_last(await observer.status())
            for node in await observer.node_metrics():
                minute.refusing_s[node.node_id] += int(node.total("kvstore_engine_refusing"))
                samples = {(gauge, str(node.node_id)): int(node.total(gauge)) for gauge in _GAUGES}
                minute.highest |= Counter(samples)


def _peak_since_last(pid: int) -> int:
    try:
        peak = peak_bytes(pid)
        reset_peak(pid)
    except LookupError, OSError:
        return 0
    return peak
