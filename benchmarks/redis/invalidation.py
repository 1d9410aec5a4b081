"""Measures how soon a write invalidates the cache of another gateway's client, on an idle cluster.

The delay is counted from the moment at which the write is sent, and from its reply.
"""

import socket
import time
from collections.abc import Callable, Sequence
from statistics import median, quantiles
from typing import Final

import redis

from benchmarks.redis.servers import gateways
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, write_report
from kvstore import LocalCluster

_COLUMNS: Final = ("mode", "write", "counted from", "median ms", "p99 ms")
_WRITES: Final = ("SET {0} 1", "MSET {0} 1 other:{0} 1")
_PAUSE_S: Final = 0.02


def main(arguments: Sequence[str]) -> int:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("redis-invalidation", __doc__)
    parser.add_argument("--writes", type=int, default=300, help="writes for each row (300)")
    args = parser.parse_args(arguments)
    with LocalCluster() as cluster, gateways(cluster.endpoints, 2) as (reader, writer):
        about, rows = machine_info(cluster.data_dir) | {"writes": args.writes}, []
        for mode in ("ON", "ON BCAST PREFIX key"):
            for write in _WRITES:
                delays_ms = zip(*_measure(reader, writer, mode, write, args.writes), strict=True)
                for origin, each in zip(("the request", "the reply"), delays_ms, strict=True):
                    figures = median(each), quantiles(each, n=100, method="inclusive")[-1]
                    rows.append([mode, write.split()[0], origin, *(f"{ms:.1f}" for ms in figures)])
    write_report(args.name, "The delay of invalidations", about, markdown_table(_COLUMNS, rows))
    return 0


def _measure(
    reader: str, writer: str, mode: str, write: str, count: int
) -> list[tuple[float, float]]:
    """Returns the milliseconds from each write's request, and from its reply."""
    host, port = reader.rsplit(":", 1)
    with (
        socket.create_connection((host, int(port)), timeout=30) as connection,
        connection.makefile("rb") as replies,
        redis.Redis.from_url(f"redis://{writer}", socket_timeout=30) as client,
    ):
        connection.sendall(f"HELLO 3\r\nCLIENT TRACKING {mode}\r\n".encode())
        delays_ms = []
        for number in range(count):
            key = f"key{number}"
            connection.sendall(f"GET {key}\r\nPING\r\n".encode())
            _skip_through(replies.readline, "+PONG")
            time.sleep(_PAUSE_S)
            sent_s = time.perf_counter()
            client.execute_command(*write.format(key).split())
            replied_s = time.perf_counter()
            _skip_through(replies.readline, key)
            now_s = time.perf_counter()
            delays_ms.append((1000 * (now_s - sent_s), 1000 * (now_s - replied_s)))
    return delays_ms


def _skip_through(read_line: Callable[[], bytes], wanted: str) -> None:
    while (line := read_line()) != f"{wanted}\r\n".encode():
        if not line or line.startswith(b"-"):
            raise ConnectionError(f"the gateway has sent {line!r}")
