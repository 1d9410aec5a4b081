"""Compares the CPU time of this gateway with that of another installation's gateway.

Both serve the same keys, and take turns. Each pipeline is a MULTI on one new key, as redis-py
sends it. Single commands and job queues show whether anything else has become slower.
"""

import subprocess
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from statistics import median
from typing import Final

import redis

from benchmarks.redis.applications.workloads import WORKLOADS
from benchmarks.redis.servers import gateways
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, write_report
from kvstore import LocalCluster

_COMMANDS: Final = (
    "HSET hash field:{0} value:{0}",
    "ZADD sorted {0} member:{0}",
    "RPUSH list element:{0}",
    "XADD stream * field value:{0}",
)
_PIPELINED_PER_RUN: Final = 10_000
_SINGLE_PER_RUN: Final = 1000
_COLUMNS: Final = ("case", "µs each", "the other gateway", "ratio", "range")

Load = Callable[[str, int], object]
"""Sends a number of commands or jobs to a Redis URL."""


def main(arguments: Sequence[str]) -> int:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("redis-pipelines", __doc__)
    parser.add_argument("--other", required=True, help="the Python of the other installation")
    parser.add_argument("--pairs", type=int, default=5, help="pairs of runs (5)")
    parser.add_argument("--only", default="", help="run the cases whose name contains this")
    args = parser.parse_args(arguments)
    version = subprocess.check_output([args.other, "-P", "-m", "kvstore", "--version"], text=True)
    with (
        LocalCluster(nodes=1) as cluster,
        gateways(cluster.endpoints, 1, "--timeout=120") as (ours,),
        gateways(cluster.endpoints, 1, "--timeout=120", python=args.other) as (other,),
    ):
        about = machine_info(cluster.data_dir) | {"other": version.strip(), "pairs": args.pairs}
        rows = []
        for name, load, count in _cases():
            if args.only in name:
                measure = partial(_cpu_us, load, count)
                rows.append(
                    _row(name, [(measure(ours), measure(other)) for _ in range(args.pairs)])
                )
    write_report(args.name, "The Redis gateway's CPU time", about, markdown_table(_COLUMNS, rows))
    return 0


def _cases() -> Iterator[tuple[str, Load, int]]:
    for length in (1000, 10_000):
        for command in _COMMANDS:
            name = f"pipelines of {length:,} {command.split()[0]}"
            yield name, partial(_send_pipelines, command, length), _PIPELINED_PER_RUN
    for command in ("SET string {0}", "INCR counter", *_COMMANDS):
        yield f"single {command.split()[0]}", partial(_send_singly, command), _SINGLE_PER_RUN
    for queue in ("celery", "rq", "bullmq"):
        yield f"jobs of {queue}", WORKLOADS[queue].run, WORKLOADS[queue].size


def _send_pipelines(command: str, length: int, url: str, count: int) -> None:
    with redis.Redis.from_url(url, socket_timeout=120) as client:
        for _ in range(count // length):
            pipeline = client.pipeline().delete(command.split()[1])
            for number in range(length):
                pipeline.execute_command(*command.format(number).split())
            pipeline.execute()


def _send_singly(command: str, url: str, count: int) -> None:
    with redis.Redis.from_url(url, socket_timeout=120) as client:
        for number in range(count):
            client.execute_command(*command.format(number).split())


def _cpu_us(load: Load, count: int, address: str) -> float:
    url = f"redis://{address}"
    with redis.Redis.from_url(url, socket_timeout=120) as client:
        client.flushdb()
        before = client.info("cpu")
        load(url, count)
        after = client.info("cpu")
    used_s: float = sum(after[name] - before[name] for name in ("used_cpu_sys", "used_cpu_user"))
    return 1e6 * used_s / count


def _row(name: str, pairs: Sequence[tuple[float, float]]) -> list[str]:
    ratios = [ours / other for ours, other in pairs]
    medians = [f"{median(side):,.0f}" for side in zip(*pairs, strict=True)]
    return [name, *medians, f"{median(ratios):.2f}", f"{min(ratios):.2f} to {max(ratios):.2f}"]
