"""Loads many keys, and measures a restart, scans, and a node that has to copy everything.

Three nodes on this machine. All are killed after the load and started again. Then each kind of scan
reads all keys, in a process of its own. At last one node loses its data and takes them from the
others. Memory is the peak of each process in that step.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context
from typing import Any, Final

from benchmarks.support.local import pids, put_keys
from benchmarks.support.machine import facts
from benchmarks.support.options import parser_for
from benchmarks.support.procfs import forget_peak, peak_bytes
from benchmarks.support.report import markdown_table, write
from kvstore import AsyncClient, LocalCluster
from kvstore.local.waiting import wait_caught_up

SCANS: Final[dict[str, Callable[[AsyncClient], AsyncIterator[Any]]]] = {
    "scan": lambda client: client.scan(timeout_s=60),
    "scan in reverse": lambda client: client.scan(reverse=True, timeout_s=60),
    "consistent scan": lambda client: client.scan(consistent=True, timeout_s=60),
    "scan of keys": lambda client: client.scan_keys(timeout_s=60),
}
_COLUMNS: Final = ("", "seconds", "peak of a node (MiB)", "peak of the client (MiB)")
_CATCH_UP_S_MAX: Final = 600.0


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("large", __doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--value-bytes", type=int, default=256)
    parser.add_argument("--partitions", type=int, default=16)
    given = parser.parse_args(arguments)
    with LocalCluster(nodes=3, partitions=given.partitions) as cluster:
        about = facts(cluster.data_dir) | {
            name: getattr(given, name) for name in ("keys", "value_bytes", "partitions")
        }
        rows = []
        for row in run(cluster, given.keys, given.value_bytes):
            rows.append(row)
            print(*row, flush=True)
    table = markdown_table(_COLUMNS, rows)
    write(given.name, "Many keys", about, table)


def run(cluster: LocalCluster, keys: int, value_bytes: int) -> Iterator[tuple[object, ...]]:
    """A row for each step: what it took."""
    steps: dict[str, Callable[[], int | None]] = {
        "load": partial(put_keys, cluster.endpoints, keys, value_bytes),
        "restart after a kill of all nodes": partial(restart, cluster),
        **{name: partial(scan, cluster.endpoints, name, keys) for name in SCANS},
        "a node copies everything": partial(rebuild, cluster),
    }
    for what, work in steps.items():
        for pid in pids(cluster):
            forget_peak(pid)
        began_s = time.monotonic()
        client_bytes = work()
        took_s = time.monotonic() - began_s
        nodes_bytes = max(map(peak_bytes, pids(cluster)))
        yield what, f"{took_s:.1f}", _mib(nodes_bytes), _mib(client_bytes)


def restart(cluster: LocalCluster) -> None:
    """Returns when all partitions serve again."""
    for node in cluster.node_ids:
        cluster.kill(node)
    cluster.up()


def rebuild(cluster: LocalCluster) -> None:
    """One node loses its data; returns when it has caught up."""
    node = cluster.node_ids[-1]
    cluster.kill(node)
    shutil.rmtree(cluster.data_dir / node / "data")
    cluster.start(node, rejoin=True)
    wait_caught_up(cluster.endpoints, node, _CATCH_UP_S_MAX)


def scan(endpoints: str, name: str, keys: int) -> int:
    """Reads all keys in a new process; its peak of memory."""
    with ProcessPoolExecutor(1, get_context("spawn")) as processes:
        found, peak = processes.submit(_scan_here, endpoints, name).result()
    if found != keys:
        raise SystemExit(f"{name}: {found:,} keys of {keys:,}")
    return peak


def _scan_here(endpoints: str, name: str) -> tuple[int, int]:
    async def count() -> int:
        async with AsyncClient(endpoints) as client:
            found = 0
            async for _ in SCANS[name](client):
                found += 1
            return found

    return asyncio.run(count()), peak_bytes(os.getpid())


def _mib(amount: int | None) -> str:
    return "" if amount is None else str(amount >> 20)
