"""Measures the cost of changing a Redis collection with a hundred members and with a million.

Three nodes and a gateway on this machine, and one connection that sends one command at a time. The
CPU time is that of the gateway and all nodes together. Commands on the small and on the large
collection alternate in rounds. At the end, the benchmark deletes each large collection, and waits
until the sweeper has deleted its pages.
"""

import os
import re
import socket
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from random import Random
from typing import Final
from urllib.parse import urlsplit

from benchmarks.support.local import pids, wait_until_idle
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.procfs import cpu_seconds_of
from benchmarks.support.report import markdown_table, median_or_zero, write_report
from kvstore import Client, LocalCluster
from kvstore.gateways.redis.core.replies import encode
from kvstore.gateways.redis.tree.layout import RESERVED

SMALL: Final = 100
FILL_STEP: Final = 250_000
ROUND: Final = 100
"""Commands between two readings of the clocks."""
TIMEOUT_S: Final = 600
"""The timeout of the sweeper and of each command, long enough to add FILL_STEP members at once."""

Words = Callable[[int], list[bytes]]
"""Returns the arguments that add the member with a given number."""


def _member(number: int) -> bytes:
    return b"member:%012d" % number


FILLS: Final[dict[bytes, Words]] = {
    b"RPUSH": lambda number: [_member(number)],
    b"HSET": lambda number: [_member(number), b"value:%012d" % number],
    b"ZADD": lambda number: [b"%d" % number, _member(number)],
}
CHANGES: Final[dict[bytes, dict[bytes, Words]]] = {
    b"RPUSH": {b"LPUSH": FILLS[b"RPUSH"], b"RPOP": lambda _number: []},
    b"HSET": {b"HSET": lambda number: [_member(number), b"value:%012d" % time.monotonic_ns()]},
    b"ZADD": {b"ZADD": lambda number: [b"%f" % (number + time.monotonic() % 1), _member(number)]},
}


class _Connection:
    """A Redis client for commands whose reply is a number or a string."""

    def __init__(self, url: str) -> None:
        address = urlsplit(url)
        self._socket = socket.create_connection((address.hostname, address.port or 0))
        self._replies = self._socket.makefile("rb")

    def __call__(self, *words: bytes) -> bytes:
        self._socket.sendall(encode(list(words), 2))
        line = self._replies.readline()
        if line.startswith(b"-"):
            raise RuntimeError(line.decode())
        return self._replies.read(int(line[1:]) + 2) if line.startswith(b"$") else line

    def close(self) -> None:
        self._replies.close()
        self._socket.close()


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("redis-collections", __doc__)
    parser.add_argument("--members", type=int, default=1_000_000, help="large size (1000000)")
    parser.add_argument("--rounds", type=int, default=5, help=f"rounds of {ROUND} commands (5)")
    args = parser.parse_args(arguments)
    os.environ["KVSTORE_TIMEOUT"] = str(TIMEOUT_S)
    changes: list[Sequence[str]] = []
    deletes: list[Sequence[str]] = []
    with (
        LocalCluster(nodes=3) as cluster,
        Client(cluster.endpoints, timeout_s=60) as kv,
        closing(_Connection(cluster.start_redis())) as redis,
    ):
        gateway = int(re.findall(rb"process_id:(\d+)", redis(b"INFO", b"server"))[0])
        processes = [gateway, *pids(cluster)]
        for fill, commands in CHANGES.items():
            sizes = {b"small": SMALL, b"large": args.members}
            for key, size in sizes.items():
                _fill(redis, fill, key, size)
            wait_until_idle(processes)
            changes += _compare(redis, processes, commands, sizes, args.rounds)
            deletes.append((fill.decode(), *_delete(redis, kv)))
    costs = ("CPU, small, ms", "large", "ratio", "latency, small, ms", "large", "ratio")
    tables = [
        markdown_table(("command", *costs), changes),
        markdown_table(("filled by", "pages", "DEL, ms", "swept after, s"), deletes),
    ]
    write_report(
        args.name, "Large Redis collections", machine_info() | vars(args), "\n".join(tables)
    )


def _fill(redis: _Connection, command: bytes, key: bytes, size: int) -> None:
    for start in range(0, size, FILL_STEP):
        numbers = range(start, min(start + FILL_STEP, size))
        redis(command, key, *(word for number in numbers for word in FILLS[command](number)))


def _compare(
    redis: _Connection,
    processes: list[int],
    commands: dict[bytes, Words],
    sizes: dict[bytes, int],
    rounds: int,
) -> list[Sequence[str]]:
    """Returns one row for each command."""
    random = Random(0)
    costs: dict[tuple[bytes, bytes], list[tuple[float, float]]] = {}
    for _ in range(rounds):
        for command, words in commands.items():
            for key, size in sizes.items():
                cpu_s, began_s = cpu_seconds_of(processes), time.monotonic()
                for _ in range(ROUND):
                    redis(command, key, *words(random.randrange(size)))
                spent = cpu_seconds_of(processes) - cpu_s, time.monotonic() - began_s
                costs.setdefault((command, key), []).append(spent)
    rows: list[Sequence[str]] = []
    for command in commands:
        row = [command.decode()]
        for clock in (0, 1):
            small, large = (
                median_or_zero([spent[clock] for spent in costs[command, key]]) * 1000 / ROUND
                for key in sizes
            )
            row += [f"{small:.2f}", f"{large:.2f}", f"{large / small:.2f}"]
        rows.append(row)
    return rows


def _delete(redis: _Connection, kv: Client) -> tuple[str, str, str]:
    """Returns the number of pages, the latency of DEL, and the time until the pages are gone."""
    redis(b"DEL", b"small")
    prefix = b"redis/0/" + RESERVED
    pages, began_s = kv.count(prefix=prefix), time.monotonic()
    redis(b"DEL", b"large")
    took_s = time.monotonic() - began_s
    while kv.count(prefix=prefix):
        if time.monotonic() - began_s > TIMEOUT_S:
            raise RuntimeError("the sweeper has not deleted the pages")
        time.sleep(1)
    return f"{pages:,}", f"{took_s * 1000:.1f}", f"{time.monotonic() - began_s:.0f}"
