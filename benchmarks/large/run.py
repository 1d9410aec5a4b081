"""Measures three nodes on this machine that hold many keys with incompressible values.

steps:
  rates    puts and gets of random keys, in turns with a cluster of 10,000 keys: with the data in
           the page cache (warm), and evicted from it before each run (cold)
  restart  all nodes are killed and started again
  scans    each kind of scan reads all keys, in a process of its own
  rebuild  one node loses its data and copies it from the others
  join     a fourth node joins while a client writes, and is killed three times meanwhile
  scrub    all replicas are compared

example, which loads the keys only the first time:
  python -m benchmarks large --keys 10000000 --data-dir /var/tmp/large
"""

import os
from argparse import Namespace
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import replace
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from benchmarks.large.data import SETTLE_S, Dataset, cluster_with
from benchmarks.large.join import join
from benchmarks.large.page_cache import cached, evicted
from benchmarks.large.timed import COLUMNS, timed
from benchmarks.support.clients import kvstore_clients, measure
from benchmarks.support.local import pids, plan, wait_until_idle
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.procfs import peak_bytes
from benchmarks.support.report import Pairs, markdown_table, write_report
from kvstore import LocalCluster
from kvstore.parsing.values import parse_size
from kvstore.proof.bench.workloads import BenchOperation, BenchWorkload, KeyDistribution

STEPS: Final = ("rates", "restart", "scans", "rebuild", "join", "scrub")
FEW_KEYS: Final = 10_000
_WORKLOADS: Final = (
    BenchWorkload("puts", {BenchOperation.UPDATE: 1.0}, KeyDistribution.UNIFORM),
    BenchWorkload("gets", {BenchOperation.READ: 1.0}, KeyDistribution.UNIFORM),
)
_PAGE_CACHE: Final = {"warm": cached, "cold": evicted}
_WARM_UP_S: Final = 2.0
_PORTS_PER_CLUSTER: Final = 10
_SEEDS: Final = count()


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    args = _parse(arguments)
    data = Dataset(args.keys, args.value_bytes, args.partitions)
    # As a flag, the setting would be stored with the loaded cluster.
    os.environ["KVSTORE_MEMORY_BYTES"] = str(args.memory_bytes)
    with ExitStack() as cleanup:
        folder = args.data_dir or Path(cleanup.enter_context(TemporaryDirectory()))
        folder.mkdir(parents=True, exist_ok=True)
        shown = ("keys", "value_bytes", "partitions", "memory_bytes", "callers", "seconds", "pairs")
        about = machine_info(folder) | {name: getattr(args, name) for name in shown}
        with cluster_with(data, folder / "many", args.base_port) as cluster:
            tables = list(_run(cluster, data, folder, args))
    write_report(args.name, "Many keys", about, "\n".join(tables))


def _parse(arguments: Sequence[str]) -> Namespace:
    parser = parser_for("large", __doc__)
    add = parser.add_argument
    add("--keys", type=int, default=1_000_000, help="key count (1000000)")
    add("--value-bytes", type=int, default=256, help="size of a value (256)")
    add("--partitions", type=int, default=6, help="partition count (6)")
    add("--memory-bytes", type=parse_size, default="1GiB", help="memory per node (1GiB)")
    add("--steps", nargs="+", choices=STEPS, default=["rates", "join"], help="(rates join)")
    add("--page-cache", nargs="+", choices=_PAGE_CACHE, default=[*_PAGE_CACHE], help="(both)")
    add("--callers", type=int, default=256, help="tasks of one client (256)")
    add("--seconds", type=float, default=10.0, help="duration of a run (10)")
    add("--pairs", type=int, default=3, help="pairs of runs, for puts and for gets (3)")
    add("--data-dir", type=Path, help="keeps the loaded clusters here, for later runs")
    add("--base-port", type=int, help="first of 20 ports for newly loaded clusters (free ports)")
    return parser.parse_args(arguments)


def _run(cluster: LocalCluster, data: Dataset, folder: Path, args: Namespace) -> Iterator[str]:
    """Runs the chosen steps in the order of STEPS, and yields their tables."""
    for step in sorted(set(args.steps), key=STEPS.index):
        if step == "rates":
            table = _rates(cluster, data, folder, args)
        elif step == "join":
            table = _join(cluster, data)
        else:
            table = markdown_table(COLUMNS, list(timed(cluster, step, data.keys)))
        print(table, flush=True)
        yield table


def _rates(cluster: LocalCluster, data: Dataset, folder: Path, args: Namespace) -> str:
    port = args.base_port and args.base_port + _PORTS_PER_CLUSTER
    with cluster_with(replace(data, keys=FEW_KEYS), folder / "few", port) as small:
        rows = [
            _compare(workload, page_cache, cluster, small, args)
            for page_cache in args.page_cache
            for workload in _WORKLOADS
        ]
    columns = ("", f"{data.keys:,} keys", f"{FEW_KEYS:,} keys", "ratio", "range of the ratio")
    table = markdown_table((*columns, "nodes' CPU per operation (µs)"), rows)
    return f"{table}\nPeak memory of each node: {_peaks(cluster)} MiB.\n"


def _compare(
    workload: BenchWorkload,
    page_cache: str,
    large: LocalCluster,
    small: LocalCluster,
    args: Namespace,
) -> tuple[object, ...]:
    runs = []
    for _ in range(args.pairs):
        # Each run has its own seed, or it would find the keys of an earlier run in the caches.
        seed = next(_SEEDS)
        with _PAGE_CACHE[page_cache](large.data_dir):
            many = _measure(workload, large, args.keys, args, seed)
        runs.append((many, _measure(workload, small, FEW_KEYS, args, seed)))
    summary = Pairs(*zip(*runs, strict=True)).summary(("rate", "cpu_us"))
    rate, cpu = summary["rate"], summary["cpu_us"]
    return (
        f"{workload.name}, {page_cache}",
        f"{rate['first']:,.0f}/s",
        f"{rate['second']:,.0f}/s",
        f"{rate['ratio']:.2f}",
        f"{rate['ratio_min']:.2f} to {rate['ratio_max']:.2f}",
        f"{cpu['first']:.0f} and {cpu['second']:.0f}",
    )


def _measure(
    workload: BenchWorkload, cluster: LocalCluster, keys: int, args: Namespace, seed: int
) -> dict[str, Any]:
    """Runs one load, and waits for its compactions, which would slow down the next run."""
    load = plan(
        workload,
        args.callers,
        args.seconds,
        keys=keys,
        value_bytes=args.value_bytes,
        warm_up_s=_WARM_UP_S,
        seed=seed,
    )
    nodes = pids(cluster)
    found = measure(kvstore_clients(cluster.endpoints, load), _WARM_UP_S, args.seconds, nodes)
    wait_until_idle(nodes, SETTLE_S)
    rate, failures = found.outcome.operations_per_s, found.outcome.failures.total()
    print(f"{workload.name}, {keys:,} keys: {rate:,.0f}/s, {failures} failures", flush=True)
    return {"rate": rate, "cpu_us": 1e6 * found.server_cpu_s / max(1, found.outcome.operations)}


def _join(cluster: LocalCluster, data: Dataset) -> str:
    found = join(cluster, data)
    rows = [
        ("seconds", f"{found.seconds:.0f}"),
        ("kills of the new node", found.kills),
        ("puts meanwhile", f"{found.puts:,}"),
        ("its share of keys and values (MiB)", found.share_bytes >> 20),
        ("snapshots sent to it, with record headers and resends (MiB)", found.sent_bytes >> 20),
        ("sent ÷ share", f"{found.sent_bytes / found.share_bytes:.2f}"),
        ("reused after interruptions (MiB)", found.reused_bytes >> 20),
        ("peak memory of each node (MiB)", _peaks(cluster)),
        ("peak memory of the killed processes (MiB)", found.peak_bytes >> 20),
    ]
    return markdown_table(("a fourth node joins", ""), rows)


def _peaks(cluster: LocalCluster) -> str:
    return ", ".join(str(peak_bytes(pid) >> 20) for pid in pids(cluster))
