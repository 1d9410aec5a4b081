"""Measures how long nodes take to serve again after a crash, with many small log entries.

Three nodes on this machine. Each log entry holds one put of 256 bytes, which is the costliest case
per byte. The benchmark kills all nodes, starts them, and reads from every partition. It compares an
empty cluster, a crash right after the last put, and a crash after a pause.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final

from benchmarks.support.local import pids, wait_until_idle
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.procfs import cpu_seconds_of
from benchmarks.support.report import markdown_table, median_or_zero, write_report
from kvstore import Client, LocalCluster
from kvstore.cluster.partition.ranges import partition_of_hash
from kvstore.codec.routing import key_hash
from kvstore.proof.bench.workloads import key_of

NODES: Final = 3
PARTITIONS: Final = 16
VALUE: Final = bytes(256)
PAUSE_S: Final = 3.0


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("restart", __doc__)
    parser.add_argument("--entries", type=int, default=50_000, help="entries to write (50000)")
    parser.add_argument("--runs", type=int, default=3, help="runs per case (3)")
    args = parser.parse_args(arguments)
    cases = {
        "of an empty cluster": (0, 0.0),
        f"right after {args.entries:,} entries": (args.entries, 0.0),
        f"{PAUSE_S:g} s after {args.entries:,} entries": (args.entries, PAUSE_S),
    }
    found: dict[str, list[tuple[float, float]]] = {name: [] for name in cases}
    for _ in range(args.runs):
        for name, case in cases.items():
            found[name].append(_crash_after(*case))
    rows = [
        (name, *(f"{median_or_zero(column):.2f}" for column in zip(*runs, strict=True)))
        for name, runs in found.items()
    ]
    table = markdown_table(("crash", "serves after, s", "processor time of a node, s"), rows)
    write_report(args.name, "Restart after a crash", machine_info() | vars(args), table)


def _crash_after(entries: int, pause_s: float) -> tuple[float, float]:
    """Returns the seconds until all partitions serve again, and a node's CPU time until idle."""
    keys = {partition_of_hash(key_hash(key), PARTITIONS): key for key in map(key_of, range(1000))}
    items = dict.fromkeys(keys.values(), VALUE)
    with LocalCluster(nodes=NODES, partitions=PARTITIONS) as cluster:
        with Client(cluster.endpoints, timeout_s=60) as client:
            for _ in range(entries // PARTITIONS):
                client.put_many(items)
        time.sleep(pause_s)
        for node in cluster.node_ids:
            cluster.kill(node)
        began_s = time.monotonic()
        cluster.up()
        with Client(cluster.endpoints, timeout_s=60) as client:
            client.get_many(items)
        took_s = time.monotonic() - began_s
        nodes = pids(cluster)
        wait_until_idle(nodes)
        return took_s, cpu_seconds_of(nodes) / NODES
