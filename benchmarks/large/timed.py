"""Measures the duration and the peak memory of a restart, scans, a rebuild and a scrub."""

import asyncio
import os
import shutil
import time
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context
from typing import Any, Final

from benchmarks.support.local import pids
from benchmarks.support.procfs import peak_bytes, reset_peak
from kvstore import AsyncClient, Client, LocalCluster
from kvstore.client.admin.scrub import ScrubVerdict
from kvstore.local.waiting import wait_caught_up

SCANS: Final[dict[str, Callable[[AsyncClient], AsyncIterator[Any]]]] = {
    "scan": lambda client: client.scan(timeout_s=60),
    "scan in reverse": lambda client: client.scan(reverse=True, timeout_s=60),
    "consistent scan": lambda client: client.scan(consistent=True, timeout_s=60),
    "scan of keys": lambda client: client.scan_keys(timeout_s=60),
}
COLUMNS: Final = ("", "seconds", "peak of a node (MiB)", "peak of the client (MiB)")
_CATCH_UP_S_MAX: Final = 3600.0


def timed(cluster: LocalCluster, step: str, keys: int) -> Iterator[tuple[object, ...]]:
    """Runs `step`, and yields a row of COLUMNS for each of its parts."""
    parts: dict[str, dict[str, Callable[[], int | None]]] = {
        "restart": {"restart after a kill of all nodes": partial(restart, cluster)},
        "scans": {name: partial(scan, cluster.endpoints, name, keys) for name in SCANS},
        "rebuild": {"a node copies everything": partial(rebuild, cluster)},
        "scrub": {"scrub": partial(scrub, cluster.endpoints)},
    }
    for what, work in parts[step].items():
        for pid in pids(cluster):
            reset_peak(pid)
        began_s = time.monotonic()
        client_bytes = work()
        took_s = time.monotonic() - began_s
        nodes_bytes = max(map(peak_bytes, pids(cluster)))
        yield what, f"{took_s:.1f}", _mib(nodes_bytes), _mib(client_bytes)


def scrub(endpoints: str) -> None:
    """Compares all replicas, and exits unless they agree."""
    with Client(endpoints, timeout_s=60) as client:
        others = [each for each in client.scrub() if each.verdict != ScrubVerdict.AGREED]
    if others:
        raise SystemExit(f"replicas do not agree: {others}")


def restart(cluster: LocalCluster) -> None:
    """Kills and restarts all nodes, and returns when all partitions serve again."""
    for node in cluster.node_ids:
        cluster.kill(node)
    cluster.up()


def rebuild(cluster: LocalCluster) -> None:
    """Deletes the data of one node, and returns when that node has caught up."""
    node = cluster.node_ids[-1]
    cluster.kill(node)
    shutil.rmtree(cluster.data_dir / node / "data")
    cluster.start(node, rejoin=True)
    wait_caught_up(cluster.endpoints, node, _CATCH_UP_S_MAX)


def scan(endpoints: str, name: str, keys: int) -> int:
    """Reads all keys in a new process, and returns the peak memory of that process."""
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
