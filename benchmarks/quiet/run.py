"""Measures what each node costs under a small team's load, beside etcd if that is installed.

The load is a lock every 5 s, five registrations, a session with a TTL every 2 s, a watcher, a
short-lived command every 10 s, and a job every 5 s through the Redis gateway. etcd gets the same
load, except for the jobs. Both stores also hold data that never change.

Exits with code 1 if a request to kvstore fails, or if a figure of one of its nodes keeps growing.
RocksDB's memtables and block cache are bounded, but take days to fill under this load. So the check
for leaks uses `other_mib`: the resident memory, less the most that these buffers have held.
"""

import shutil
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from statistics import mean
from typing import Final

from benchmarks.etcd.cluster import EtcdCluster
from benchmarks.quiet.loads import Task, etcd_load, kvstore_load, queue_load
from benchmarks.soak import SAMPLES_MIN, trends
from benchmarks.support import procfs
from benchmarks.support.conditions import CONDITIONS
from benchmarks.support.local import pids
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, write_report
from kvstore import Client, LocalCluster

LIMITS: Final = {"written_mib_per_h": 0.25, "other_mib": 0.05, "files": 0.10, "open_files": 0.10}
"""The allowed growth of each figure from the second third of the run to the last."""
_BUFFERS: Final = ("kvstore_engine_memtable_bytes", "kvstore_engine_block_cache_bytes")
_SETTLE_S: Final = 20
"""The load runs for this long before the first sample, while the nodes store the initial data."""
_COLUMNS: Final = ("node", "MiB written an hour", "% of a core", "MiB of memory", "files", "grows")


@dataclass(slots=True)
class MeasuredNode:
    """The process of one node, and its figures for each interval."""

    name: str
    pid: int
    folder: Path
    buffer_bytes: Callable[[], float] = lambda: 0
    samples: list[dict[str, float]] = field(default_factory=list)
    _counters: tuple[float, int, float] = (0.0, 0, 0.0)
    _buffer_bytes_max: float = 0
    """Memory that a flush frees stays resident, and the next memtable uses it again."""

    def begin_interval(self) -> None:
        """Reads the counters with which the next sample is compared."""
        self._counters = (
            time.monotonic(),
            procfs.written_bytes(self.pid),
            procfs.cpu_seconds(self.pid),
        )

    def sample(self) -> dict[str, float]:
        """Records and returns the figures of the current interval, and begins the next one."""
        before = self._counters
        self.begin_interval()
        seconds, written, cpu_s = (
            now - then for now, then in zip(self._counters, before, strict=True)
        )
        self._buffer_bytes_max = max(self._buffer_bytes_max, self.buffer_bytes())
        resident = procfs.resident_bytes(self.pid)
        self.samples.append(
            {
                "written_mib_per_h": round(written / 2**20 / seconds * 3600, 1),
                "cpu_percent": round(100 * cpu_s / seconds, 2),
                "memory_mib": round(resident / 2**20, 1),
                "other_mib": round((resident - self._buffer_bytes_max) / 2**20, 1),
                "files": procfs.disk_usage(self.folder)[0],
                "open_files": procfs.open_files(self.pid),
            }
        )
        return self.samples[-1]

    @property
    def growing(self) -> list[str]:
        """The figures that have grown by more than LIMITS allows."""
        return [trend.field for trend in trends(self.samples, LIMITS) if not trend.is_flat]

    def row(self) -> tuple[object, ...]:
        """Returns the means of the rates, and the last values of the other figures."""
        written, cpu = (
            mean(sample[name] for sample in self.samples)
            for name in ("written_mib_per_h", "cpu_percent")
        )
        last, growing = self.samples[-1], ", ".join(self.growing) or "nothing"
        return self.name, f"{written:.0f}", f"{cpu:.1f}", last["memory_mib"], last["files"], growing


def buffer_bytes(kv: Client, node_id: str) -> float:
    """Returns the memory of a node's memtables and block cache."""
    (metrics,) = (each for each in kv.node_metrics() if each.node_id == node_id)
    return sum(map(metrics.total, _BUFFERS))


def run_tasks(store: str, tasks: Sequence[Task], seconds: range) -> int:
    """Runs the tasks that are due in each of `seconds`, in real time. Returns how many failed."""
    failures, began_s = 0, time.monotonic()
    for passed, second in enumerate(seconds, 1):
        for task in tasks:
            try:
                if second % task.every_s == 0:
                    task.run(second)
            except Exception as problem:
                failures += 1
                print(f"{store}: {task.name} failed in second {second}: {problem!r}", flush=True)
        time.sleep(max(0.0, began_s + passed - time.monotonic()))
    return failures


def measure(
    loads: Mapping[str, Sequence[Task]], nodes: Sequence[MeasuredNode], seconds: int, sample_s: int
) -> Counter[str]:
    """Runs the stores' loads side by side, and prints each sample. Returns failures by store."""
    failures = Counter(dict.fromkeys(loads, 0))
    with ThreadPoolExecutor(len(loads)) as pool:

        def run(interval: range) -> None:
            runs = {store: pool.submit(run_tasks, store, loads[store], interval) for store in loads}
            failures.update({store: each.result() for store, each in runs.items()})

        run(range(_SETTLE_S))
        for node in nodes:
            node.begin_interval()
        for end in range(sample_s, seconds + 1, sample_s):
            run(range(_SETTLE_S + end - sample_s, _SETTLE_S + end))
            for node in nodes:
                print(f"{end} s, {node.name}:", *(f"{k}={v:g}" for k, v in node.sample().items()))
            print(f"{end} s, failures: {dict(failures)}", flush=True)
    return failures


def main(arguments: Sequence[str]) -> int:
    """Runs the benchmark, and returns its exit code."""
    parser = parser_for("quiet", __doc__)
    parser.add_argument("--seconds", type=int, default=7200, help="total duration (7200)")
    parser.add_argument("--sample-seconds", type=int, default=300, help="sample interval (300)")
    parser.add_argument("--megabytes", type=int, default=40, help="data that never change (40)")
    parser.add_argument("--no-jobs", action="store_true", help="give both stores the same load")
    args = parser.parse_args(arguments)
    if args.seconds // args.sample_seconds < SAMPLES_MIN:
        parser.error(f"a trend needs {SAMPLES_MIN} samples: lower --sample-seconds")
    with ExitStack() as stack:
        cluster = stack.enter_context(LocalCluster(nodes=3))
        about = machine_info(cluster.data_dir) | vars(args)
        kv = stack.enter_context(Client(cluster.endpoints, timeout_s=30))
        ours = [
            MeasuredNode(
                f"kvstore {name}", pid, cluster.data_dir / name, partial(buffer_bytes, kv, name)
            )
            for name, pid in zip(cluster.node_ids, pids(cluster), strict=True)
        ]
        nodes = list(ours)
        loads = {"kvstore": stack.enter_context(kvstore_load(cluster.endpoints, args.megabytes))}
        if not args.no_jobs:
            loads["kvstore"] += stack.enter_context(queue_load(cluster.start_redis(timeout_s=30)))
        if shutil.which("etcd"):
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            etcd = stack.enter_context(EtcdCluster(folder))
            loads["etcd"] = stack.enter_context(etcd_load(etcd.addresses[0], args.megabytes))
            for number, pid in enumerate(etcd.pids, 1):
                nodes.append(MeasuredNode(f"etcd n{number}", pid, folder / f"n{number}"))
        failures = measure(loads, nodes, args.seconds, args.sample_seconds)
    CONDITIONS.failed += sum(failures.values())
    about |= {f"failures of {store}": count for store, count in failures.items()}
    table = markdown_table(_COLUMNS, [node.row() for node in nodes])
    write_report(args.name, "Quiet use", about, table)
    return int(failures["kvstore"] > 0 or any(node.growing for node in ours))
