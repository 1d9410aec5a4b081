"""Compares `kvstore import` from Redis with the import of the same small keys from a file.

Each import goes into a new local cluster. CPU time is that of the command, the nodes and Redis
together. The second run from Redis finds nothing to copy. Needs redis-server.

The exit code is 1 if the import from Redis has less than a quarter of the file's rate.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from redis import Redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.procfs import cpu_seconds
from benchmarks.support.report import markdown_table, write_report
from kvstore import LocalCluster
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports

_KEYS_PER_CALL = 10_000
_VALUE = "v" * 100


class _Run(NamedTuple):
    seconds: float
    cpu_s: float
    memory_mib: float


def main(arguments: Sequence[str]) -> int:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("redis-import", __doc__)
    parser.add_argument("--keys", type=int, default=1_000_000, help="keys to import (1000000)")
    parser.add_argument("--nodes", type=int, default=3, help="nodes of the cluster (3)")
    args = parser.parse_args(arguments)
    with TemporaryDirectory() as folder, _redis(folder, args.keys) as (url, pid):
        file = Path(folder, "keys.jsonl")
        with file.open("w", encoding="utf-8") as rows:
            for number in range(args.keys):
                print(json.dumps({"key": f"redis/0/key:{number}", "value": _VALUE}), file=rows)
        with LocalCluster(args.nodes) as cluster:
            about = machine_info(cluster.data_dir) | vars(args)
            runs = {"a file": _import(cluster, str(file), pid)}
        with LocalCluster(args.nodes) as cluster:
            runs["Redis"] = _import(cluster, url, pid)
            runs["Redis again"] = _import(cluster, url, pid)
    table = markdown_table(
        ("import from", "keys per second", "CPU µs per key", "command's peak memory, MiB"),
        [
            (name, f"{args.keys / seconds:,.0f}", f"{cpu_s / args.keys * 1e6:.1f}", f"{mib:.0f}")
            for name, (seconds, cpu_s, mib) in runs.items()
        ],
    )
    write_report(args.name, "An import from Redis", about, table)
    return int(runs["Redis"].seconds > 4 * runs["a file"].seconds)


@contextmanager
def _redis(folder: str, keys: int) -> Iterator[tuple[str, int]]:
    """Yields the URL and the process id of a Redis with `keys` keys."""
    (port,) = free_ports(HOST, 1)
    line = ["redis-server", "--bind", HOST, "--port", str(port), "--save", ""]
    with subprocess.Popen(line, cwd=folder, stdout=subprocess.DEVNULL) as server:
        try:
            with Redis(HOST, port, retry=Retry(ConstantBackoff(0.1), 100)) as client:
                for start in range(0, keys, _KEYS_PER_CALL):
                    numbers = range(start, min(start + _KEYS_PER_CALL, keys))
                    client.mset({f"key:{number}": _VALUE for number in numbers})
            yield f"redis://{HOST}:{port}", server.pid
        finally:
            server.kill()


def _import(cluster: LocalCluster, source: str, redis_pid: int) -> _Run:
    pids = [redis_pid, *(node.pid for node in cluster.status() if node.pid)]
    line = [sys.executable, "-m", "kvstore", "import", source, "--endpoints", cluster.endpoints]
    started_s, before_s = time.monotonic(), sum(map(cpu_seconds, pids))
    pid = os.posix_spawn(sys.executable, [*line, "--timeout", "60"], os.environ)
    _, status, usage = os.wait4(pid, 0)
    if status:
        raise SystemExit("the import has failed")
    cpu_s = sum(map(cpu_seconds, pids)) - before_s + usage.ru_utime + usage.ru_stime
    return _Run(time.monotonic() - started_s, cpu_s, usage.ru_maxrss / 1024)
